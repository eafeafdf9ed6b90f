"""Reads the history of a worker's sums.

Version 0.4 stored three sets of digests of paths. Up to 0.10, the digest of a file over 1 MiB covered only pieces.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import xxhash

from worker.compat.contents import hash_earlier_contents
from worker.state import State
from worker.sums.example_digests import ExampleDigest, add_roles, hash_examples, hash_path
from worker.sums.sums_history import SumsHistory, list_contents
from workloads.own_data import Example


def read_sums_history(
    state: State | None, folder: Path, examples: Sequence[Example]
) -> tuple[SumsHistory, list[ExampleDigest]]:
    """The history in a state of any version, and the digests by which it knows the folder's examples."""
    digests = hash_examples(folder, examples)
    if state is None:
        return SumsHistory(), digests
    if "version" in state.facts:
        return _recognise_large_files(SumsHistory.from_state(state), folder, examples, digests)
    by_path = {hash_path(folder, example.path): digest for example, digest in zip(examples, digests, strict=True)}
    first, ever, newest = (
        frozenset(by_path.get(path, ExampleDigest(path, 0)) for path in state.arrays[name].tolist())
        for name in ("first", "ever", "newest")
    )
    changes = first, first ^ ever, ever ^ newest
    return SumsHistory(newest, changes, list_contents(first or ever or newest), state.facts["changed_round"]), digests


def has_upgraded_digests(state: State, history: SumsHistory) -> bool:
    """Whether the history that was read from a state knows more of some large files than the state does."""
    return "version" in state.facts and history != SumsHistory.from_state(state)


def _recognise_large_files(
    history: SumsHistory, folder: Path, examples: Sequence[Example], digests: list[ExampleDigest]
) -> tuple[SumsHistory, list[ExampleDigest]]:
    """A file whose pieces were summed keeps them as its content, and its role gets the digest of all its bytes.

    So a replaced file is a change. And a file that is missing now counts once when it returns, not as two contents,
    which would let two sums differ by too few examples.
    """
    absent = history.list_all_contents() - list_contents(digests)
    if not absent:
        return history, digests
    earlier = hash_earlier_contents(folder, (example.path for example in examples))
    large = {
        example: ExampleDigest(earlier[example.path], xxhash.xxh3_64_intdigest(b"%d %d" % digest))
        for example, digest in zip(examples, digests, strict=True)
        if earlier[example.path] in absent
    }
    stored = set(itertools.chain.from_iterable(history.changes))
    # Files with equal pieces were numbered as copies. Those that are recognised already have used the first numbers
    ordered = sorted(large, key=lambda example: large[example] not in stored)
    pairs = zip(add_roles(ordered, earlier), map(large.__getitem__, ordered), strict=True)
    upgrades = {old: new for old, new in pairs if new not in stored}
    newest, *changes = (frozenset(upgrades.get(one, one) for one in old) for old in (history.newest, *history.changes))
    digests = [large.get(example, digest) for example, digest in zip(examples, digests, strict=True)]
    return replace(history, newest=newest, changes=tuple(changes)), digests
