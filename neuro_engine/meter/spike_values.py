"""Recognises spikes with other values than 1. Weights can take a channel's factor, and a negative spike subtracts."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

import torch
from torch import Tensor

from neuro_engine.meter.nonzeros import MAX_KEPT, count_nonzeros, is_whole, sum_whole_numbers
from neuro_engine.meter.origins import NeuronsId, Origin

_ZERO = 1e-6
"""Relative to the largest magnitude. A hand-written surrogate gradient leaves rounding errors in its spikes."""
_TOLERANCE = 5e-4
"""Relative difference between equal magnitudes: the rounding of binary16."""


class SpikeValues:
    """Follows the values of one tensor over the calls of a pass.

    Attributes:
        is_whole: whether all are whole numbers.
        is_signed: whether spikes or whole numbers are negative.
    """

    def __init__(self) -> None:
        self.is_whole = True
        self.is_signed = False
        self._has_factors = True
        self._factors: Tensor | None = None  # the magnitude in each channel; 0 while it is silent
        self._nonzeros = 0.0
        self._values_per_channel = 0

    @property
    def may_be_spikes(self) -> bool:
        """False if no further values can change the result."""
        return self._has_factors or self.is_whole

    def reject(self) -> None:
        """The values are known to be no spikes."""
        self._has_factors = self.is_whole = False

    def add(self, values: Tensor) -> None:
        """Add values (N, channels, pixels)."""
        self.is_whole = self.is_whole and is_whole(values)
        lowest, highest = map(float, values.aminmax())
        zero = _ZERO * max(highest, -lowest)
        self.is_signed = self.is_signed or lowest < -zero
        if not self._has_factors:
            return
        magnitudes = (values.abs() if self.is_signed else values).float()
        factors = magnitudes.amax(0).amax(1, keepdim=True)
        factors = factors * (factors > zero)
        if self._factors is not None:
            factors = torch.where(self._factors > 0, self._factors, factors)
        self._factors = factors
        spikes = magnitudes * torch.where(factors > 0, 1 / factors, 0)
        self._nonzeros += float(spikes.sum())
        errors = spikes.addcmul_(spikes, spikes, value=-1)  # zero for 0 and 1, and faster than comparisons
        self._has_factors = float(errors.abs_().amax()) <= _TOLERANCE
        self._values_per_channel += values.numel() // factors.numel()

    def are_single_spikes(self, *, by_channel: bool) -> bool:
        """Whether all values that are not zero have one magnitude, or with `by_channel` one in each channel."""
        if not self._has_factors or self._factors is None:
            return self._has_factors
        factors = self._factors[self._factors > 0]
        if not len(factors) or factors.amin() >= (1 - _TOLERANCE) * factors.amax():
            return True
        # Any single example has one value in each channel. Spikes repeat theirs, and are zero in between
        return by_channel and 2 * len(factors) <= round(self._nonzeros) < len(factors) * self._values_per_channel


@dataclass(slots=True)
class ObservedSpikes:
    """What a module returns, or a pool or synapse takes. There the thresholds of signed neurons form one tensor."""

    origins: set[Origin] = field(default_factory=set)
    values: SpikeValues = field(default_factory=SpikeValues)
    elements: int = 0
    nonzeros: int = 0
    spikes: int = 0
    """The sum of the magnitudes, if these are whole numbers; 0 if it is unknown."""
    _kept: list[Tensor] = field(default_factory=list)

    def add(self, x: Tensor, origin: Origin) -> None:
        """Add the output of a call."""
        if self.values.may_be_spikes and x.is_floating_point() and x.numel():
            self.origins.add(origin)
            self.elements += x.numel()
            self._kept.append(x.clone(memory_format=torch.contiguous_format))  # the module may change it in place
            if x.numel() * len(self._kept) >= MAX_KEPT:
                self._count_kept()

    def _count_kept(self) -> None:
        if not self._kept:
            return
        values = torch.cat([x.view(-1) for x in self._kept])
        self._kept = []
        counts, (is_graded,) = count_nonzeros([values], 1, len(values), 1, _ZERO)
        self.nonzeros += int(counts.sum())
        if is_graded:
            self.values.add(values.view(1, 1, -1))
        if self.values.is_whole:
            self.spikes += sum_whole_numbers(values.abs()) if is_graded else int(counts.sum())

    def come_from(self, neurons: NeuronsId, feeders: Mapping[NeuronsId, set[NeuronsId]]) -> bool:
        """Whether these neurons have sent them, and no others.

        A surrogate gradient mixes a membrane into its spikes, and with it the `feeders`, such as those of a shortcut.
        """
        senders = {x for origin in self.origins for x in origin.spikes}
        own = {x for x in senders if x.module == neurons.module and x.sources >= neurons.sources}
        return bool(own) and senders <= own.union(*(feeders.get(x, ()) for x in own))

    def are_spikes(self) -> bool:
        """Whether they are whole numbers or scaled spikes. It completes `values` and `nonzeros`."""
        self._count_kept()
        return self.values.is_whole or self.values.are_single_spikes(by_channel=True)


class SpikeTotal(NamedTuple):
    """The updates that have fired, and their spikes. These are 0 if a factor hides their number."""

    fired: int
    spikes: int


def count_spikes(parts: Sequence[ObservedSpikes], updates: int) -> SpikeTotal | None:
    """The non-zeros of the parts, if they are the spikes of so many updates. Without any zero, -1 means no spike."""
    if sum(x.elements for x in parts) != updates or not all(x.are_spikes() for x in parts):
        return None
    nonzeros = sum(x.nonzeros for x in parts)
    spikes = sum(x.spikes for x in parts) if all(x.values.is_whole for x in parts) else 0
    return SpikeTotal(nonzeros, spikes) if nonzeros < updates else None
