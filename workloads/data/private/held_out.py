"""Chooses the held-out examples of a folder that its owner has not divided.

A unit is a session or a single file, and is held out as a whole. The hash of its name holds out one unit in ten. With
units of unequal size, that can be most of a class, or nothing of it. `balance_sides` corrects both. Its result depends
on the other files, so it must be remembered: by a worker for its run, and by `data split` in the file `SIDES_FILE`.
"""

from __future__ import annotations

import hashlib
import json
from collections import Counter, defaultdict
from collections.abc import Collection, Container, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from neuro_engine.nesting import parse_json
from neurofed.errors import ConfigError

HELD_OUT: Final = 0.1
"""Fraction of the examples that is held out."""
_HELD_OUT_BELOW: Final = int(HELD_OUT * 2.0**64).to_bytes(8, "big")
SIDES_FILE: Final = ".neurofed-held-out.json"
_MAX_SHARE: Final = 1 / 3
"""Most of a class with sessions that is held out."""
_MIN_UNITS, _MIN_EXAMPLES = 5, 10
"""A class of this size can spare a unit."""
_MIN_UNITS_ON_REQUEST, _MAX_SHARE_ON_REQUEST = 3, 1 / 2
"""The limits for a run that would otherwise have no score."""
_MIN_CALIBRATION_EXAMPLES: Final = 10
_USEFUL_EXAMPLES, _USEFUL_UNITS = 20, 5
"""With fewer held-out examples or units, a score says little."""
_MAX_TOTAL_SHARE: Final = 1 / 5
"""Most of all examples that is held out to reach these numbers."""


class GroupName(str):
    """A unit that is a group (see `groups`). The type marks it, because plug-ins unpack an `Example` as four fields."""

    __slots__ = ()


class _PairPath(str):
    """The path of a pair's large image. `Example` is a released tuple, so it can get no further field."""

    __slots__ = ("partner",)
    partner: str


class Example(NamedTuple):
    """A file or a clip: its path in the folder, its class, whether it is held out, and its unit."""

    path: str
    label: str = ""
    held_out: bool = False
    unit: str = ""
    """Its group, or else the file without its ending. A unit is held out as a whole."""

    @property
    def partner(self) -> str:
        """If the file is the large image of a pair, the path of the small one. Otherwise empty."""
        return self.path.partner if isinstance(self.path, _PairPath) else ""

    @property
    def group(self) -> str:
        """Equal for examples that depend on each other. A group spans classes, but files of the same name do not."""
        return self.unit if isinstance(self.unit, GroupName) else f"{self.label}/{self.unit}"


def add_partner(example: Example, partner: str) -> Example:
    """The example as the large image of a pair, whose small one has this path."""
    path = _PairPath(example.path)
    path.partner = partner
    return example._replace(path=path)


def is_held_out(unit: str) -> bool:
    """Whether the name of a session, or of a file without its ending, proposes to hold it out."""
    return _hash_name(unit) < _HELD_OUT_BELOW


def _hash_name(unit: str) -> bytes:
    return hashlib.sha256(unit.encode()).digest()


class _Tally:
    """The sizes of the units in each class, and how much of it is held out. Classes may share the name of a unit."""

    def __init__(self, examples: Iterable[Example]) -> None:
        self.units: dict[str, Counter[str]] = defaultdict(Counter)
        self.held_units: set[str] = set()
        self.sizes, self.held = Counter[str](), Counter[str]()
        for example in examples:
            if example.held_out:
                self.held_units.add(example.unit)
            if example.label:
                self.units[example.label][example.unit] += 1
                self.sizes[example.label] += 1
                self.held[example.label] += example.held_out

    def loses_too_much(self, label: str) -> bool:
        has_sessions = len(self.units[label]) < self.sizes[label]
        return has_sessions and self.held[label] > _MAX_SHARE * self.sizes[label]

    def lacks_held_out(self, label: str) -> bool:
        return not self.held[label] and len(self.units[label]) >= _MIN_UNITS and self.sizes[label] >= _MIN_EXAMPLES

    def can_spare(self, unit: str, max_share: float = _MAX_SHARE) -> bool:
        shares = ((self.held[c] + units[unit]) / self.sizes[c] for c, units in self.units.items() if unit in units)
        return max(shares) <= max_share

    def change_side(self, unit: str) -> None:
        self.held_units ^= {unit}
        for label, units in self.units.items():
            self.held[label] += units[unit] if unit in self.held_units else -units[unit]


def balance_sides(examples: Sequence[Example], fixed: Container[str] = (), *, may_add: bool = True) -> list[Example]:
    """Keep two thirds of each class with sessions in training, and hold out something of each class that can spare it.

    Args:
        examples: with the sides that they keep unless their class needs a change.
        fixed: the units that keep their sides in any case.
        may_add: False if units may only leave the held-out set, because a model may have been trained on the others.
    """
    tally = _Tally(examples)
    classes = sorted(tally.units.items())
    for label, units in classes:
        if tally.loses_too_much(label):
            held = [unit for unit in units if unit in tally.held_units and unit not in fixed]
            for _, _, unit in sorted((-units[unit], _hash_name(unit), unit) for unit in held):
                if tally.loses_too_much(label):
                    tally.change_side(unit)
    for label, units in classes:
        if may_add and tally.lacks_held_out(label):
            wanted = HELD_OUT * tally.sizes[label]
            ranked = sorted((abs(units[unit] - wanted), _hash_name(unit), unit) for unit in units if unit not in fixed)
            if spare := next((unit for _, _, unit in ranked if tally.can_spare(unit)), ""):
                tally.change_side(spare)
    return set_sides(examples, tally.held_units)


def enlarge_held_out(
    examples: Sequence[Example], fixed: Container[str], workers: int, *, gives_score: bool
) -> list[Example]:
    """Hold out more units if all workers together have too few. The class with the smallest held-out share goes first.

    Nothing changes unless enough examples for a calibration can be reached.

    Args:
        examples: those of all workers, after `balance_sides`.
        fixed: the units that keep their sides in any case.
        workers: so many units stay in training.
        gives_score: False if a test split gives the score, so that the examples only calibrate the model.
    """
    min_examples, min_units = (_USEFUL_EXAMPLES, _USEFUL_UNITS) if gives_score else (_MIN_CALIBRATION_EXAMPLES, 1)
    tally = _Tally(examples)
    sizes = Counter(example.unit for example in examples)
    while tally.held.total() < min_examples or len(tally.held_units) < min_units:
        room = _MAX_TOTAL_SHARE * len(examples) - tally.held.total()
        ranked = sorted(
            (tally.held[label] / tally.sizes[label], _hash_name(unit), unit)
            for label, units in tally.units.items()
            for unit in units
            if unit not in tally.held_units and unit not in fixed and sizes[unit] <= room
        )
        spare = next((unit for _, _, unit in ranked if tally.can_spare(unit)), "")
        if not spare or len(sizes) - len(tally.held_units) <= workers:
            break
        tally.change_side(spare)
    return set_sides(examples, tally.held_units) if tally.held.total() >= _MIN_CALIBRATION_EXAMPLES else list(examples)


def spare_units(examples: Sequence[Example], fixed: Container[str] = ()) -> list[Example]:
    """If nothing is held out, hold out the smallest unit of each class with three or more. Each class keeps half.

    The `fixed` units stay in training. Examples without labels count as one class.
    """
    if any(example.held_out for example in examples):
        return list(examples)
    tally = _Tally(example._replace(label=example.label or "/") for example in examples)
    for label, units in sorted(tally.units.items()):
        if tally.held[label] or len(units) < _MIN_UNITS_ON_REQUEST:
            continue
        ranked = sorted((units[unit], _hash_name(unit), unit) for unit in units if unit not in fixed)
        if spare := next((unit for _, _, unit in ranked if tally.can_spare(unit, _MAX_SHARE_ON_REQUEST)), ""):
            tally.change_side(spare)
    return set_sides(examples, tally.held_units)


def spare_examples(examples: Sequence[Example], ranks: Mapping[str, int]) -> list[Example]:
    """Hold out single examples, also of groups that train, until a tenth is. Each class keeps two thirds.

    `ranks` has the paths that may be taken. The lowest rank comes first.
    """
    sizes = Counter(example.label for example in examples)
    held = Counter(example.label for example in examples if example.held_out)
    taken = set()
    candidates = [example for example in examples if example.path in ranks and not example.held_out]
    for example in sorted(candidates, key=lambda example: ranks[example.path]):
        if held.total() >= max(1, round(HELD_OUT * len(examples))):
            break
        if held[example.label] + 1 <= _MAX_SHARE * sizes[example.label]:
            held[example.label] += 1
            taken.add(example.path)
    return [example._replace(held_out=True) if example.path in taken else example for example in examples]


def shares_groups(examples: Collection[Example]) -> bool:
    """Whether a group has both held-out and training examples."""
    grouped = [example for example in examples if isinstance(example.unit, GroupName)]
    return not {e.unit for e in grouped if e.held_out}.isdisjoint(e.unit for e in grouped if not e.held_out)


def set_sides(examples: Iterable[Example], held_units: Container[str]) -> list[Example]:
    """The examples, of which exactly these units are held out."""
    return [e._replace(held_out=not e.held_out) if e.held_out != (e.unit in held_units) else e for e in examples]


def describe_imbalance(examples: Iterable[Example]) -> list[str]:
    """For each class of which too much or nothing is held out, its name and that number."""
    tally = _Tally(examples)
    return [
        f"{label} ({tally.held[label]} of {tally.sizes[label]} held out)"
        for label in sorted(tally.units)
        if tally.loses_too_much(label) or tally.lacks_held_out(label)
    ]


def format_sides(examples: Collection[Example]) -> bytes:
    """The content of `SIDES_FILE`."""
    held_out, training = (sorted({e.unit for e in examples if e.held_out == side}) for side in (True, False))
    return json.dumps({"held_out": held_out, "training": training}).encode()


def read_sides(path: Path) -> Mapping[str, bool]:
    """Whether each unit in a `SIDES_FILE` is held out.

    Raises:
        ConfigError: if the file is damaged. Without it, examples would change sides.
        OSError: if it cannot be read.
    """
    try:
        sides = parse_json(path.read_bytes())
        return dict.fromkeys(sides["held_out"], True) | dict.fromkeys(sides["training"], False)
    except (ValueError, TypeError, KeyError):
        raise ConfigError(
            f"{path} is damaged: copy it again, or repeat `neurofed data split`, which wrote it"
        ) from None
