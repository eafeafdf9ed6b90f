"""A converted ResNet. It takes one time step, in which a neuron can fire several spikes."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from torch import Tensor, nn

from neuro_engine.built_in import mark_engine_module
from neuro_engine.chain_modules import is_changed
from neuro_engine.engines.storage import widen
from neuro_engine.layers import Chain, Current, MaxPool2d, follow
from neuro_engine.layers.current import count_current
from neuro_engine.models.pretrained.convolution import ConvertedConv2d, ConvertedWeights, build_conv
from neuro_engine.models.pretrained.info import MAX_SPIKES, STEM_SPIKES, BackboneInfo
from neuro_engine.models.pretrained.layout import BlockLayout, ConvLayout
from neuro_engine.models.pretrained.relu_resnet import STEM_POOL, halve_maps
from neuro_engine.models.pretrained.stages import Wiring, run_stages
from neuro_engine.network import SpikingNetwork

INPUT_STEP, INPUT_LIMIT = 1 / 64, 4.0
"""The first layer takes multiples of the step up to the limit, so that its sums are exact. The step is about one level
of an 8-bit pixel after ImageNet's scaling."""


def round_input(x: Tensor) -> Tensor:
    """Round scaled pixels to what the first layer takes."""
    return (x.clamp(-INPUT_LIMIT, INPUT_LIMIT) / INPUT_STEP).round_().mul_(INPUT_STEP)


@mark_engine_module
class _InputRounding(nn.Module):
    def forward(self, x: Tensor) -> Tensor:
        return round_input(x)

    def wire(self, wiring: Wiring, source: int) -> int:
        return wiring.round_input(source, INPUT_STEP, INPUT_LIMIT)


@mark_engine_module
class SpikePool(nn.Module):
    """Stands for a 2x2 mean: it adds the spikes of a window. If a byte could not hold that, it rounds their mean.

    Args:
        input_spikes: most spikes of an input.

    Attributes:
        gain: the output for a mean of 1.
        max_spikes: the largest output.
    """

    def __init__(self, input_spikes: int) -> None:
        super().__init__()
        self.gain = 4 if 4 * input_spikes <= MAX_SPIKES else 1
        self.max_spikes = self.gain * input_spikes

    def forward(self, x: Tensor) -> Tensor:
        """Pool (1, B, C, H, W). The gradient passes the rounding unchanged."""
        exact = halve_maps(widen(x[0]))[None] * self.gain
        return (exact + ((exact + 0.5).floor() - exact).detach()).to(x.dtype)

    def wire(self, wiring: Wiring, source: int) -> int:
        """Add the step of the integer kernel."""
        return wiring.sum_windows(source, 4 // self.gain)


@mark_engine_module
class _IdentityShortcut(nn.Module):
    """Turns spikes into the current of neurons whose spikes stand for other values: a fixed factor by channel."""

    factors: Tensor

    def __init__(self, factors: Tensor) -> None:
        super().__init__()
        self.register_buffer("factors", factors.view(-1, 1, 1), persistent=False)

    def forward(self, x: Tensor) -> Tensor:
        return widen(x) * self.factors


@mark_engine_module
class _ResidualBlock(nn.Module):
    """A block whose shortcut adds to the current of its last neurons."""

    def __init__(self, block: BlockLayout, weights: ConvertedWeights, max_spikes: int, trainable: bool) -> None:
        super().__init__()
        *inner, last = (build_conv(conv, weights, max_spikes, trainable) for conv in block.body)
        pool = {"pool": SpikePool(max_spikes)} if block.pools else {}
        self.body = Chain({**{f"conv{n}": conv for n, conv in enumerate(inner, 1)}, **pool})
        self.pool = SpikePool(max_spikes) if block.pools else None
        self.shortcut = (
            Current(build_conv(block.projection, weights, max_spikes, trainable))
            if block.projection
            else _IdentityShortcut(weights.vectors[f"{block.name}.shortcut"])
        )
        self.output = last

    def forward(self, x: Tensor) -> Tensor:
        inner, skip = self.body(x), self.shortcut(self.pool(x) if self.pool else x)
        if self.output.trace is not None:
            count_current(self.output.trace, self.output.name, skip, read=True)
        return self.output.residual(inner, skip)[0]

    def follow(self, values: bool) -> bool:
        follow(self.shortcut, values or self.pool is not None)
        return follow(self.output, follow(self.body, values))

    def wire(self, wiring: Wiring, source: int) -> int:
        inner, shortcut = wiring.add(self.body, source), self.shortcut
        if type(shortcut) is _IdentityShortcut:
            wiring.check(shortcut)
            return wiring.convolve(self.output, inner, source, shortcut.factors)
        pooled = wiring.add(self.pool, source) if self.pool else source
        return wiring.convolve(self.output, inner, wiring.add(shortcut, pooled))


def list_input_limits(info: BackboneInfo) -> Iterator[tuple[ConvLayout, int]]:
    """Each convolution, with the largest magnitude of its input as a whole number."""
    layout, first = info.layout, next(info.layout.blocks(1))
    limits = dict.fromkeys((*layout.stem_convs, first.body[0], first.projection), STEM_SPIKES)
    limits[layout.stem] = round(INPUT_LIMIT / INPUT_STEP)
    for block in (block for stage in layout.stages for block in layout.blocks(stage) if block.pools):
        limits |= dict.fromkeys((block.body[-1], block.projection), SpikePool(info.max_spikes).max_spikes)
    for conv in layout.convs():
        yield conv, limits.get(conv, info.max_spikes)


def build_stage(info: BackboneInfo, weights: ConvertedWeights, stage: int, *, trainable: bool) -> Chain:
    """Build one stage from the weights of a converted backbone. The first includes the stem."""
    layers: dict[str, nn.Module] = {}
    if stage == 1:
        layers["input"] = _InputRounding()
        for name, conv in zip(("stem", "stem2", "stem3"), info.layout.stem_convs, strict=False):
            layers[name] = build_conv(conv, weights, STEM_SPIKES, trainable)
        layers["pool"] = SpikePool(STEM_SPIKES) if info.embedding_size else MaxPool2d(*STEM_POOL)
    for n, block in enumerate(info.layout.blocks(stage), 1):
        layers[f"block{n}"] = _ResidualBlock(block, weights, info.max_spikes, trainable)
    chain, limits = Chain(layers), dict(list_input_limits(info))
    for layer in chain.modules():
        if isinstance(layer, ConvertedConv2d) and layer.layout != info.layout.stem:
            layer.input_spikes = limits[layer.layout]
    chain.follow(stage == 1 or info.max_spikes > 1)
    return chain


@mark_engine_module
class SpikingResNet(SpikingNetwork):
    """Stages of a converted ResNet in `fp16`: (1, B, C, H, W) to the numbers of spikes of the last (1, B, C', H', W').

    Args:
        stages: the stages by number, in order. Their names are "stage1", "stage2", ...
    """

    def __init__(self, stages: Mapping[int, nn.Module]) -> None:
        super().__init__({f"stage{number}": stage for number, stage in stages.items()})
        self.stages = tuple(stages)
        self.set_precision("fp16")

    def forward(self, x: Tensor) -> Tensor:
        """The output of the last stage."""
        if is_changed(self.layers) or self.layers._replay or self.layers._gpu:
            return super().forward(x)
        return self.maps(x)[self.stages[-1]]

    def maps(self, x: Tensor) -> dict[int, Tensor]:
        """The output of each stage, by its number."""
        outputs = run_stages(list(self.layers.values()), x)
        return {number: output.maps for number, output in zip(self.stages, outputs, strict=True)}
