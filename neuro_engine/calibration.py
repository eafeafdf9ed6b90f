"""Calibration: set the gain of each layer so that it fires at a chosen rate on one batch.

A spike train of rate r has second moment r. With weights of norm 1, the spread of each layer's input therefore shrinks
by sqrt(r), and a deep network with badly chosen gains never fires. Calibrate the initial global model once, and all
workers start from the same gains.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any

import torch
from torch import Tensor, nn

from neuro_engine.engines.storage import widen
from neuro_engine.layers import BinaryResidual, SpikingLayer, engine_layers
from neuro_engine.network import SpikingNetwork

_LOWEST_GAIN, _HIGHEST_GAIN = 1e-2, 1e3
_HALVINGS = 20
_SUSPECT_GAIN = 16.0
"""Above this gain, the layer may be saturated: every neuron that has any input fires."""
_SATURATED = 0.9
"""The largest share of a layer's highest rate that is accepted as a target."""
_LOWEST_GAIN_OF_LARGE_INPUT = 1e-8


@torch.no_grad()
def calibrate(model: nn.Module, batch: Tensor, target_rate: float = 0.1) -> dict[str, float]:
    """Set the gain of each spiking layer by bisection so that it fires at `target_rate` on `batch`.

    The model runs once. Each spiking layer is calibrated on the input that it gets, before the next layer runs. Which
    parameter is the gain depends on the layer's norm (`SpikingLayer.calibrated`). Frozen layers do not change.

    A layer cannot reach the rate if most of its neurons get no input, as with sparse events. It is then set to half of
    the highest rate that it can reach, or to the gain 1 if it never fires.

    Args:
        model: any module with spiking layers, nested or not, in the mode (training or evaluation) in which you want
            to calibrate it. Only the gains change, and in training mode the running statistics of batch norms.
        batch: input (T, B, ...).
        target_rate: fraction of neurons and time steps that should fire, between 0 and 1.

    Returns:
        The rate that each layer reached, by layer name, in the order in which the layers ran. The rate is 0.0 for a
        layer whose input has no spikes.

    Raises:
        ValueError: if `target_rate` is not between 0 and 1.
    """
    if not 0.0 < target_rate < 1.0:
        raise ValueError(f"expected a target_rate between 0 and 1, got {target_rate!r}")
    layers = model.engine_layers() if isinstance(model, SpikingNetwork) else engine_layers(model)
    names = {layer: name for name, layer in layers}
    rates: dict[str, float] = {}

    def reached(layer: nn.Module, inputs: tuple[Any, ...]) -> None:
        if isinstance(layer, SpikingLayer) and names[layer] not in rates:
            rates[names[layer]] = _fit_gain(layer, inputs[0], target_rate)

    with ExitStack() as hooks:
        for layer in names:
            hooks.callback(layer.register_forward_pre_hook(reached).remove)
        for block in model.modules():
            if isinstance(block, BinaryResidual):
                hooks.callback(block.register_forward_pre_hook(_run_branches_apart).remove)
        model(batch)
    return rates


def _run_branches_apart(block: nn.Module, inputs: tuple[Any, ...]) -> None:
    """The block takes only the currents of its last layers, so no hook would calibrate them."""
    assert isinstance(block, BinaryResidual)
    x = inputs[0]
    if block.shortcut is not None:
        block.shortcut(x)
    for layer in block.body.values():
        x = layer(x)


def _fit_gain(layer: SpikingLayer, x: Tensor, target_rate: float) -> float:
    """Calibrate one layer. It calls `forward` directly, so that no hook runs."""
    calibrated = layer.calibrated()
    if calibrated is None:
        return _measure_rate(layer, x)
    parameter, unit_gain_value = calibrated

    def measure(gain: float) -> float:
        parameter.copy_(unit_gain_value * gain)
        return _measure_rate(layer, x)

    gain, rate = _bisect(measure, _LOWEST_GAIN, _HIGHEST_GAIN, target_rate)
    if gain > _SUSPECT_GAIN:
        highest_rate = measure(_HIGHEST_GAIN)
        if target_rate > _SATURATED * highest_rate:
            gain = _bisect(measure, _LOWEST_GAIN, _HIGHEST_GAIN, highest_rate / 2)[0] if highest_rate else 1.0
        return measure(gain)
    if math.isclose(gain, _LOWEST_GAIN, rel_tol=1e-4):
        if measure(_LOWEST_GAIN_OF_LARGE_INPUT) <= target_rate:  # else a bias makes it fire, whatever the gain is
            gain = _bisect(measure, _LOWEST_GAIN_OF_LARGE_INPUT, _LOWEST_GAIN, target_rate)[0]
        return measure(gain)
    return rate


def _bisect(measure: Callable[[float], float], low: float, high: float, target_rate: float) -> tuple[float, float]:
    """The gain from `low` to `high` that was measured last, and its rate."""
    for _ in range(_HALVINGS):
        middle = (low * high) ** 0.5
        rate = measure(middle)
        low, high = (low, middle) if rate > target_rate else (middle, high)
    return middle, rate


def _measure_rate(layer: SpikingLayer, x: Tensor) -> float:
    return widen(layer.forward(x)).mean().item()
