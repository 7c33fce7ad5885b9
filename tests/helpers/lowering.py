"""A backend of torch.compile that does Inductor's lowering, forward and backward, but generates no code."""

import torch
from functorch.compile import make_boxed_func, min_cut_rematerialization_partition
from torch._dynamo.backends.common import aot_autograd
from torch._guards import detect_fake_mode
from torch._inductor.debug import DebugContext
from torch._inductor.decomposition import select_decomp_table
from torch._inductor.fx_passes.post_grad import view_to_reshape
from torch._inductor.fx_passes.replace_random import replace_random_passes
from torch._inductor.graph import GraphLowering
from torch._inductor.virtualized import V

PASSED = set()


def lower(graph, inputs):
    view_to_reshape(graph)
    with V.set_fake_mode(detect_fake_mode(inputs)), DebugContext():
        replace_random_passes(graph)
        graph.recompile()
        lowering = GraphLowering(graph, inputs)
        with V.set_graph_handler(lowering), V.set_extern_kernel_nodes([]):
            lowering.run(*inputs)
    return make_boxed_func(graph)


def backend(graph, inputs):
    """Scripts and presets share most graphs, so one that has passed with the same inputs runs as it is."""
    layouts = [(each.shape, each.stride(), each.dtype, each.requires_grad) for each in inputs]
    key = graph.code, torch.is_autocast_enabled("cpu"), *layouts
    if key in PASSED:
        return graph
    options = {"decompositions": select_decomp_table(), "partition_fn": min_cut_rematerialization_partition}
    compiled = aot_autograd(fw_compiler=lower, **options)(graph, inputs)
    PASSED.add(key)
    return compiled
