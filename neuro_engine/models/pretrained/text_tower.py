"""CLIP's text tower, which gives a text an embedding near those of the images that it describes. The host computes it.

Its file has each matrix in 8 bits, with a scale for each row. Only one matrix at a time is expanded to float32.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict
from pathlib import Path

import safetensors.torch
import torch
import torch.nn.functional as F
from torch import Tensor

from neuro_engine.layer_names import prefix_errors
from neuro_engine.models.pretrained.header import Shape, read_bytes, read_header
from neuro_engine.models.pretrained.layout import count_heads
from neuro_engine.models.pretrained.relu_resnet import check_finite, load_tensors, read_tensors
from neuro_engine.models.pretrained.source import Source, find_merges
from neuro_engine.models.pretrained.text_layout import TEXT_VERSION, TextLayout, infer_text_layout, name_block
from neuro_engine.models.pretrained.tokenizer import Tokenizer, parse_merges
from neuro_engine.nesting import parse_json

METADATA_KEY = "neurofed.text_tower"
_BATCH_TOKENS = 512
_QUICK_GELU = 1.702
Tokens = tuple[int, ...]


def _is_rounded(name: str, shape: Shape) -> bool:
    return len(shape) > 1 and name.endswith("weight")


def convert_text_tower(source: Source) -> bytes:
    """The content of a file for `load_text_tower`. Every machine gives the same bytes.

    Raises:
        ValueError: if the source has no text tower with finite weights, or the merges are missing or not its own.
    """
    with prefix_errors(source.name):
        layout = infer_text_layout(read_header(source.path).shapes)
        merges = parse_merges(read_bytes(find_merges(source)).decode(errors="replace"))
        if len(merges) != layout.merges:
            raise ValueError(f"expected a tokenizer with {layout.merges} merges, got {len(merges)}")
        tensors = {"merges": torch.tensor(merges, dtype=torch.int32)}
        for name, stored in read_tensors(source.path, layout.shapes).items():
            tensors[name] = weight = stored.float()
            check_finite({name: weight})
            if _is_rounded(name, weight.shape):
                tensors[f"{name}.scale"] = scale = weight.abs().amax(1, keepdim=True).clamp_min(1e-12) / 127
                tensors[name] = (weight / scale).round_().to(torch.int8)
    fields = {"format": TEXT_VERSION, "origin": source.name, "licence": source.licence, "layout": asdict(layout)}
    return safetensors.torch.save(tensors, {METADATA_KEY: json.dumps(fields, sort_keys=True)})


def load_text_tower(file: bytes | Path) -> TextTower:
    """Load the file that `convert_text_tower` made, or its content. It may come from the network.

    Raises:
        ValueError: if it is not such a file, is damaged or has a newer format, or a weight is not finite.
    """
    header = read_header(file)
    try:
        fields = parse_json(header.metadata[METADATA_KEY])
        layout = TextLayout(**fields["layout"]) if fields["format"] == TEXT_VERSION else None
    except (ValueError, TypeError, KeyError):
        raise ValueError("the file has no valid description of a text tower; convert it again") from None
    if layout is None:
        raise ValueError("the text tower's file has a newer format; upgrade NeuroFed")
    expected: dict[str, tuple[str, Shape]] = {"merges": ("I32", (layout.merges, 2))}
    for name, shape in layout.shapes.items():
        expected[name] = "F32", shape
        if _is_rounded(name, shape):
            expected |= {name: ("I8", shape), f"{name}.scale": ("F32", (shape[0], 1))}
    if {name: (header.dtypes[name], shape) for name, shape in header.shapes.items()} != expected:
        raise ValueError("the text tower's tensors do not match its description; convert it again")
    tensors = load_tensors(read_bytes(file))
    check_finite({name: tensor for name, tensor in tensors.items() if tensor.is_floating_point()})
    return TextTower(layout, tensors)


class TextTower:
    """Embeds English texts. A token sees only those before it, so texts share the work for equal beginnings.

    Attributes:
        embedding_size: features of a text.
        tokenize: turns a text into tokens.
    """

    def __init__(self, layout: TextLayout, tensors: Mapping[str, Tensor]) -> None:
        self._layout, self._tensors, self.embedding_size = layout, tensors, layout.embedding
        self.tokenize = Tokenizer(tensors["merges"].tolist(), layout.context)

    @torch.no_grad()
    def embed(self, texts: Sequence[str]) -> Tensor:
        """Embeddings (N, E) of length 1. Their last bits can depend on the other texts."""
        rows = list(map(self.tokenize, texts))
        found: dict[Tokens, Tensor] = {}
        for batch, beginnings in _split_batches(rows):
            found.update(zip(batch, self._encode(batch, beginnings), strict=True))
        return torch.stack([found[row] for row in rows]) if rows else torch.empty(0, self.embedding_size)

    def count_macs(self, texts: Sequence[str]) -> int:
        """The multiply-accumulates that `embed` needs."""
        width, macs = self._layout.width, 0
        for batch, beginnings in _split_batches(list(map(self.tokenize, texts))):
            of_layer = sum(12 * width + 2 * len(beginning) for beginning in beginnings)
            macs += width * (self._layout.layers * of_layer + len(batch) * self.embedding_size)
        return macs

    def _encode(self, batch: Sequence[Tokens], beginnings: Mapping[Tokens, int]) -> Tensor:
        """Each beginning is one row of features: those of its last token."""
        tensors, tokens = self._tensors, [beginning[-1] for beginning in beginnings]
        x = tensors["token_embedding.weight"][tokens] * tensors["token_embedding.weight.scale"][tokens]
        x += tensors["positional_embedding"][[len(beginning) - 1 for beginning in beginnings]]
        sees = torch.eye(len(x), dtype=torch.bool)
        for beginning, row in beginnings.items():
            sees[row] |= sees[beginnings.get(beginning[:-1], row)]
        for block in map(name_block, range(self._layout.layers)):
            packed = self._project(f"{block}attn.in_proj_", self._normalise(f"{block}ln_1.", x))
            queries, keys, values = packed.view(1, len(x), 3, count_heads(x.shape[1]), -1).permute(2, 0, 3, 1, 4)
            heads = F.scaled_dot_product_attention(queries, keys, values, sees)[0]
            x += self._project(f"{block}attn.out_proj.", heads.transpose(0, 1).flatten(1))
            hidden = self._project(f"{block}mlp.c_fc.", self._normalise(f"{block}ln_2.", x))
            x += self._project(f"{block}mlp.c_proj.", hidden.mul_((_QUICK_GELU * hidden).sigmoid_()))
        ends = self._normalise("ln_final.", x[[beginnings[row] for row in batch]])
        return F.normalize(ends @ tensors["text_projection"])

    def _project(self, name: str, x: Tensor) -> Tensor:
        whole, scale, bias = (self._tensors[name + key] for key in ("weight", "weight.scale", "bias"))
        return F.linear(x, whole.float().mul_(scale), bias)

    def _normalise(self, name: str, x: Tensor) -> Tensor:
        return F.layer_norm(x, x.shape[1:], self._tensors[f"{name}weight"], self._tensors[f"{name}bias"])


def _split_batches(rows: Sequence[Tokens]) -> Iterator[tuple[list[Tokens], dict[Tokens, int]]]:
    """The distinct texts in batches, and the number of each of their beginnings. A shorter one comes first."""
    batch: list[Tokens] = []
    beginnings: dict[Tokens, int] = {}
    for row in sorted(set(rows)):
        if len(beginnings) >= _BATCH_TOKENS:
            yield batch, beginnings
            batch, beginnings = [], {}
        batch.append(row)
        for length in range(1, len(row) + 1):
            beginnings.setdefault(row[:length], len(beginnings))
    if batch:
        yield batch, beginnings
