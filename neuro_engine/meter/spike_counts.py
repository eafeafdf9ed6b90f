"""Recognises inputs that are numbers of spikes: sums, means of a pool, binned events and integer spikes."""

from __future__ import annotations

import torch
from torch import Tensor

from neuro_engine.meter.neurons import MAX_SPIKES
from neuro_engine.meter.nonzeros import count_nonzeros, is_whole
from neuro_engine.meter.origins import Origin

MAX_MEAN_EVENTS = 2.0
"""A network's input of whole numbers is binned events up to this mean. Pixels from 0 to 255 have a larger one."""
_MAX_AVERAGED = 4096
"""Most spikes in a window of a pool."""
_ZERO = 1e-5
"""Relative to the largest magnitude."""
_TOLERANCE = 2e-3
_SAMPLE = 32


def find_step(x: Tensor, most: int) -> float | None:
    """The largest number of which all magnitudes are multiples, up to `most` times. None if there is none."""
    precision = torch.finfo(x.dtype if x.is_floating_point() else torch.float32).eps
    magnitudes = x.detach().abs().float().flatten()
    if not 0 < (largest := float(magnitudes.amax())) < float("inf"):
        return None
    levels = magnitudes[magnitudes > _ZERO * largest]
    step = float(levels.amin())

    def misses(multiples: Tensor) -> Tensor:
        return (multiples - multiples.round()).abs() > _TOLERANCE + 2 * precision * multiples

    while (room := int(min(most, 0.125 / precision) * step / largest + _TOLERANCE)) >= 1:
        multiples = levels / step
        if not len(missed := multiples[misses(multiples)][:_SAMPLE]):
            return step
        divisors = torch.arange(2, max(2, room + 1), device=missed.device)
        if not len(fitting := divisors[~misses(divisors[:, None] * missed).any(1)]):
            break
        step /= int(fitting[0])
    return None


def find_spike_value(x: Tensor, origin: Origin) -> float | None:
    """What one spike adds to the values of a tensor. None if they are no numbers of spikes."""
    if origin.currents and not origin.spikes:
        return None
    if origin.averaged_spike:
        return origin.averaged_spike if not x.any() or find_step(x, _MAX_AVERAGED) else None
    if is_whole(x.flatten()[:_SAMPLE]) and (_is_binary(x) or is_whole(x)):
        return 1.0
    return find_step(x, MAX_SPIKES) if origin.spikes else None


def count_sent_spikes(x: Tensor, origin: Origin) -> float | None:
    """The spikes of neurons, or the events, that a tensor adds up or averages. None if it has other values."""
    if (spike := find_spike_value(x, origin)) is None:
        return None
    spikes = float(x.abs().sum(dtype=torch.float32)) / spike
    return spikes if origin.spikes or spikes <= MAX_MEAN_EVENTS * x.numel() else None


def _is_binary(x: Tensor) -> bool:
    return not count_nonzeros([x], 1, x.numel(), 1, 0.0)[1][0]
