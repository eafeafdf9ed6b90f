"""A converted ResNet on the engines. It takes one time step, in which a neuron can fire several spikes."""

from __future__ import annotations

from collections.abc import Mapping

import torch
from torch import Tensor, nn

from neuro_engine.engines.storage import widen
from neuro_engine.layers import Chain, Current, MaxPool2d, Norm, SpikingConv2d, follow
from neuro_engine.layers.current import count_current
from neuro_engine.models.pretrained.info import STEM_SPIKES, BackboneInfo
from neuro_engine.models.pretrained.layout import BlockLayout, ConvLayout
from neuro_engine.models.pretrained.relu_resnet import STEM_POOL
from neuro_engine.network import SpikingNetwork
from neuro_engine.spike_units import rounding_neuron
from neuro_engine.surrogate import rectangle

INPUT_STEP, INPUT_LIMIT = 1 / 64, 4.0
"""The first layer takes multiples of the step up to the limit, so that its sums are exact. The step is about one level
of an 8-bit pixel after ImageNet's scaling."""


def round_input(x: Tensor) -> Tensor:
    """Round scaled pixels to what the first layer takes."""
    return (x.clamp(-INPUT_LIMIT, INPUT_LIMIT) / INPUT_STEP).round_().mul_(INPUT_STEP)


class _InputRounding(nn.Module):
    def forward(self, x: Tensor) -> Tensor:
        return round_input(x)


class _GivenWeights(Norm):
    """Starts a layer with the given weights, instead of random ones."""

    def __init__(self, weight: Tensor) -> None:
        super().__init__()
        self._initial = [weight]

    def fresh(self, weight_shape: tuple[int, ...], fan_in: int) -> Tensor:
        return self._initial.pop()


class _ConvertedConv2d(SpikingConv2d):
    """A convolution with converted weights.

    Frozen weights stay in float16. Trainable ones are divided by about the length of their row, so that one learning
    rate suits all channels. The divisor is a power of two, which changes no result.
    """

    row_scale: Tensor | None

    def __init__(self, conv: ConvLayout, tensors: Mapping[str, Tensor], max_spikes: int, trainable: bool) -> None:
        weight, bias, row_scale = tensors[f"{conv.name}.weight"], tensors[f"{conv.name}.bias"], None
        if trainable:
            lengths = torch.linalg.vector_norm(weight.float(), dim=(1, 2, 3), keepdim=True)
            row_scale = torch.exp2(torch.frexp(lengths).exponent.float())
            weight = weight / row_scale
        super().__init__(
            conv.inputs, conv.outputs, conv.kernel, conv.stride, conv.kernel // 2,
            norm=lambda channels, neuron: _GivenWeights(weight),
            neuron=rounding_neuron(max_spikes),
            surrogate=rectangle(),
        )  # fmt: skip
        self.bias = nn.Parameter(bias.clone())
        self.register_buffer("row_scale", row_scale, persistent=False)
        self.requires_grad_(trainable)

    def synapse_weights(self) -> tuple[Tensor, Tensor | None]:
        return self.weight if self.row_scale is None else self.weight * self.row_scale, self.bias

    def calibrated(self) -> None:
        """`calibrate` must not change converted weights."""


class _IdentityShortcut(nn.Module):
    """Turns spikes into the current of neurons whose spikes stand for other values: a fixed factor by channel."""

    factors: Tensor

    def __init__(self, factors: Tensor) -> None:
        super().__init__()
        self.register_buffer("factors", factors.view(-1, 1, 1), persistent=False)

    def forward(self, x: Tensor) -> Tensor:
        return widen(x) * self.factors


class _ResidualBlock(nn.Module):
    """A block whose shortcut adds to the current of its last neurons."""

    def __init__(self, block: BlockLayout, tensors: Mapping[str, Tensor], max_spikes: int, trainable: bool) -> None:
        super().__init__()
        *inner, last = (_ConvertedConv2d(conv, tensors, max_spikes, trainable) for conv in block.body)
        self.body = Chain({f"conv{n}": conv for n, conv in enumerate(inner, 1)})
        self.shortcut = (
            Current(_ConvertedConv2d(block.projection, tensors, max_spikes, trainable))
            if block.projection
            else _IdentityShortcut(tensors[f"{block.name}.shortcut"])
        )
        self.output = last

    def forward(self, x: Tensor) -> Tensor:
        inner, skip = self.body(x), self.shortcut(x)
        if self.output.trace is not None:
            count_current(self.output.trace, self.output.name, skip, read=True)
        return self.output.residual(inner, skip)[0]

    def follow(self, values: bool) -> bool:
        follow(self.shortcut, values)
        return follow(self.output, follow(self.body, values))


def build_stage(info: BackboneInfo, tensors: Mapping[str, Tensor], stage: int, *, trainable: bool) -> Chain:
    """Build one stage from the tensors of a converted backbone. The first includes the stem."""
    layers: dict[str, nn.Module] = {}
    if stage == 1:
        stem = _ConvertedConv2d(info.layout.stem, tensors, STEM_SPIKES, trainable)
        layers |= {"input": _InputRounding(), "stem": stem, "pool": MaxPool2d(*STEM_POOL)}
    for n, block in enumerate(info.layout.blocks(stage), 1):
        layers[f"block{n}"] = _ResidualBlock(block, tensors, info.max_spikes, trainable)
    chain = Chain(layers)
    chain.follow(stage == 1 or info.max_spikes > 1)
    return chain


class SpikingResNet(SpikingNetwork):
    """Stages of a converted ResNet in `fp16`: (1, B, C, H, W) to the numbers of spikes of the last (1, B, C', H', W').

    Args:
        stages: the stages by number, in order. Their names are "stage1", "stage2", ...
    """

    def __init__(self, stages: Mapping[int, nn.Module]) -> None:
        super().__init__({f"stage{number}": stage for number, stage in stages.items()})
        self.stages = tuple(stages)
        self.set_precision("fp16")

    def maps(self, x: Tensor) -> dict[int, Tensor]:
        """The output of each stage, by its number."""
        outputs = {}
        for number, stage in zip(self.stages, self.layers.values(), strict=True):
            x = outputs[number] = stage(x)
        return outputs
