"""The shapes of X-CLIP's video tower, in the publisher's file and in the converted one. It does not import torch."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from neuro_engine.models.pretrained.header import Shape

VERSION: Final = 1
"""Raised whenever the same source gives another file, so that caches of conversions are renewed."""
METADATA_KEY: Final = "neurofed.xclip"
SOURCE_PREFIX: Final = "vision_model."
SIZE: Final = 224
"""Rows and columns of a frame, in pixels."""
PATCH_SIZE: Final = 32
HEAD_WIDTH: Final = 64
FRAME_TOKENS: Final = 1 + (SIZE // PATCH_SIZE) ** 2
"""The class token, and one for each patch."""
PATCHES: Final = "embeddings.patch_embedding"
CLASS_EMBEDDING: Final = "embeddings.class_embedding"
POSITIONS: Final = "embeddings.position_embedding.weight"
_MAX_BLOCKS: Final = 48


def is_xclip_source(shapes: Mapping[str, Shape]) -> bool:
    """Whether a file has the publisher's keys. Only X-CLIP has messages between frames."""
    return f"{SOURCE_PREFIX}encoder.layers.0.message_fc.weight" in shapes


class TowerLayout(NamedTuple):
    """The features of a token, those in the middle of a block's MLP, and the number of blocks."""

    width: int
    hidden: int
    blocks: int

    @classmethod
    def infer(cls, shapes: Mapping[str, Shape]) -> TowerLayout:
        """The layout that the MLPs of a file suggest. Raises a `ValueError` if there is none."""
        mlps = [shape for name, shape in shapes.items() if name.endswith(".mlp.fc1.weight") and len(shape) == 2]
        if not 0 < len(mlps) <= _MAX_BLOCKS or any(size < 1 or size % HEAD_WIDTH for size in mlps[0]):
            raise ValueError("the file has no video tower of X-CLIP; the name of another network must not have 'xclip'")
        hidden, width = mlps[0]
        return cls(width, hidden, len(mlps))

    def list_blocks(self) -> list[str]:
        """The names of the blocks."""
        return [f"encoder.layers.{number}" for number in range(self.blocks)]

    def list_linear_layers(self) -> dict[str, tuple[int, int]]:
        """The outputs and inputs of each layer that takes spikes. `qkv` joins queries, keys and values."""
        width = self.width
        layers = {
            "message_fc": (width, width),
            "message_attn.qkv_proj": (3 * width, width),
            "message_attn.out_proj": (width, width),
            "self_attn.qkv_proj": (3 * width, width),
            "self_attn.out_proj": (width, width),
            "mlp.fc1": (self.hidden, width),
            "mlp.fc2": (width, self.hidden),
        }
        return {f"{block}.{name}": shape for block in self.list_blocks() for name, shape in layers.items()}

    def list_host_tensors(self) -> dict[str, Shape]:
        """The shapes of the embeddings and the layer norms."""
        norms = ["pre_layernorm"]
        for block in self.list_blocks():
            norms += [f"{block}.message_ln", f"{block}.layer_norm1", f"{block}.layer_norm2"]
        vectors = [CLASS_EMBEDDING, *(f"{norm}.{part}" for norm in norms for part in ("weight", "bias"))]
        return {POSITIONS: (FRAME_TOKENS, self.width), **dict.fromkeys(vectors, (self.width,))}

    def list_source_tensors(self) -> dict[str, Shape]:
        """The shapes of the tensors that a conversion reads, without `SOURCE_PREFIX`."""
        shapes = self.list_host_tensors()
        shapes[f"{PATCHES}.weight"] = self.width, 3, PATCH_SIZE, PATCH_SIZE
        for layer, (outputs, inputs) in self.list_linear_layers().items():
            parts = list_source_layers(layer)
            for part in parts:
                shapes[f"{part}.weight"] = outputs // len(parts), inputs
                shapes[f"{part}.bias"] = (outputs // len(parts),)
        return shapes

    def list_converted_tensors(self) -> dict[str, tuple[str, Shape]]:
        """The type and the shape of each tensor in a converted file."""
        tensors = {name: ("F32", shape) for name, shape in self.list_host_tensors().items()}
        tensors[f"{PATCHES}.weight"] = "F16", (self.width, 3 * PATCH_SIZE**2)
        for layer, (outputs, inputs) in self.list_linear_layers().items():
            tensors[f"{layer}.weight"] = "I8", (outputs, inputs)
            tensors[f"{layer}.centre"] = tensors[f"{layer}.gain"] = "F32", (inputs,)
            tensors[f"{layer}.scale"] = tensors[f"{layer}.bias"] = "F32", (outputs,)
        return tensors

    def count_host_macs(self, frames: int) -> int:
        """The host's multiply-accumulates for a clip.

        They are the attention's two products, and one for each value that passes a layer norm, a softmax, a GELU or a
        shortcut, becomes spikes, or is scaled after a layer.
        """
        width = self.width
        keys = FRAME_TOKENS + 1
        macs = (2 * FRAME_TOKENS + 1) * width  # of one frame: the positions, and the first and the last layer norm
        for queries in [FRAME_TOKENS] * (self.blocks - 1) + [1]:
            attention = (frames + queries * keys) * (2 * width + width // HEAD_WIDTH)
            norms = (1 + keys + queries) * width
            shortcuts = (1 + 2 * queries) * width
            around_layers = (8 + 4 * keys + 4 * queries) * width + 2 * queries * self.hidden
            macs += attention + norms + shortcuts + around_layers + queries * self.hidden
        return frames * macs


def list_source_layers(layer: str) -> list[str]:
    """The publisher's layers that one of `list_linear_layers` joins."""
    return [layer.replace("qkv", letter) for letter in "qkv"] if "qkv" in layer else [layer]
