"""The shape of a ResNet (He et al. 2016) as data, with the names that timm and torchvision give its convolutions."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from itertools import count, takewhile
from typing import NamedTuple

from neuro_engine.models.pretrained.header import Shape

_MAX_STAGES, _MAX_BLOCKS, _MAX_CHANNELS = 4, 64, 4096


class ConvLayout(NamedTuple):
    """A convolution that is padded by half its kernel. `name` and `norm_name` begin the keys of its tensors."""

    name: str
    norm_name: str
    inputs: int
    outputs: int
    kernel: int
    stride: int = 1

    @property
    def shape(self) -> Shape:
        """Shape of the weights."""
        return self.outputs, self.inputs, self.kernel, self.kernel


class BlockLayout(NamedTuple):
    """A residual block: its convolutions in order, and that of its shortcut if the shape changes."""

    name: str
    body: tuple[ConvLayout, ...]
    projection: ConvLayout | None


@dataclass(frozen=True, slots=True)
class ResNetLayout:
    """A stem and stages of residual blocks. Stages count from 1, and each but the first halves the rows and columns.

    Attributes:
        stem_channels: channels of the first convolution.
        depths: blocks of each stage.
        widths: channels inside the blocks of each stage.
        channels: output channels of each stage.
        bottleneck: whether a block has three convolutions (1x1, 3x3, 1x1), not two (3x3).

    Raises:
        ValueError: if a number is out of range.
    """

    stem_channels: int
    depths: tuple[int, ...]
    widths: tuple[int, ...]
    channels: tuple[int, ...]
    bottleneck: bool

    def __post_init__(self) -> None:
        sizes = (self.stem_channels, *self.widths, *self.channels)
        if not (
            1 <= len(self.depths) == len(self.widths) == len(self.channels) <= _MAX_STAGES
            and all(type(depth) is int and 1 <= depth <= _MAX_BLOCKS for depth in self.depths)
            and all(type(size) is int and 1 <= size <= _MAX_CHANNELS for size in sizes)
        ):
            raise ValueError(
                f"expected a ResNet with up to {_MAX_STAGES} stages, {_MAX_BLOCKS} blocks in a stage and "
                f"{_MAX_CHANNELS} channels"
            )

    @property
    def stem(self) -> ConvLayout:
        """The first convolution. A 3x3 maximum with stride 2 follows it."""
        return ConvLayout("conv1", "bn1", 3, self.stem_channels, 7, 2)

    @property
    def stages(self) -> range:
        """The numbers of the stages."""
        return range(1, len(self.depths) + 1)

    def blocks(self, stage: int) -> Iterator[BlockLayout]:
        """The blocks of a stage."""
        inputs = (self.stem_channels, *self.channels)[stage - 1]
        width, outputs = self.widths[stage - 1], self.channels[stage - 1]
        for index in range(self.depths[stage - 1]):
            name, stride = f"layer{stage}.{index}", 2 if stage > 1 and not index else 1
            if self.bottleneck:
                sizes = [(inputs, width, 1, 1), (width, width, 3, stride), (width, outputs, 1, 1)]
            else:
                sizes = [(inputs, width, 3, stride), (width, outputs, 3, 1)]
            body = tuple(ConvLayout(f"{name}.conv{n}", f"{name}.bn{n}", *size) for n, size in enumerate(sizes, 1))
            projection = ConvLayout(f"{name}.downsample.0", f"{name}.downsample.1", inputs, outputs, 1, stride)
            yield BlockLayout(name, body, None if stride == 1 and inputs == outputs else projection)
            inputs = outputs

    def convs(self) -> Iterator[ConvLayout]:
        """All convolutions."""
        yield self.stem
        for stage in self.stages:
            for block in self.blocks(stage):
                yield from block.body
                if block.projection:
                    yield block.projection


def infer_layout(shapes: Mapping[str, Shape]) -> ResNetLayout:
    """The layout of a ResNet, from the shapes in its `state_dict`. The classifier `fc` is ignored.

    Raises:
        ValueError: if the tensors are not exactly those of a ResNet.
    """
    bottleneck = "layer1.0.conv3.weight" in shapes

    def count_outputs(conv: str) -> int:
        if not shapes.get(f"{conv}.weight"):
            raise _not_a_resnet(f"it has no {conv}.weight")
        return shapes[f"{conv}.weight"][0]

    def count_present(pattern: str, first: int) -> int:
        return len(list(takewhile(lambda n: pattern.format(n) in shapes, count(first))))

    stages = range(1, max(1, count_present("layer{}.0.conv1.weight", 1)) + 1)
    layout = ResNetLayout(
        count_outputs("conv1"),
        tuple(count_present(f"layer{stage}.{{}}.conv1.weight", 0) for stage in stages),
        tuple(count_outputs(f"layer{stage}.0.conv1") for stage in stages),
        tuple(count_outputs(f"layer{stage}.0.conv{3 if bottleneck else 2}") for stage in stages),
        bottleneck,
    )
    expected: dict[str, Shape] = {}
    for conv in layout.convs():
        expected[f"{conv.name}.weight"] = conv.shape
        for key in ("weight", "bias", "running_mean", "running_var"):
            expected[f"{conv.norm_name}.{key}"] = (conv.outputs,)
    for name, shape in expected.items():
        if shapes.get(name) != shape:
            raise _not_a_resnet(f"it has no {name} of the shape {shape}")
    if any(
        not (name in expected or name.startswith("fc.") or name.endswith(".num_batches_tracked")) for name in shapes
    ):
        raise _not_a_resnet("it has other layers too")
    return layout


def _not_a_resnet(reason: str) -> ValueError:
    return ValueError(f"expected a plain ResNet with the keys of timm or torchvision, but {reason}")
