"""Sweeps over chips: the cost of one training step on many variants of a chip, and the best of them.

A point is a chip with some values changed. Its time is `Cost.cycles`: the plan is that of `profile`, but its schedule
is not simulated. So the network on chip costs no energy, which is under 1 % in a profile. Chip area is not modelled:
more lanes only cost energy, so the sweep does not show what a chip would cost to produce.
"""

from __future__ import annotations

import math
import random
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, fields
from enum import StrEnum

from neuro_engine.chip import Chip, ChipError, key_types
from neuro_engine.chip.file import suggest_names
from neuro_engine.cost import Efficiencies, cost
from neuro_engine.trace import Trace

MAX_POINTS = 100_000
"""Upper limit of a sweep, about ten minutes for a network like VGG-16. More points are probably a mistake."""

Setting = int | float | str


@dataclass(frozen=True, slots=True)
class SweepAxis:
    """A chip's key and the values to try for it."""

    key: str
    values: tuple[Setting, ...]


@dataclass(frozen=True, slots=True)
class SweepPoint:
    """One chip of a sweep, modelled.

    Attributes:
        values: the changed values, by key.
        seconds: time per sample.
        energy_j: energy per sample, DRAM included.
        dram_bytes: bytes moved to and from DRAM per sample.
        efficiencies: the four efficiencies.
    """

    values: Mapping[str, Setting]
    seconds: float
    energy_j: float
    dram_bytes: float
    efficiencies: Efficiencies

    def row(self) -> dict[str, Setting]:
        """One row of a table: the changed values, then the results with their units."""
        figures = {f"{e.name}_tflops_per_w": getattr(self.efficiencies, e.name) for e in fields(self.efficiencies)}
        per_sample = {"seconds": self.seconds, "energy_j": self.energy_j, "dram_bytes": self.dram_bytes}
        return {**self.values, **{f"{name}_per_sample": value for name, value in per_sample.items()}, **figures}


def parse_setting(chip: Chip, text: str) -> tuple[str, Setting]:
    """Read `KEY=VALUE` as a value of a chip. `Chip.override` checks later whether the value is in its limits.

    Raises:
        ChipError: if there is no such key, or the value has the wrong type.
    """
    key, value = _split_key(chip, text)
    return key, _parse_value(key, value)


def parse_axis(chip: Chip, text: str) -> SweepAxis:
    """Read `KEY=V1,V2,...` or `KEY=START:STOP:xFACTOR` as the values of an axis.

    A range starts at START and is multiplied by the factor until it passes STOP. Whole numbers are rounded.

    Raises:
        ChipError: as in `parse_setting`, or if the range is wrong.
    """
    key, values = _split_key(chip, text)
    read: Sequence[Setting] = _parse_range(key, values) if ":" in values else _parse_list(key, values)
    return SweepAxis(key, tuple(dict.fromkeys(read)))


def grid(axes: Sequence[SweepAxis], points: int | None = None, seed: int = 0) -> Iterator[dict[str, Setting]]:
    """All combinations of the axes' values, the last axis changing fastest.

    Args:
        axes: the axes. If a key comes twice, the last one is used.
        points: number of combinations to draw at random, without replacement; None for all.
        seed: seed of the random choice.

    Raises:
        ValueError: if there are more than `MAX_POINTS` combinations, or `points` is below 1.
    """
    axes = tuple({axis.key: axis for axis in axes}.values())
    total = math.prod(len(axis.values) for axis in axes)
    if points is not None and points < 1:
        raise ValueError(f"expected at least one point, got {points}")
    count = total if points is None else min(points, total)
    if count > MAX_POINTS:
        raise ValueError(
            f"the sweep has {count} points, but at most {MAX_POINTS} are allowed; draw some of them at random, or vary "
            "fewer values"
        )
    chosen = range(total) if count == total else _sample_indices(total, count, seed)
    return (_combination(axes, index) for index in chosen)


def _sample_indices(total: int, count: int, seed: int) -> list[int]:
    return sorted(random.Random(seed).sample(range(total), count))  # noqa: S311  # nothing secret


def sweep(
    trace: Trace, chip: Chip, combinations: Iterator[dict[str, Setting]], needed: Mapping[str, float] | None = None
) -> tuple[SweepPoint, ...]:
    """Compute the cost of a trace for every combination of values.

    Args:
        trace: one training step, or several.
        chip: the chip whose values are replaced.
        combinations: values by key, for example from `grid`.
        needed: as in `cost`.

    Raises:
        ChipError: if the chip does not allow a value.
    """
    return tuple(_evaluate_point(trace, chip, values, needed) for values in combinations)


def pareto_front(points: Sequence[SweepPoint]) -> tuple[SweepPoint, ...]:
    """The Pareto front: points that no other point beats in both time and energy, fastest first.

    If several points are equal in both, all are returned.
    """
    front: list[SweepPoint] = []
    for point in sorted(points, key=lambda p: (p.seconds, p.energy_j)):
        best = front[-1] if front else None
        if best is None or point.energy_j < best.energy_j or _is_tie(point, best):
            front.append(point)
    return tuple(front)


def _is_tie(a: SweepPoint, b: SweepPoint) -> bool:
    return (a.seconds, a.energy_j) == (b.seconds, b.energy_j)


def _evaluate_point(
    trace: Trace, base: Chip, values: Mapping[str, Setting], needed: Mapping[str, float] | None
) -> SweepPoint:
    chip = base.override(values)
    step_cost = cost(trace, chip, needed=needed)
    per_sample = 1 / trace.samples
    return SweepPoint(
        values,
        step_cost.seconds(chip) * per_sample,
        step_cost.energy_j * per_sample,
        step_cost.dram_total_bytes * per_sample,
        step_cost.efficiencies(chip),
    )


def _combination(axes: Sequence[SweepAxis], index: int) -> dict[str, Setting]:
    places = []
    for axis in reversed(axes):
        index, place = divmod(index, len(axis.values))
        places.append(place)
    return {axis.key: axis.values[place] for axis, place in zip(axes, reversed(places), strict=True)}


def _split_key(chip: Chip, text: str) -> tuple[str, str]:
    key, separator, value = (part.strip() for part in text.partition("="))
    if not separator or not key or not value:
        raise ChipError(f"{text!r} is not a setting; write KEY=VALUE")
    if key not in key_types():
        raise ChipError(f"{chip.name}: unknown key {key}{suggest_names(key, tuple(key_types()))}")
    return key, value


def _parse_list(key: str, text: str) -> list[Setting]:
    return [_parse_value(key, part.strip()) for part in text.split(",")]


def _parse_range(key: str, text: str) -> list[Setting]:
    start, stop, step = [*text.split(":"), "", ""][:3]
    try:
        low, high, factor = float(start), float(stop), float(step.removeprefix("x"))
    except ValueError:
        low = high = factor = math.nan
    if issubclass(key_types()[key], StrEnum) or text.count(":") != 2 or not step.startswith("x"):
        raise ChipError(f"{key}: cannot read {text!r}; write values V1,V2,... or a range START:STOP:xFACTOR")
    if not (0 < low <= high < math.inf and 1 < factor < math.inf):
        raise ChipError(f"{key}: expected 0 < START <= STOP and a FACTOR above 1, got {text!r}")
    steps = math.floor(math.log(high / low) / math.log(factor) + 1e-9) + 1
    if steps > MAX_POINTS:
        raise ChipError(f"{key}: expected a range of at most {MAX_POINTS} values, got {steps}")
    whole = key_types()[key] is int
    return [round(value) if whole else value for value in (low * factor**power for power in range(steps))]


def _parse_value(key: str, text: str) -> Setting:
    """Convert a text to the type of the key's value."""
    kind = key_types()[key]
    if issubclass(kind, StrEnum):
        return text
    try:
        return int(text) if kind is int else float(text)
    except ValueError:
        expected = "a whole number" if kind is int else "a number"
        raise ChipError(f"{key}: expected {expected}, got {text!r}") from None
