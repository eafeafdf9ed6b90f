"""Recognises the files over 1 MiB in a stored state. Versions up to 0.10 have hashed only pieces of them."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path

import numpy as np

from worker.data.split_history import Contents, SplitHistory
from worker.sums.example_digests import hash_example
from workloads.data.private.file_digest import hash_pieces


def hash_earlier_contents(folder: Path, paths: Iterable[str]) -> dict[str, int]:
    """What `hash_contents` has given up to version 0.10. For small files, it is the same today."""
    return {path: hash_example(folder, path, hash_pieces) for path in paths}


def upgrade_contents(history: SplitHistory, folder: Path, contents: Contents) -> SplitHistory:
    """The history with today's digests of these examples. The earlier ones stay, because a missing file may return."""
    today = np.fromiter(contents.values(), np.uint64)
    if np.isin(np.union1d(history.trained_contents, history.held_out_contents), today).all():
        return history
    earlier = np.fromiter(hash_earlier_contents(folder, contents).values(), np.uint64)
    trained, held_out = (
        np.union1d(stored, today[np.isin(earlier, stored)])
        for stored in (history.trained_contents, history.held_out_contents)
    )
    return replace(history, trained_contents=trained, held_out_contents=np.setdiff1d(held_out, trained))
