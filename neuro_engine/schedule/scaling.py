"""Simulates how much faster a batch runs on more cores."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

from neuro_engine.cost.noc import NocParameters
from neuro_engine.mapping import CoreMapping, LayerWork, MappingSetup, search_mapping
from neuro_engine.schedule.simulate import schedule


@dataclass(frozen=True, slots=True)
class ScalingResult:
    """A batch on a given number of cores.

    Attributes:
        cores: cores of the chip.
        cycles: cycles of the simulated schedule.
        speedup: cycles on one core, divided by `cycles`.
        bubble: fraction of the cycles in which the busiest engine does not work: fill, waiting, reduction and update.
        balance: mean work of the cores' busiest engines, as a fraction of the busiest core's.
        mapping: the cores of each layer.
    """

    cores: int
    cycles: float
    speedup: float
    bubble: float
    balance: float
    mapping: CoreMapping


def simulate_scaling(
    work: tuple[LayerWork, ...],
    setup: MappingSetup,
    noc: NocParameters | None = None,
    cores: Sequence[int] = (1, 2, 5, 10, 20),
) -> tuple[ScalingResult, ...]:
    """Simulate one batch on several numbers of cores, each with the mapping that `search_mapping` finds.

    Args:
        work: the layers.
        setup: how the batch runs. Its number of cores is not used, and its links only if there is no mesh.
        noc: the mesh, with as many nodes as the largest number of cores; None if transfers between cores take no time.
        cores: numbers of cores.
    """
    links = noc.bytes_per_cycle if noc else setup.link_bytes_per_cycle
    rows: dict[int, ScalingResult] = {}
    for count in (1, *cores):
        if count in rows:
            continue
        chip = replace(setup, cores=count, link_bytes_per_cycle=links)
        mapping = search_mapping(work, chip)
        run = schedule(work, mapping, chip, noc)
        base_cycles = rows[1].cycles if rows else run.cycles
        speedup = base_cycles / run.cycles if run.cycles else 1.0
        rows[count] = ScalingResult(count, run.cycles, speedup, run.bubble, run.balance, mapping)
    return tuple(rows[count] for count in cores)
