"""Decides for each call of a synapse what its input is.

A call of only 0 and 1 has spikes. Other calls are judged together with those from the same source, because one small
tensor does not show whether its values are scaled spikes.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum
from typing import NamedTuple

import torch
from torch import Tensor

from neuro_engine.meter.origins import Origin
from neuro_engine.meter.products import Wiring
from neuro_engine.meter.spike_counts import MAX_MEAN_EVENTS, find_spike_value
from neuro_engine.meter.spike_values import SpikeValues
from neuro_engine.trace import PaperOps


class InputKind(IntEnum):
    """A later one costs more."""

    SPIKES = 0
    """Single spikes, which may have a sign and a factor."""
    COUNTS = 1
    """Numbers of spikes, or their means."""
    VALUES = 2


class InputSource:
    """The inputs of a synapse that come from neurons, or from currents, or from the network's input, or from nothing.

    Attributes:
        values: of the inputs that are not just 0 and 1.
        is_averaged: whether a pool has averaged them.
        magnitudes: their sum, while they may be numbers of spikes.
    """

    def __init__(self, origin: Origin) -> None:
        self._origin = origin
        self.values = SpikeValues()
        self.is_averaged = bool(origin.averaged_spike)
        self._spike: float | None = float("inf")  # what one spike adds to an input; None if they are no counts
        self._elements = 0
        self.magnitudes = self._weighted_ops = 0.0
        if origin.currents and not origin.spikes:
            self.values.reject()
            self._spike = None
        elif origin.is_input and not origin.spikes:
            self.values.is_whole = False  # such as pixels from 0 to 255

    @staticmethod
    def name(origin: Origin) -> str:
        """Calls with the same name have the same source."""
        if origin.is_computed:
            return "neurons" if origin.spikes else "currents"
        return "input" if origin.is_input else "constant"

    def add_binary(self, elements: int, nonzeros: int, operations: int) -> None:
        """Add inputs of only 0 and 1."""
        self._elements += elements
        self.magnitudes += nonzeros
        self._weighted_ops += operations

    def add(self, inputs: Sequence[Tensor], wiring: Wiring) -> None:
        """Add inputs that have other values too."""
        if self._spike is None and not self.values.may_be_spikes:
            return
        shape = wiring.describe()
        stacked = inputs[0] if len(inputs) == 1 else torch.stack(list(inputs))
        x = stacked.reshape(-1, shape.in_channels, shape.in_pixels)
        if self.values.may_be_spikes:
            self.values.add(x)
        if self._spike is None or (spike := find_spike_value(x, self._origin)) is None:
            self._spike = None
            return
        self._spike = min(self._spike, spike)
        by_pixel = x.abs().sum(0, dtype=torch.float32).view(shape.groups, -1, shape.in_pixels).sum(1).cpu()
        self._elements += x.numel()
        self.magnitudes += float(by_pixel.sum())
        self._weighted_ops += float(wiring.convolve_ones(by_pixel).sum()) * (shape.out_channels // shape.groups)

    def judge(self, *, by_channel: bool, is_constant: bool) -> InputKind:
        """The kind of the inputs that are not just 0 and 1. An input that never changes is an image."""
        if self.values.are_single_spikes(by_channel=by_channel):
            return InputKind.SPIKES
        if self._spike is None:
            return InputKind.VALUES
        are_events = not is_constant and self.magnitudes <= MAX_MEAN_EVENTS * self._elements
        return InputKind.COUNTS if self._origin.spikes or are_events else InputKind.VALUES

    def count_additions(self) -> float | None:
        """The operations if each spike of all its inputs adds. None unless some are numbers of spikes."""
        return None if self._spike in (None, float("inf")) else self._weighted_ops / (self._spike or 1)


class CountedCall(NamedTuple):
    """The input of one call: its rows of the wiring, non-zeros and executed operations, and if it is not binary."""

    source: InputSource
    rows: int
    nonzeros: int
    operations: int
    is_graded: bool


def judge_calls(calls: Sequence[CountedCall], *, by_channel: bool, is_constant: bool) -> list[InputKind]:
    """The kind of each call. One without any non-zero, such as a first state, has the cheapest kind of the others."""
    sources = {call.source for call in calls}
    verdicts = {source: source.judge(by_channel=by_channel, is_constant=is_constant) for source in sources}

    def judge(call: CountedCall) -> InputKind:
        verdict = verdicts[call.source]
        return verdict if call.is_graded or verdict is InputKind.COUNTS else InputKind.SPIKES

    silent = min((judge(call) for call in calls if call.nonzeros), default=InputKind.SPIKES)
    return [judge(call) if call.nonzeros else silent for call in calls]


def count_paper_ops(
    calls: Sequence[tuple[CountedCall, InputKind]], synapses: int, *, has_integer_spikes: bool
) -> PaperOps:
    """The operations of some calls in both conventions. Each row of a call has so many dense `synapses`."""
    by_source: dict[InputSource, list[tuple[CountedCall, InputKind]]] = {}
    for call, kind in calls:
        by_source.setdefault(call.source, []).append((call, kind))
    total = PaperOps(0)
    for source, own in by_source.items():
        dense = {each: synapses * sum(call.rows for call, kind in own if kind is each) for each in InputKind}
        executed = {each: sum(call.operations for call, kind in own if kind is each) for each in InputKind}
        on_counts = executed[InputKind.COUNTS] if has_integer_spikes else dense[InputKind.COUNTS]
        rate_additions: float = executed[InputKind.SPIKES]
        if (dense[InputKind.COUNTS] or source.is_averaged) and not dense[InputKind.VALUES]:
            rate_additions = source.count_additions() or rate_additions
        on_values = dense[InputKind.VALUES]
        total += PaperOps(
            sum(dense.values()), executed[InputKind.SPIKES], on_counts + on_values, rate_additions, on_values
        )
    return total
