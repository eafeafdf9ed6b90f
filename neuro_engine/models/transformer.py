"""A small spiking vision transformer, after Spikformer (Zhou et al., ICLR 2023)."""

from __future__ import annotations

from typing import Any

from torch import nn

from neuro_engine.layers import GlobalAvgPool2d, MaxPool2d, Readout, Residual, SpikingConv2d, SpikingTransformerBlock
from neuro_engine.models.topology import Norm
from neuro_engine.network import SpikingNetwork
from neuro_engine.neuron import LIF
from neuro_engine.surrogate import Surrogate

_HEADS, _HEAD_CHANNELS = 4, 32
_MAX_TOKEN_ROWS = 15


def spiking_transformer(
    *,
    classes: int,
    channels: int,
    side: int,
    norm: Norm = "weight",
    leak: float = 0.5,
    surrogate: Surrogate | None = None,
    analog_input: bool = True,
    width: float = 1.0,
    blocks: int = 2,
) -> SpikingNetwork:
    """Build three convolutions that make tokens, one that encodes their positions, transformer blocks and a readout.

    A pool follows each of the first convolutions while the maps have more than 15 rows: 32x32 pixels give 8x8 tokens.

    Args:
        classes: outputs of the readout.
        channels: channels of the input.
        side: rows and columns of the input.
        norm: norm of all spiking layers.
        leak: fraction of a membrane's potential that is left after one time step.
        surrogate: gradient of the spikes; None for `triangle()`.
        analog_input: whether the input is values, not spikes.
        width: factor on the channels of all layers. At 1.0 a token has 128 channels, in four heads.
        blocks: number of transformer blocks.

    Returns:
        A network from (T, B, C, H, W) to (B, classes).

    Raises:
        ValueError: if `width` or `blocks` is not above 0.
    """
    if not width > 0 or blocks < 1:
        raise ValueError(f"expected a width above 0 and at least one block, got {width} and {blocks}")
    options: dict[str, Any] = {"norm": norm, "neuron": LIF(leak=leak), "surrogate": surrogate}
    features = _HEADS * max(1, round(_HEAD_CHANNELS * width))
    layers: dict[str, nn.Module] = {}
    for n, outputs in enumerate((features // 4, features // 2, features), 1):
        layers[f"conv{n}"] = SpikingConv2d(channels, outputs, 3, 1, 1, analog_input=analog_input and n == 1, **options)
        channels = outputs
        if side > _MAX_TOKEN_ROWS:
            layers[f"pool{n}"], side = MaxPool2d(2), side // 2
    layers["position"] = Residual({"conv": SpikingConv2d(features, features, 3, 1, 1, **options)})
    layers |= {f"block{n + 1}": SpikingTransformerBlock(features, _HEADS, **options) for n in range(blocks)}
    return SpikingNetwork({**layers, "mean": GlobalAvgPool2d(), "readout": Readout(features, classes, leak=0.0)})
