"""SAM 2.1's weights: downloaded by name or read from a file, and loaded strictly into the `sam2` package."""

from __future__ import annotations

import contextlib
import hashlib
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from types import ModuleType
from unittest import mock

import torch
from torch import Tensor, nn

from common import hub
from common.cli import UserError, refuse_pointer
from lamtools.segmentation.streamline import streamline

MODEL = "facebook/sam2.1-hiera-tiny"  # on the Hugging Face hub
HUB_FILE = "model.safetensors"
META_FILE = "sam2.1_hiera_tiny.pt"
MANUAL_DOWNLOAD = f"on another machine, get it from https://huggingface.co/{MODEL}, and add --checkpoint {HUB_FILE}"

HEADS = r"(iou_prediction_head|pred_obj_score_head|hypernetworks_mlps\.\d|object_pointer_proj)"  # MLPs of three layers
# The hub's file names its tensors as `transformers` does. These rules, applied in order, give the names of `sam2`.
RENAMES: list[tuple[str, str | Callable[[re.Match[str]], str]]] = [
    (HEADS + r"\.layers\.0", r"\1.layers.1"),
    (HEADS + r"\.proj_out", r"\1.layers.2"),
    ("proj_in", "layers.0"),
    ("proj_out", "layers.1"),
    (r"mask_downsampler\.layers\.(\d)\.conv", lambda m: f"mask_downsampler.encoder.{3 * int(m[1])}"),
    (r"mask_downsampler\.layers\.(\d)\.layer_norm", lambda m: f"mask_downsampler.encoder.{3 * int(m[1]) + 1}"),
    ("final_conv", "encoder.12"),
    (r"\.mask_embed\.conv(\d)", lambda m: f".mask_downscaling.{3 * int(m[1]) - 3}"),
    (r"\.mask_embed\.layer_norm(\d)", lambda m: f".mask_downscaling.{3 * int(m[1]) - 2}"),
    (r"upscale_conv(\d)", lambda m: f"output_upscaling.{3 * int(m[1]) - 3}"),
    ("upscale_layer_norm", "output_upscaling.1"),
    ("layer_norm", "norm"),
    (r"\.o_proj", ".out_proj"),
    ("^(mask_decoder|prompt_encoder)", r"sam_\1"),
    ("vision_encoder.backbone", "image_encoder.trunk"),
    (r"vision_encoder\.(neck\.convs\.\d)", r"image_encoder.\1.conv"),
    ("patch_embed.projection", "patch_embed.proj"),
    ("feature_projection", "pix_feat_proj"),
    ("memory_encoder.projection", "memory_encoder.out_proj"),
    ("memory_fuser", "fuser"),
    ("depthwise_conv", "dwconv"),
    ("pointwise_conv", "pwconv"),
    (r"\.scale$", ".gamma"),
    ("memory_temporal_positional_encoding", "maskmem_tpos_enc"),
    ("temporal_positional_encoding_projection_layer", "obj_ptr_tpos_proj"),
    ("no_memory_embedding", "no_mem_embed"),
    ("no_memory_positional_encoding", "no_mem_pos_enc"),
    ("object_pointer", "obj_ptr"),
    ("occlusion_spatial_embedding_parameter", "no_obj_embed_spatial"),
    ("shared_embedding.positional_embedding", "pe_layer.positional_encoding_gaussian_matrix"),
]


def download(advice: str = MANUAL_DOWNLOAD) -> Path:
    """The weights in the hub's cache, downloaded if they are not there. A failure is one line that ends in `advice`."""
    return hub.download(MODEL, HUB_FILE, advice, alternatives=[META_FILE])


def checkpoint_digest(path: Path) -> str:
    """The SHA-256 of the file that --checkpoint names."""
    if not path.is_file():
        raise UserError(f"--checkpoint {path}: no such file")
    with open(path, "rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def read_state_dict(path: Path) -> dict[str, Tensor]:
    """The tensors of Meta's .pt file or of the hub's safetensors file, under the names of `sam2`."""
    with open(path, "rb") as file:
        is_safetensors = file.read(9)[8:] == b"{"  # by content: files in the hub's cache have no suffix
    if not is_safetensors:
        return torch.load(path, map_location="cpu", weights_only=True)["model"]

    from safetensors.torch import load_file

    state = {}
    for name, tensor in load_file(path).items():
        for pattern, replacement in RENAMES:
            name = re.sub(pattern, replacement, name)
        state[name] = tensor
    del state["shared_image_embedding.positional_embedding"]  # a copy of the prompt encoder's
    for i, row in enumerate(state.pop("sam_prompt_encoder.point_embed.weight")):
        state[f"sam_prompt_encoder.point_embeddings.{i}.weight"] = row[None]
    return state


@contextlib.contextmanager
def sam_builder() -> Iterator[ModuleType]:
    """`sam2.build_sam`, with Hydra set to its configs. Hydra is global, so a caller's own state returns afterwards."""
    with contextlib.ExitStack() as stack:
        try:
            from hydra import initialize_config_module
            from hydra.core.global_hydra import GlobalHydra
            from hydra.core.singleton import Singleton
            from hydra.version import VersionBase

            stack.enter_context(mock.patch.dict(Singleton._instances))
            for kind in (GlobalHydra, VersionBase):
                Singleton._instances.pop(kind, None)
            initialize_config_module("sam2", version_base="1.2")
            from sam2 import build_sam
        except ImportError as error:
            advice = "see docs/install.md, or run: SAM2_BUILD_CUDA=0 pip install --no-build-isolation sam2==1.1.0"
            raise UserError(f"SAM 2.1 needs the sam2 package ({error}); {advice}") from error
        yield build_sam


def load_predictor(checkpoint: Path | None, resolution: int, device: torch.device) -> nn.Module:
    """The package's SAM2VideoPredictor, which sees frames at `resolution` pixels (a multiple of 32).

    checkpoint: the hub's safetensors file or Meta's .pt file; None: downloaded from the hub.
    """
    if resolution <= 0 or resolution % 32:
        raise UserError(f"--resolution {resolution}: SAM needs a multiple of 32, such as 512 or 1024")
    with sam_builder() as builder:
        checkpoint = Path(checkpoint or download())
        if not checkpoint.is_file():
            raise UserError(f"--checkpoint {checkpoint}: no such file")
        config, _ = builder.HF_MODEL_ID_TO_FILENAMES[MODEL]
        overrides = [f"++model.image_size={resolution}"]
        # While it builds, the package fills its caches on any GPU that it sees, whatever the device.
        with mock.patch.object(torch.cuda, "is_available", lambda: device.type == "cuda"):
            predictor = builder.build_sam2_video_predictor(config, device=device, hydra_overrides_extra=overrides)
    try:
        predictor.load_state_dict(read_state_dict(checkpoint), strict=True)
    except Exception as error:  # another model's weights, or no weights at all
        refuse_pointer(checkpoint)
        raise UserError(
            f"{checkpoint} does not hold the weights of {MODEL}; its file is {META_FILE} or {HUB_FILE}"
        ) from error
    if device.type == "cpu":
        streamline(predictor)
    return predictor
