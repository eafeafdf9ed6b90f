"""Remembers which of a worker's examples a model was trained on, so that they never enter its held-out set.

The history is part of the state of each round. A run that starts from another run's model continues that run's history.
It knows examples by their content too, so a file keeps its side if it is renamed, moved or relabelled.
"""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Collection, Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from types import MappingProxyType
from typing import Final

import numpy as np
import numpy.typing as npt
import xxhash

from neurofed.errors import DataError
from neurofed.storage import state_file
from worker.state import State
from workloads.data.private.class_names import normalize_name
from workloads.data.private.held_out import Example, GroupName, balance_sides, is_held_out, set_sides, spare_examples
from workloads.data.private.listing import Listing

Digests = npt.NDArray[np.uint64]
STATE_PREFIX: Final = "data-"
"""With the name of the data, the name of their state."""
Contents = Mapping[str, int]
"""A digest of each example's content, by its path."""
_NO_CONTENTS: Final[Contents] = MappingProxyType({})
_CONTENT_ARRAYS: Final = ("trained-contents", "held-out-contents")


@dataclass(frozen=True, slots=True)
class SplitHistory:
    """The sides that the units (sessions and single files) have had for a model, as digests of their names.

    Attributes:
        trained: the units that it may have been trained on, and the paths of their examples. A path still tells if the
            owner states other groups later.
        held_out: the units that were always held out.
        complete: False if it was also trained without a record. Then only what the names hold out is safe.
        earlier_rules: True if it has units of version 0.4 or earlier, see `Listing.apply_earlier_rules`.
        trained_contents: the contents that it may have been trained on. Versions up to 0.5 did not record them.
        held_out_contents: those that were held out. One is in both if the folder has copies on both sides.
        earlier_times: True if version 0.5 or an earlier one has begun the run, see `Listing.apply_earlier_times`.
    """

    trained: Digests = field(default_factory=lambda: _hash_units(()))
    held_out: Digests = field(default_factory=lambda: _hash_units(()))
    complete: bool = True
    earlier_rules: bool = False
    trained_contents: Digests = field(default_factory=lambda: _hash_units(()))
    held_out_contents: Digests = field(default_factory=lambda: _hash_units(()))
    earlier_times: bool = False

    @classmethod
    def from_state(cls, state: State) -> SplitHistory | None:
        """None for the state of a run that began with a version in which the names alone decided."""
        if "trained" not in state.arrays:
            return None
        earlier_rules = state.facts.get("earlier-rules", True)
        earlier_times = state.facts.get("earlier-times", True)
        contents = [state.arrays.get(name, _hash_units(())) for name in _CONTENT_ARRAYS]
        units = state.arrays["trained"], state.arrays["held-out"]
        return cls(*units, state.facts["complete"], earlier_rules, contents[0], contents[1], earlier_times)

    def add_to(self, state: State) -> State:
        """The state with this history."""
        arrays = {**state.arrays, "trained": self.trained, "held-out": self.held_out}
        arrays.update(zip(_CONTENT_ARRAYS, (self.trained_contents, self.held_out_contents), strict=True))
        facts = {"complete": self.complete, "earlier-rules": self.earlier_rules, "earlier-times": self.earlier_times}
        return State(state.round_number, arrays, facts)

    def choose_sides(
        self, listing: Listing, contents: Contents = _NO_CONTENTS, *, may_add: bool = True, holds_out: bool = False
    ) -> list[Example]:
        """The examples of a folder, with the best held-out set that this history allows.

        Args:
            listing: the folder.
            contents: those of its examples.
            may_add: False if the model may have been trained without a record.
            holds_out: whether single examples are held out if no unit is, so that the run can choose its model.
        """
        if listing.divided:
            return listing.examples
        may_add = may_add and self.complete
        seen = _select_paths(contents, self.trained_contents)
        held = _select_paths(contents, self.held_out_contents)
        unseen = held - seen
        names = _select_units([_name_path(example) for example in listing.examples], self.trained)
        seen = (seen - held) | ({e.path for e in listing.examples if _name_path(e) in names} - unseen)

        units = list({example.unit for example in listing.examples})
        trained = _select_units(units, self.trained) | {e.unit for e in listing.examples if e.path in seen}
        proposed = {e.unit for e in listing.examples if e.held_out and (self.complete or is_held_out(e.unit))}
        proposed |= {example.unit for example in listing.examples if example.path in unseen}
        examples = set_sides(listing.examples, (proposed | _select_units(units, self.held_out)) - trained)
        # A file outside of any group may have got the name of one that was trained on
        examples = _hold_out(examples, {e.path for e in examples if not isinstance(e.unit, GroupName)} & unseen)
        loose = {e.unit for e in examples if e.held_out and e.unit in trained}
        balanced = balance_sides(
            [e for e in examples if e.unit not in loose], {*trained, *listing.settled}, may_add=may_add
        )
        examples = sorted([*balanced, *(example for example in examples if example.unit in loose)])
        if not holds_out or any(example.held_out for example in examples):
            return examples
        ranks = {path: digest for path, digest in contents.items() if may_add and path not in seen}
        return spare_examples(_hold_out(examples, unseen), ranks)

    def restore_sides(self, examples: Sequence[Example]) -> list[Example]:
        """The examples with the sides that they had when they were last recorded."""
        return set_sides(examples, _select_units(list({example.unit for example in examples}), self.held_out))

    def record(self, examples: Collection[Example], contents: Contents = _NO_CONTENTS) -> SplitHistory:
        """The history after a round with these examples."""
        held_out = _hash_units(example.unit for example in examples if example.held_out)
        trained = _hash_units(name for e in examples if not e.held_out for name in (e.unit, _name_path(e)))
        known = [example for example in examples if example.path in contents]
        trained_now = np.array([contents[e.path] for e in known if not e.held_out], np.uint64)
        held_now = np.array([contents[e.path] for e in known if e.held_out], np.uint64)
        held_before = np.setdiff1d(self.held_out_contents, trained_now) if known else _hash_units(())
        return replace(
            self.merge(SplitHistory(trained, held_out)),
            trained_contents=np.union1d(self.trained_contents, trained_now),
            held_out_contents=np.union1d(held_before, held_now),
        )

    def translate(self, listing: Listing) -> SplitHistory:
        """The history for a new run, in which a model of an earlier version meets today's groups."""
        if self.complete and not self.earlier_rules:
            return replace(self, earlier_times=False)
        units = {example.path: example.unit for example in listing.examples}
        regrouped = [e for e in listing.apply_earlier_rules().examples if units.get(e.path, e.unit) != e.unit]
        trained = _select_units([example.unit for example in regrouped], self.trained)
        seen = (e for e in regrouped if e.unit in trained or not (self.complete or is_held_out(e.unit)))
        merged = self.merge(SplitHistory(_hash_units(map(_name_path, seen))))
        return replace(merged, earlier_rules=False, earlier_times=False)

    def merge(self, other: SplitHistory) -> SplitHistory:
        """The history of a model that has both."""
        trained = np.union1d(self.trained, other.trained)
        held_out = np.setdiff1d(np.union1d(self.held_out, other.held_out), trained)
        trained_contents = np.union1d(self.trained_contents, other.trained_contents)
        held_out_contents = np.union1d(self._list_copies(), other._list_copies())
        if all(len(one.trained_contents) or not len(one.trained) for one in (self, other)):  # else some are not known
            held = np.union1d(self.held_out_contents, other.held_out_contents)
            held_out_contents = np.union1d(held_out_contents, np.setdiff1d(held, trained_contents))
        complete = self.complete and other.complete
        earlier_rules = self.earlier_rules or other.earlier_rules
        contents = trained_contents, held_out_contents
        earlier_times = self.earlier_times or other.earlier_times
        return SplitHistory(trained, held_out, complete, earlier_rules, *contents, earlier_times)

    def _list_copies(self) -> Digests:
        return np.intersect1d(self.trained_contents, self.held_out_contents)

    def keep_trained(self) -> SplitHistory:
        """The history of a model that may come from this one, or from a run without a record."""
        contents = self.trained_contents, self._list_copies()
        return SplitHistory(self.trained, _hash_units(()), False, False, *contents)


def _hold_out(examples: Iterable[Example], paths: Container[str]) -> list[Example]:
    return [example._replace(held_out=True) if example.path in paths else example for example in examples]


def _select_paths(contents: Contents, digests: Digests) -> set[str]:
    is_member = np.isin(np.fromiter(contents.values(), np.uint64), digests)
    return {path for path, found in zip(contents, is_member, strict=True) if found}


def _name_path(example: Example) -> str:
    return f"\0{normalize_name(example.path)}"  # no unit has this character


def _hash_units(units: Iterable[str]) -> Digests:
    return np.fromiter((xxhash.xxh3_64_intdigest(unit.encode()) for unit in units), np.uint64)


def _select_units(units: Sequence[str], digests: Digests) -> set[str]:
    return {unit for unit, found in zip(units, np.isin(_hash_units(units), digests), strict=True) if found}


def find_history(runs: Mapping[str, Sequence[Path]], initial: str) -> SplitHistory:
    """The history of the model that a run starts from.

    Args:
        runs: for each run, the folders in which workers keep their states of it.
        initial: the name of a run or of a model file. A model without a history may come from any of the runs.
    """
    histories = _read_histories(runs.get(initial, ()))
    if histories and all(histories):
        return functools.reduce(SplitHistory.merge, filter(None, histories))
    known = filter(None, _read_histories(folder for folders in runs.values() for folder in folders))
    return functools.reduce(SplitHistory.merge, known, SplitHistory()).keep_trained()


def has_earlier_rules(states: Path) -> bool:
    """Whether a folder has the states of a run that version 0.4 or an earlier one has begun."""
    if not any(states.glob("round-*")):
        return False
    history = read_history(states)
    return history is None or history.earlier_rules


def has_earlier_times(states: Path) -> bool:
    """Whether a folder has the states of a run that version 0.5 or an earlier one has begun."""
    if not any(states.glob("round-*")):
        return False
    history = read_history(states)
    return history is None or history.earlier_times


def _read_histories(runs: Iterable[Path]) -> list[SplitHistory | None]:
    return [read_history(folder) for run in runs for folder in run.glob(f"{STATE_PREFIX}*")]


def read_history(folder: Path) -> SplitHistory | None:
    """The newest history among the states in a folder. Unlike `StateStore.load`, it is safe beside a running worker."""
    for skipped, path in enumerate(sorted(folder.glob("round-*"), reverse=True)):
        with contextlib.suppress(DataError):
            history = SplitHistory.from_state(State(0, *state_file.read(path)))
            return replace(history, complete=False) if history and skipped else history
    return SplitHistory(complete=False)
