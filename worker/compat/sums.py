"""Reads the history of a worker's sums. Version 0.4 stored three sets of digests of paths."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from worker.state import State
from worker.sums.example_digests import ExampleDigest, hash_path
from worker.sums.sums_history import SumsHistory, list_contents
from workloads.own_data import Example


def read_sums_history(
    state: State, folder: Path, examples: Sequence[Example], digests: Sequence[ExampleDigest]
) -> SumsHistory:
    """The history in a state of any version. The folder's examples and their digests translate the stored paths."""
    if "version" in state.facts:
        return SumsHistory.from_state(state)
    by_path = {hash_path(folder, example.path): digest for example, digest in zip(examples, digests, strict=True)}
    first, ever, newest = (
        frozenset(by_path.get(path, ExampleDigest(path, 0)) for path in state.arrays[name].tolist())
        for name in ("first", "ever", "newest")
    )
    changes = first, first ^ ever, ever ^ newest
    return SumsHistory(newest, changes, list_contents(first or ever or newest), state.facts["changed_round"])
