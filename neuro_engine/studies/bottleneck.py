"""One sentence on a training step: what limits its speed, and where most of its energy goes."""

from __future__ import annotations

from collections import defaultdict
from typing import Final

from neuro_engine.cost import Component
from neuro_engine.studies.profile import Profile
from neuro_engine.trace import Engine

_BUSY: Final = 0.5
"""A part of the chip that works less than this share of the time does not set the speed."""
_ENGINES: Final = {
    Engine.FP: "forward propagation",
    Engine.BP: "back-propagation",
    Engine.WG: "the weight gradients",
    Engine.UPDATE: "the update of the weights",
}


def describe_bottleneck(step: Profile) -> str:
    """The sentence, from the step's schedule and cost; empty for a step without work."""
    if not step.schedule.cycles or not step.cost.energy_j:
        return ""
    return f"{_describe_speed(step)}; {_describe_energy(step)}."


def _describe_speed(step: Profile) -> str:
    schedule = step.schedule
    dram = schedule.dram_busy / schedule.cycles
    core = max(max(engines.values()) for engines in schedule.utilisation.values())
    link = max(schedule.link_busy.values(), default=0.0) / schedule.cycles
    busiest = max(dram, core, link)
    if busiest < _BUSY:
        loads = f"no core is busy more than {_percent(core)} of the time, and the DRAM {_percent(dram)}"
        return f"Waiting limits the speed: {loads}"
    if busiest == core:
        loads = f"the busiest works {_percent(core)} of the time, and the DRAM {_percent(dram)}"
        return f"The cores limit the speed: {loads}"
    part, subject = ("DRAM", "it") if busiest == dram else ("mesh", "its busiest link")
    loads = f"{subject} is busy {_percent(busiest)} of the time, and no core more than {_percent(core)}"
    return f"The {part} limits the speed: {loads}"


def _describe_energy(step: Profile) -> str:
    parts_pj: defaultdict[str, float] = defaultdict(float)
    for (_, engine), layer_cost in step.cost.layers.items():
        for component, picojoules in layer_cost.energy_pj.items():
            parts_pj["the DRAM" if component is Component.DRAM else _ENGINES[engine]] += picojoules
    largest = max(parts_pj, key=parts_pj.__getitem__)
    return f"the largest part of the energy, {_percent(parts_pj[largest] / sum(parts_pj.values()))}, goes to {largest}"


def _percent(fraction: float) -> str:
    return f"{100 * fraction:.0f} %"
