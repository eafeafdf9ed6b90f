"""The examples of all sums that a worker has sent in a run, and the rule that no two sums differ by only a few."""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, replace

import numpy as np

from neurofed.options.standing import MIN_NEW_EXAMPLES
from worker.state import State
from worker.sums.example_digests import ExampleDigest

Examples = frozenset[ExampleDigest]


@dataclass(frozen=True, slots=True)
class SumsHistory:
    """A worker's sums in one run.

    Attributes:
        newest: the examples of the newest sums.
        changes: for each of the different sums, oldest first, the examples that it has added or removed.
        first: the contents in the first sums that had any.
        changed_round: the last round in which the sums took up the folder's changes; 0 if none has since round 0.
    """

    newest: Examples = frozenset()
    changes: tuple[Examples, ...] = ()
    first: frozenset[int] = frozenset()
    changed_round: int = 0

    def advance(self, present: Examples, round_number: int, *, trusts: bool) -> SumsHistory:
        """The history after the next sums. They have all `present` examples, unless that would reveal a few."""
        if not self.changes and round_number <= 1:  # the sums of round 0 use the files of round 1
            return self._add(present)
        history = self if self.changes else self._add(frozenset())  # the totals so far have nothing of this worker
        if present == history.newest:
            return history
        if trusts or not history.count_needed_changes(present):
            return replace(history._add(present), changed_round=round_number)
        if history.newest <= present:
            return history
        return history._add(history._hide_deletions(present))

    def count_needed_changes(self, examples: Examples) -> int:
        """How many more changes it takes until sums of these examples reveal none, beside any earlier sums."""
        differing = set(examples ^ self.newest)
        contents = Counter(example.content for example in differing)  # copies of an image hide nothing
        needed = 0
        for change in reversed(self.changes):
            if not contents:  # these sums were sent before
                return 0
            needed = max(needed, MIN_NEW_EXAMPLES - len(contents))
            for example in change:
                contents[example.content] += -1 if example in differing else 1
                if not contents[example.content]:
                    del contents[example.content]
            differing ^= change
        return needed

    def list_all_contents(self) -> frozenset[int]:
        """The contents in any sums."""
        return list_contents(itertools.chain.from_iterable(self.changes))

    def _hide_deletions(self, present: Examples) -> Examples:
        """Deleted examples cannot be summed again. Others hide them in the difference, until more have changed."""
        kept = sorted(present)
        np.random.default_rng(len(self.changes)).shuffle(kept)  # hiding the same ones again would need ever more
        kept.sort(key=self.newest.__contains__)  # new examples add to the difference, so they stay
        while kept and (needed := self.count_needed_changes(frozenset(kept))):
            del kept[-needed:]
        return frozenset(kept)

    def _add(self, examples: Examples) -> SumsHistory:
        changes = (*self.changes, examples ^ self.newest)
        return SumsHistory(examples, changes, self.first or list_contents(examples), self.changed_round)

    def to_state(self, round_number: int) -> State:
        """The history for the worker's store."""
        arrays = {
            "changes": np.array([one for change in self.changes for one in sorted(change)], np.uint64).reshape(-1, 2),
            "sizes": np.array([len(change) for change in self.changes], np.int64),
            "first": np.array(sorted(self.first), np.uint64),
        }
        return State(round_number, arrays, {"version": 2, "changed_round": self.changed_round})

    @classmethod
    def from_state(cls, state: State) -> SumsHistory:
        """The inverse of `to_state`."""
        rows = map(ExampleDigest._make, state.arrays["changes"].tolist())
        changes = tuple(frozenset(itertools.islice(rows, size)) for size in state.arrays["sizes"].tolist())
        newest = set[ExampleDigest]()
        for change in changes:
            newest ^= change
        return cls(frozenset(newest), changes, frozenset(state.arrays["first"].tolist()), state.facts["changed_round"])


def list_contents(examples: Iterable[ExampleDigest]) -> frozenset[int]:
    """The different contents of some examples."""
    return frozenset(example.content for example in examples)
