"""The training step that a run has stored, and its pictures for the page and the report."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from neurofed import metrics
from neurofed.events.upgrades import find_version
from neurofed.options.cost_rule import CostRule, apply_cost_rule
from neurofed.system.commands import adapt_commands
from neurofed.units import format_quantity
from neurofed.v1.monitor_pb2 import RoundView, Snapshot

if TYPE_CHECKING:
    from neuro_engine.chip import Chip
    from neuro_engine.pictures.drawing import Drawing
    from neuro_engine.studies.measured_step import MeasuredStep

_WIDTHS: Final = {"small-screen": 330, "medium-screen": 570, "large-screen": 1170}
"""A picture is drawn for several widths in pixels, and the style sheet shows the one that fits."""
_MOST_COLUMNS: Final = 6
"""A longer mesh gets a whole row of the page."""


class Picture(NamedTuple):
    """A picture of the chip: its title, and its drawing by the name of the width.

    `is_wide` asks for a whole row, and the page folds a picture that `is_detail`.
    """

    title: str
    drawings: dict[str, Drawing]
    is_wide: bool = False
    is_detail: bool = False


class DrawnStep(NamedTuple):
    """The pictures of a step, and what they show. `bottleneck` is their result in a sentence, or empty."""

    about: str
    pictures: list[Picture]
    bottleneck: str = ""


def summarize_step(snapshot: Snapshot) -> dict[str, Any] | None:
    """`step` of a report: the newest round that has described its step, or else the newest with the cores' load."""
    described = (view for view in reversed(snapshot.rounds) if f"{metrics.STEP}/batch" in view.train_metrics)
    view = next(described, None) or next(filter(_list_core_loads, reversed(snapshot.rounds)), None)
    if view is None:
        return None
    counts = metrics.parts(view.train_metrics, metrics.STEP)
    return {
        "round": view.round,
        "chip": find_chip_name(snapshot),
        "cost_rule": CostRule.from_version(find_version(snapshot, view.round)).value,
        "counts": {name: value for name, value in sorted(counts.items()) if math.isfinite(value)},
        "core_busy": _list_core_loads(view),
    }


def find_step_round(snapshot: Snapshot) -> int | None:
    """A number that changes when `summarize_step` may. It is quick, because the page asks with every frame."""
    described = (view.round for view in reversed(snapshot.rounds) if f"{metrics.STEP}/batch" in view.train_metrics)
    return next(described, None) or next((view.round for view in reversed(snapshot.rounds) if view.updates), None)


def read_step(step: Mapping[str, Any], run_id: str) -> MeasuredStep:
    """The step of `summarize_step` for the cost model. Raises `ValueError` if its counts are missing or wrong."""
    from neuro_engine.studies.measured_step import MeasuredStep

    return MeasuredStep.read(step["counts"], run_id, f"measured: round {step['round']} of the run {run_id}")


def _load_chip(step: Mapping[str, Any]) -> Chip:
    from neuro_engine.chip import Chip

    return apply_cost_rule(Chip.load(step["chip"]), step.get("cost_rule", CostRule.V0_7))


def draw_step(step: Mapping[str, Any] | None) -> DrawnStep:
    """The pictures of `summarize_step`. Wrong counts never cost a run its report."""
    if not step:
        return DrawnStep("", [])
    from neuro_engine.pictures.mesh import draw_loads

    reason = "The run has not stored the shape of its network."
    if step["counts"] and not step["chip"]:
        reason = adapt_commands(
            "The workers' chip is a file of their own; use `neurofed profile RUN --chip FILE --out FOLDER`."
        )
    elif step["counts"]:
        try:
            return _draw_schedule(step)
        except (ValueError, ArithmeticError) as error:  # also a chip's file that is gone
            reason = f"The step cannot be drawn: {error}."
    loads = [_draw("The cores", partial(draw_loads, step["core_busy"]))] if step["core_busy"] else []
    about = f"The load of a worker's cores in round {step['round']}. {reason}" if loads else reason
    return DrawnStep(about, loads)


def _draw_schedule(step: Mapping[str, Any]) -> DrawnStep:
    from neuro_engine.pictures.energy import draw_energy, split_energy
    from neuro_engine.pictures.mesh import draw_mesh
    from neuro_engine.pictures.timeline import draw_timeline
    from neuro_engine.studies.bottleneck import describe_bottleneck

    chip = _load_chip(step)
    profile, is_long = read_step(step, "run").profile(chip), chip.noc.columns > _MOST_COLUMNS
    timeline = partial(draw_timeline, profile.schedule, frequency_hz=chip.clock.frequency_hz)
    examples = format_quantity(profile.batch, "example")
    about = (
        f"A training step of {examples} on {chip.name}, with the densities of round {step['round']}. "
        "In a core, each grey column is one layer, as high as the core's share of that layer's work. "
        "In the timeline, a full colour is work, and the thin line below it says what the engine waits for."
    )
    pictures = [
        _draw("The cores and the DRAM", partial(draw_mesh, profile), is_wide=is_long),
        _draw("Energy by layer", partial(draw_energy, split_energy(profile)), is_wide=is_long),
        _draw("The engines in time", timeline, is_wide=True)._replace(is_detail=True),
    ]
    return DrawnStep(about, pictures, describe_bottleneck(profile))


def _draw(title: str, draw: Callable[[int], Drawing], *, is_wide: bool = False) -> Picture:
    drawings = {name: draw(width) for name, width in _WIDTHS.items() if is_wide or name != "large-screen"}
    return Picture(title, drawings, is_wide)


def _list_core_loads(view: RoundView) -> list[float]:
    """The load of each core of the first worker that has reported it."""
    for worker in sorted(view.workers, key=lambda worker: worker.name):
        loads = metrics.parts(worker.metrics, metrics.CORE_BUSY)
        if loads and all(map(math.isfinite, loads.values())):
            return [loads[core] for core in sorted(loads, key=lambda core: (len(core), core))]
    return []


def find_chip_name(snapshot: Snapshot) -> str:
    """The run's chip, or that of the first worker with a shipped one. Any other name from a worker could be a path."""
    from neuro_engine.chip import available

    names = (worker.chip for worker in sorted(snapshot.workers, key=lambda worker: worker.name))
    return snapshot.spec.chip or next((name for name in names if name in available()), "")
