"""The format of a converted backbone: a safetensors file, whose metadata has one entry of JSON."""

from __future__ import annotations

import json
import math
import re
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from neuro_engine.models.pretrained.header import Header, Shape, read_header
from neuro_engine.models.pretrained.layout import ConvLayout, ResNetLayout, count_heads
from neuro_engine.models.registry import InputSpec
from neuro_engine.nesting import parse_json

METADATA_KEY = "neurofed.backbone"
CONVERSION_VERSION = 2
"""Raised whenever the same source gives another file, so that caches of conversions are renewed."""
DEFAULT_SPIKES = 31
MAX_SPIKES = 255
"""Most spikes of a neuron in one step. A feature map then fits into bytes."""
STEM_SPIKES = MAX_SPIKES
"""The stem always has as many levels as a pixel. With fewer, it causes more error than all other layers."""
MAX_TEXT_LENGTH = 200
_PLAIN_FORMAT, _CLIP_FORMAT = 1, 2
_SMALL_CONV_WEIGHTS = 100_000
_MAX_SIZE = 4096


@dataclass(frozen=True, slots=True)
class BackboneInfo:
    """What a converted backbone's file says about it. Stages count from 1, and the first includes the stem.

    Attributes:
        origin: the name on the hub, or the base name of the file, from which it was converted.
        source_sha256: digest of the ReLU network's file.
        licence: licence of the weights, or "unknown".
        max_spikes: most spikes of a neuron in its one time step, after the stem.
        input: the scaling of its input, and the size at which it was calibrated. It takes any size.
        layout: its shape.
    """

    origin: str
    source_sha256: str
    licence: str
    max_spikes: int
    input: InputSpec
    layout: ResNetLayout

    @property
    def stages(self) -> int:
        """Number of stages."""
        return len(self.layout.stages)

    def channels(self, stage: int) -> int:
        """Channels of a stage's maps."""
        return self.layout.channels[self.check_stage(stage) - 1]

    def stride(self, stage: int) -> int:
        """Pixels of the input between two neighbours in a stage's maps."""
        return 2 << self.check_stage(stage)

    @property
    def embedding_size(self) -> int:
        """Features of an image's embedding; 0 if there is no attention pool."""
        return self.layout.embedding

    def count_embedding_macs(self, rows: int, columns: int) -> int:
        """The host's multiply-accumulates for the embedding of last maps of this size."""
        channels = self.layout.channels[-1]
        attention = 2 * count_heads(channels) * (rows * columns + 1)
        return channels * (3 * channels + attention + self.embedding_size) if self.embedding_size else 0

    def check_stage(self, stage: int) -> int:
        """Return `stage`, or raise a ValueError if the backbone has no such stage."""
        if stage not in self.layout.stages:
            raise ValueError(f"expected a stage from 1 to {self.stages} of {self.origin}, got {stage}")
        return stage

    def to_metadata(self) -> dict[str, str]:
        """The file's metadata. It has one key, because safetensors writes several in a random order."""
        fields: dict[str, Any] = {"format": _CLIP_FORMAT if self.embedding_size else _PLAIN_FORMAT, **asdict(self)}
        fields["layout"] = {k: v for k, v in fields["layout"].items() if v or k not in ("embedding", "grid")}
        return {METADATA_KEY: json.dumps(fields, sort_keys=True)}


def read_info(file: bytes | Path) -> BackboneInfo:
    """Read the description of a converted backbone, and check that its tensors have the names and shapes for it.

    Raises:
        ValueError: if it is not such a file, is too large, or has a newer format.
    """
    header = read_header(file)
    info = _parse_metadata(header)
    found = {name: (header.dtypes[name], shape) for name, shape in header.shapes.items()}
    if found != _list_tensors(info.layout):
        raise ValueError("the backbone's tensors do not match its description; convert it again")
    return info


def _parse_metadata(header: Header) -> BackboneInfo:
    try:
        fields = parse_json(header.metadata[METADATA_KEY])
        if fields.pop("format") in (_PLAIN_FORMAT, _CLIP_FORMAT):
            for name, kind in (("input", InputSpec), ("layout", ResNetLayout)):
                values: dict[str, Any] = {k: tuple(v) if isinstance(v, list) else v for k, v in fields[name].items()}
                fields[name] = kind(**values)
            return _check_fields(BackboneInfo(**fields))
    except (ValueError, TypeError, KeyError, AttributeError, OverflowError):
        raise ValueError("the file has no valid description of a converted backbone; convert it again") from None
    raise ValueError("the backbone's file has a newer format; upgrade NeuroFed")


def _check_fields(info: BackboneInfo) -> BackboneInfo:
    spec = info.input
    if not (
        all(str.isprintable(text) and len(text) <= MAX_TEXT_LENGTH for text in (info.origin, info.licence))
        and re.fullmatch("[0-9a-f]{64}", info.source_sha256)
        and all(type(number) is int for number in (info.max_spikes, spec.channels, spec.size))
        and 1 <= info.max_spikes <= MAX_SPIKES
        and (spec.channels, len(spec.mean), spec.fixed) == (3, 3, True)
        and spec.size <= _MAX_SIZE
        and all(map(math.isfinite, (*spec.mean, *spec.std)))
    ):
        raise ValueError("a field is out of range")
    return info


def choose_weight_bits(conv: ConvLayout) -> int:
    """Bits of a stored weight. The small convolutions are the early ones, whose errors matter most."""
    return 16 if math.prod(conv.shape) < _SMALL_CONV_WEIGHTS else 8


def _list_tensors(layout: ResNetLayout) -> dict[str, tuple[str, Shape]]:
    """The type and the shape of each tensor in the file."""
    tensors: dict[str, tuple[str, Shape]] = {name: ("F16", shape) for name, shape in layout.pool_shapes.items()}
    for conv in layout.convs():
        tensors[f"{conv.name}.weight"] = f"I{choose_weight_bits(conv)}", conv.shape
        tensors[f"{conv.name}.scale"] = tensors[f"{conv.name}.bias"] = "F32", (conv.outputs,)
    for stage, channels in enumerate(layout.channels, 1):
        by_channel = [f"{block.name}.shortcut" for block in layout.blocks(stage) if not block.projection]
        tensors |= dict.fromkeys([*by_channel, f"layer{stage}.units"], ("F32", (channels,)))
    return tensors
