"""Keeps the scores of a site from singling out one example.

The difference between two answers is that of the examples in which their sets differ. So a worker remembers the sets
that it has scored, and a new one must equal each of them, or differ from it in several examples.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final

import numpy as np
import xxhash

from worker.state import State, StateStore
from workloads.own_data import Example

MIN_EXAMPLES: Final = 5
"""The fewest examples of a score, and the fewest in which two scored sets differ."""
_KEPT_SETS: Final = 32
_FOLDER: Final = "told-sets"
_LABEL_BITS: Final = 16
"""An example's key is the digest of its content, whose lowest bits are replaced by those of its label."""


class ToldSets:
    """The sets of examples of one data name whose scores have left the worker."""

    def __init__(self, store: StateStore, name: str) -> None:
        self._store, self._name = store, name
        stored = store.load(_FOLDER, name, 1)
        arrays = stored.arrays if stored else {}
        self._sets = [frozenset(arrays[key].tolist()) for key in sorted(arrays)]

    def admit(self, examples: Sequence[Example], contents: Mapping[str, int]) -> list[Example]:
        """The most of these examples that may be scored, which is none or at least `MIN_EXAMPLES`. They are recorded.

        Raises:
            StorageError: if they cannot be recorded.
        """
        keys, copies = [], Counter[int]()
        for example in examples:
            copies[content := contents[example.path]] += 1
            keys.append(_create_key(content, copies[content], example.label))
        allowed = frozenset(keys)
        while len(allowed) >= MIN_EXAMPLES and allowed not in self._sets and (near := self._find_near(allowed)):
            allowed = allowed - {min(allowed)} if allowed <= near else allowed & near
        if len(allowed) < MIN_EXAMPLES:
            return []
        if allowed not in self._sets:
            self._sets = [*self._sets, allowed][-_KEPT_SETS:]
            arrays = {f"{index:02}": np.array(sorted(one), np.uint64) for index, one in enumerate(self._sets)}
            self._store.save(_FOLDER, self._name, State(0, arrays))
        return [example for key, example in zip(keys, examples, strict=True) if key in allowed]

    def _find_near(self, keys: frozenset[int]) -> frozenset[int] | None:
        """A corrected label is one change, although it replaces a key."""
        near = (told for told in self._sets if len({key >> _LABEL_BITS for key in told ^ keys}) < MIN_EXAMPLES)
        return next(near, None)


def _create_key(content: int, copy: int, label: str) -> int:
    example_bits = xxhash.xxh3_64_intdigest(content.to_bytes(8), copy) >> _LABEL_BITS
    return example_bits << _LABEL_BITS | xxhash.xxh3_64_intdigest(os.fsencode(label)) % (1 << _LABEL_BITS)
