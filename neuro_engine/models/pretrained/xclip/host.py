"""The host's part of the tower: layer norms, attention, GELU and shortcuts. Floats and spikes share it."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final

import torch
import torch.nn.functional as F
from torch import Tensor

from neuro_engine.models.pretrained.source import IMAGENET_INPUT
from neuro_engine.models.pretrained.xclip.layout import (
    CLASS_EMBEDDING,
    FRAME_TOKENS,
    HEAD_WIDTH,
    PATCH_SIZE,
    PATCHES,
    POSITIONS,
    SIZE,
    TowerLayout,
)

GELU_SLOPE: Final = 1.702
"""CLIP's GELU is silu(1.702 x) / 1.702. Both factors are part of the weights around it."""


@dataclass(frozen=True, slots=True)
class TowerHost:
    """Runs the tower around its linear layers.

    Attributes:
        layout: its shape.
        tensors: those of `TowerLayout.list_host_tensors`.
        multiply: computes the linear layer of a name for tokens (..., C), as a new tensor.
    """

    layout: TowerLayout
    tensors: Mapping[str, Tensor]
    multiply: Callable[[str, Tensor], Tensor]

    @torch.no_grad()
    def encode(self, clips: Tensor) -> Tensor:
        """Each frame's class token (B, T, width) with mean 0 and variance 1, for RGB bytes (B, T, 224, 224, 3).

        Raises:
            ValueError: if the clips have another shape or type.
        """
        if clips.shape[2:] != (SIZE, SIZE, 3) or clips.dtype != torch.uint8 or not clips.numel():
            raise ValueError(f"expected bytes (B, T, {SIZE}, {SIZE}, 3), got {clips.dtype} {tuple(clips.shape)}")
        patches = self.multiply(PATCHES, _cut_patches(clips))
        first = self.tensors[CLASS_EMBEDDING].expand(*clips.shape[:2], 1, -1)
        x = self._normalise("pre_layernorm", torch.cat([first, patches], 2).add_(self.tensors[POSITIONS]))
        *blocks, last = self.layout.list_blocks()
        for block in blocks:
            x = self._run_block(block, x, FRAME_TOKENS)
        return F.layer_norm(self._run_block(last, x, 1)[:, :, 0], (self.layout.width,))

    def _run_block(self, block: str, x: Tensor, queries: int) -> Tensor:
        """The block's output for the first `queries` of each frame's tokens (B, T, tokens, width)."""
        messages = self.multiply(f"{block}.message_fc", x[:, :, 0])
        messages += self._attend(f"{block}.message_attn", self._normalise(f"{block}.message_ln", messages), x.shape[1])
        tokens = self._normalise(f"{block}.layer_norm1", torch.cat([x, messages[:, :, None]], 2))
        attended = self._attend(f"{block}.self_attn", tokens.flatten(0, 1), queries)
        x = attended.view(*x.shape[:2], queries, -1).add_(x[:, :, :queries])
        hidden = self.multiply(f"{block}.mlp.fc1", self._normalise(f"{block}.layer_norm2", x))
        return self.multiply(f"{block}.mlp.fc2", F.silu(hidden, inplace=True)).add_(x)

    def _attend(self, name: str, x: Tensor, queries: int) -> Tensor:
        heads = self.multiply(f"{name}.qkv_proj", x).view(*x.shape[:2], 3, -1, HEAD_WIDTH)
        query, key, value = heads.permute(2, 0, 3, 1, 4)
        mixed = F.scaled_dot_product_attention(query[:, :, :queries], key, value)
        return self.multiply(f"{name}.out_proj", mixed.transpose(1, 2).flatten(2))

    def _normalise(self, name: str, x: Tensor) -> Tensor:
        return F.layer_norm(x, (self.layout.width,), self.tensors[f"{name}.weight"], self.tensors[f"{name}.bias"])


def _cut_patches(clips: Tensor) -> Tensor:
    """The scaled pixels of each patch: (B, T, patches, 3 * 32 * 32)."""
    side = SIZE // PATCH_SIZE
    grid = clips.reshape(-1, side, PATCH_SIZE, side, PATCH_SIZE, 3).permute(0, 1, 3, 5, 2, 4)
    pixels = grid.contiguous().view(*clips.shape[:2], side**2, 3, -1).float()
    mean, std = 255 * torch.tensor([IMAGENET_INPUT.mean, IMAGENET_INPUT.std])[..., None]
    return pixels.sub_(mean).div_(std).flatten(3)
