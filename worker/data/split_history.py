"""Remembers which of a worker's examples a model was trained on, so that they never enter its held-out set.

The history is part of the state of each round. A run that starts from another run's model continues that run's history.
It knows examples by their content too, so a file keeps its side if it is renamed, moved or relabelled.
"""

from __future__ import annotations

import contextlib
import functools
import zlib
from collections.abc import Collection, Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from types import MappingProxyType
from typing import Any, Final

import numpy as np
import numpy.typing as npt
import xxhash

from neurofed.errors import DataError
from neurofed.options.reading_rules import NEWEST_RULES, ReadingRules
from neurofed.storage import state_file
from worker.state import State
from workloads.data.private.class_names import normalize_name
from workloads.data.private.held_out import (
    Example,
    GroupName,
    balance_sides,
    is_held_out,
    set_sides,
    spare_examples,
    spare_units,
)
from workloads.data.private.listing import Listing

Digests = npt.NDArray[np.uint64]
STATE_PREFIX: Final = "data-"
"""With the name of the data, the name of their state."""
FILE_LIST, HELD_OUT_LIST = "list", "held-out-list"
"""The arrays of a state with the paths of its round."""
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
        rules: those by which its units were read.
        trained_contents: the contents that it may have been trained on. Versions up to 0.5 did not record them.
        held_out_contents: those that were held out. One is in both if the folder has copies on both sides.
    """

    trained: Digests = field(default_factory=lambda: _hash_units(()))
    held_out: Digests = field(default_factory=lambda: _hash_units(()))
    complete: bool = True
    rules: ReadingRules = NEWEST_RULES
    trained_contents: Digests = field(default_factory=lambda: _hash_units(()))
    held_out_contents: Digests = field(default_factory=lambda: _hash_units(()))

    @classmethod
    def from_state(cls, state: State) -> SplitHistory | None:
        """None for the state of a run that began with a version in which the names alone decided."""
        if "trained" not in state.arrays:
            return None
        contents = [state.arrays.get(name, _hash_units(())) for name in _CONTENT_ARRAYS]
        units = state.arrays["trained"], state.arrays["held-out"]
        return cls(*units, state.facts["complete"], list_possible_rules(state)[0], contents[0], contents[1])

    def add_to(self, state: State) -> State:
        """The state with this history."""
        arrays = {**state.arrays, "trained": self.trained, "held-out": self.held_out}
        arrays.update(zip(_CONTENT_ARRAYS, (self.trained_contents, self.held_out_contents), strict=True))
        facts = {"complete": self.complete, "rules": int(self.rules)}
        # A board that goes back to version 0.7 or earlier needs these
        facts |= {"earlier-rules": self.rules < ReadingRules.V0_5, "earlier-times": self.rules < ReadingRules.V0_6}
        return State(state.round_number, arrays, facts)

    def choose_sides(
        self,
        listing: Listing,
        contents: Contents = _NO_CONTENTS,
        *,
        may_add: bool = True,
        holds_out: bool = False,
        needs_score: bool = False,
    ) -> list[Example]:
        """The examples of a folder, with the best held-out set that this history allows.

        Args:
            listing: the folder.
            contents: those of its examples.
            may_add: False if the model may have been trained without a record.
            holds_out: whether single examples are held out if no unit is, so that the run can choose its model.
            needs_score: whether a unit is held out even of few, because the run has no other score.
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
        if needs_score and may_add:
            examples = spare_units(examples, trained)
        if not holds_out or any(example.held_out for example in examples):
            return examples
        ranks = {path: digest for path, digest in contents.items() if may_add and path not in seen}
        return spare_examples(_hold_out(examples, unseen), ranks)

    def restore_sides(self, examples: Sequence[Example]) -> list[Example]:
        """The examples with the sides that they had when they were last recorded."""
        return set_sides(examples, _select_units(list({example.unit for example in examples}), self.held_out))

    def select_known(self, examples: Sequence[Example]) -> list[Example]:
        """The examples whose units have had a side."""
        known = _select_units([example.unit for example in examples], np.union1d(self.trained, self.held_out))
        return [example for example in examples if example.unit in known]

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
        if self.complete and self.rules >= ReadingRules.V0_5:
            return self
        units = {example.path: example.unit for example in listing.examples}
        earlier = listing.apply_rules(ReadingRules.V0_4)
        regrouped = [e for e in earlier.examples if units.get(e.path, e.unit) != e.unit]
        trained = _select_units([example.unit for example in regrouped], self.trained)
        seen = (e for e in regrouped if e.unit in trained or not (self.complete or is_held_out(e.unit)))
        return self.merge(SplitHistory(_hash_units(map(_name_path, seen))))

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
        rules = min(self.rules, other.rules)
        return SplitHistory(trained, held_out, complete, rules, trained_contents, held_out_contents)

    def _list_copies(self) -> Digests:
        return np.intersect1d(self.trained_contents, self.held_out_contents)

    def keep_trained(self) -> SplitHistory:
        """The history of a model that may come from this one, or from a run without a record."""
        contents = self.trained_contents, self._list_copies()
        return SplitHistory(self.trained, _hash_units(()), False, NEWEST_RULES, *contents)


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


def list_possible_rules(state: State) -> list[ReadingRules]:
    """The rules by which a stored round may have been read. The states of versions 0.6 and 0.7 look alike."""
    if "rules" in state.facts:
        return [ReadingRules(min(state.facts["rules"], NEWEST_RULES))]
    if state.facts.get("earlier-rules", True):
        return [ReadingRules.V0_4]
    if state.facts.get("earlier-times", True):
        return [ReadingRules.V0_5]
    return [ReadingRules.V0_7, ReadingRules.V0_6]


def read_state(folder: Path) -> State | None:
    """The newest readable state in a folder, as `read_history` finds it."""
    return _find_newest_state(folder)[0]


def _read_histories(runs: Iterable[Path]) -> list[SplitHistory | None]:
    return [read_history(folder) for run in runs for folder in run.glob(f"{STATE_PREFIX}*")]


def read_history(folder: Path) -> SplitHistory | None:
    """The newest history among the states in a folder. Unlike `StateStore.load`, it is safe beside a running worker."""
    state, skipped = _find_newest_state(folder)
    if state is None:
        return SplitHistory(complete=False)
    history = SplitHistory.from_state(state)
    return replace(history, complete=False) if history and skipped else history


def _find_newest_state(folder: Path) -> tuple[State | None, int]:
    """Also returns the number of newer states, which are damaged."""
    paths = sorted(folder.glob("round-*"), reverse=True)
    for skipped, path in enumerate(paths):
        with contextlib.suppress(DataError):
            return State(0, *state_file.read(path)), skipped
    return None, len(paths)


def pack_paths(examples: Sequence[Example]) -> npt.NDArray[np.uint8]:
    """The paths of some examples, as an array of a state."""
    text = "\0".join(example.path for example in examples)
    return np.frombuffer(zlib.compress(text.encode(errors="surrogateescape"), 1), np.uint8)


def unpack_paths(packed: Any) -> frozenset[str]:
    """The inverse of `pack_paths`."""
    return frozenset(zlib.decompress(packed.tobytes()).decode(errors="surrogateescape").split("\0"))
