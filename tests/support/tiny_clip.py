"""A tiny CLIP with OpenCLIP's keys and random weights, so that tests and quick benchmarks need no download."""

from __future__ import annotations

import math
from pathlib import Path

import safetensors.torch
import torch

from neuro_engine.models.pretrained.layout import CLIP_PREFIX, ResNetLayout
from neuro_engine.models.pretrained.text_layout import MERGES_FILE, TextLayout

_IMAGES = ResNetLayout(8, (1, 1, 1, 2), (4, 4, 8, 8), (8, 8, 16, 16), bottleneck=True, embedding=16, grid=2)
_MERGES = ("t h", "th e</w>", "i n", "in g</w>", "a n</w>", "m an</w>", "i s</w>")
_TEXTS = TextLayout(merges=len(_MERGES), context=24, width=16, layers=2, embedding=_IMAGES.embedding)


def write_tiny_clip(folder: Path, seed: int = 0) -> Path:
    """Write both towers into one file, and the tokenizer's merges beside it. Returns the path of the weights."""
    generator = torch.Generator().manual_seed(seed)

    def draw(shape: tuple[int, ...]) -> torch.Tensor:
        return torch.randn(shape, generator=generator) * (math.prod(shape[1:]) ** -0.5 if shape[1:] else 0.05)

    images = {name: draw(shape) for name, shape in _IMAGES.pool_shapes.items()}
    for conv in _IMAGES.convs():
        images[f"{conv.name}.weight"] = draw(conv.shape) * math.sqrt(2)
        for key, usual in {"weight": 1.0, "bias": 0.1, "running_mean": 0.0, "running_var": 1.0}.items():
            images[f"{conv.norm_name}.{key}"] = usual + draw((conv.outputs,))
    texts = {name: draw(shape) + ("ln_" in name and name.endswith("weight")) for name, shape in _TEXTS.shapes.items()}
    path = Path(folder, "tiny-clip.safetensors")
    path.parent.mkdir(parents=True, exist_ok=True)
    safetensors.torch.save_file(texts | {CLIP_PREFIX + name: tensor for name, tensor in images.items()}, path)
    path.with_name(MERGES_FILE).write_text("\n".join(("#version: 0.2", *_MERGES, "")))
    return path
