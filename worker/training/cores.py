"""Computes how busy each core of the emulated chip was."""

from __future__ import annotations

from neuro_engine.chip import Chip
from neuro_engine.cost import Cost


def core_busy(cost: Cost, chip: Chip) -> list[float]:
    """For each core, the fraction of the cycles in which its busiest engine or the update worked; modelled."""
    busy = [min(1.0, cycles / cost.cycles) if cost.cycles else 0.0 for cycles in cost.core_cycles]
    return busy + [0.0] * (chip.cores.count - len(busy))
