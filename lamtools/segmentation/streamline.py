"""The same functions as the `sam2` package's networks, up to rounding, with less arithmetic for a CPU."""

from __future__ import annotations

import functools
import math
from typing import Any

import torch
import torch.nn.functional as F
from torch import Tensor, nn

QUERIES = 512  # that attend to the memory at once; the weights of all would not stay in the processor's cache
MLP_TOKENS = 1024  # for the same reason


@torch.no_grad()
def streamline(predictor: Any) -> None:
    """Changes a loaded predictor in place. Afterwards it is only good for inference, also in several threads."""
    trunk, neck = predictor.image_encoder.trunk, predictor.image_encoder.neck
    trunk._get_pos_embed = constant_by_size(trunk._get_pos_embed)
    for block in trunk.blocks:
        block.forward = functools.partial(encoder_block, block)

    # The two finest levels are widened to 256 channels, only for the decoder to narrow them again.
    for level, name in ((-1, "conv_s0"), (-2, "conv_s1")):
        neck.convs[level] = composed(neck.convs[level].conv, getattr(predictor.sam_mask_decoder, name))
        setattr(predictor.sam_mask_decoder, name, nn.Identity())
    encode = neck.position_encoding.forward
    positions = constant_by_size(lambda size: encode(torch.empty(1, 0, *size)))
    neck.position_encoding.forward = lambda level: positions(level.shape[2:]).expand(len(level), -1, -1, -1)

    side = predictor.sam_image_embedding_size
    for layer in predictor.memory_attention.layers:
        for attention in (layer.self_attn, layer.cross_attn_image):
            attention.freqs_cis = attention.compute_cis(end_x=side, end_y=side)  # else threads race to set it
        layer.cross_attn_image.forward = functools.partial(attend_to_memory, layer.cross_attn_image)


def constant_by_size(function: Any) -> Any:
    return functools.cache(lambda size: function(size).detach().contiguous())


def composed(first: Any, second: Any) -> nn.Conv2d:
    """One 1x1 convolution that does what two do in turn."""
    both: Any = nn.Conv2d(first.in_channels, second.out_channels, 1)
    both.weight.copy_(torch.einsum("omhw,mihw->oihw", second.weight, first.weight))
    both.bias.copy_(second(first.bias.view(-1, 1, 1)).flatten())
    return both


def pooled(block: Any, tokens: Tensor) -> Tensor:
    """Tokens (B, H, W, C) at the size of the block's output."""
    return block.pool(tokens.movedim(-1, 1)).movedim(1, -1) if block.pool else tokens


def encoder_block(block: Any, tokens: Tensor) -> Tensor:
    """A block of the image encoder on tokens (B, H, W, C)."""
    normed = block.norm1(tokens)
    shortcut = tokens if block.dim == block.dim_out else pooled(block, block.proj(normed))
    tokens = block.attn.proj(window_attention(block, block.attn.qkv(normed))).add_(shortcut)
    for part in tokens.view(-1, block.dim_out).split(MLP_TOKENS):
        part += block.mlp(block.norm2(part))
    return tokens


def window_attention(block: Any, projected: Tensor) -> Tensor:
    """Attention within square windows, from queries, keys and values side by side: (B, H, W, 3 C) to (B, h, w, C).

    The package pads the tokens with zeros before it projects them, which at 512 pixels nearly doubles their number.
    The projection of zeros is the bias, so that is the padding here.
    """
    count, side = projected.shape[:2]
    window = block.window_size or side
    windows = math.ceil(side / window)
    if side % window:
        padded = block.attn.qkv.bias.expand(count, windows * window, windows * window, -1).contiguous()
        padded[:, :side, :side] = projected
        projected = padded

    def by_window(tokens: Tensor) -> Tensor:
        grid = tokens.unflatten(2, (windows, -1)).unflatten(1, (windows, -1)).transpose(2, 3)
        heads = block.attn.num_heads
        return grid.reshape(count * windows**2, -1, heads, block.dim_out // heads).transpose(1, 2)

    query, key, value = projected.chunk(3, dim=-1)
    query = pooled(block, query)
    mixed = F.scaled_dot_product_attention(by_window(query), by_window(key), by_window(value)).transpose(1, 2)
    grid = mixed.reshape(count, windows, windows, query.shape[1] // windows, -1, block.dim_out).transpose(2, 3)
    kept = side // 2 if block.pool else side
    return grid.reshape(query.shape)[:, :kept, :kept].contiguous()


def attend_to_memory(attention: Any, q: Tensor, k: Tensor, v: Tensor, num_k_exclude_rope: int = 0) -> Tensor:
    """The single head by which a frame's tokens q (B, N, 256) read the memory's keys k and values v (B, M, 64).

    Its weights sum to one, so it can average the narrow values first and widen only the result.
    num_k_exclude_rope: how many of the last keys have no position.
    """
    queries, keys = attention.q_proj(q), attention.k_proj(k.contiguous())
    queries /= math.sqrt(queries.shape[-1])
    for placed in (queries, keys[:, : keys.shape[1] - num_k_exclude_rope]):
        pairs = torch.view_as_complex(placed.unflatten(-1, (-1, 2)))
        pairs.unflatten(1, (-1, q.shape[1])).mul_(attention.freqs_cis)
    mixed = [
        torch.cat([(part @ row_keys.T).softmax(-1) @ row_values for part in row_queries.split(QUERIES)])
        for row_queries, row_keys, row_values in zip(queries, keys, v.contiguous())
    ]
    return attention.out_proj(attention.v_proj(torch.stack(mixed)))
