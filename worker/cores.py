"""Computes how busy each core of the emulated chip was."""

from __future__ import annotations

from neuro_engine.chip import Chip
from neuro_engine.chip.schema import Engines
from neuro_engine.cost import Cost
from neuro_engine.mapping import map_layers
from neuro_engine.trace import Engine


def core_busy(cost: Cost, chip: Chip) -> list[float]:
    """Fraction of the cycles in which each core worked, from 0 to 1; modelled.

    The layers are mapped to the cores as in `neuro_engine.cost.cycles`. FP, BP and WG of a core work at the same time
    unless they share an array. The update of the weights is spread over all cores.

    Args:
        cost: the cost of the training on the chip.
        chip: the chip.

    Returns:
        One fraction for each core.
    """
    loads: dict[str, float] = {}
    update = 0
    for (layer, engine), part in cost.layers.items():
        if engine is Engine.UPDATE:
            update += part.cycles
        elif part.cycles:
            before = loads.get(layer, 0.0)
            loads[layer] = before + part.cycles if chip.cores.engines is Engines.SHARED else max(before, part.cycles)
    cores = chip.cores.count
    stages = map_layers(loads, cores).stages
    busy = [stage.time for stage in stages for _ in range(stage.cores * stage.replicas)]
    busy += [0.0] * (cores - len(busy))
    return [min(1.0, (cycles + update / cores) / cost.cycles) if cost.cycles else 0.0 for cycles in busy]
