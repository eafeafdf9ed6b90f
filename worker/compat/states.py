"""Adds to a worker's stored files what earlier versions have not written."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import numpy as np
import numpy.typing as npt

from worker.state import State

Arrays = Mapping[str, npt.NDArray[Any]]


def upgrade_split_history(state: State) -> State:
    """Up to version 0.3, the names alone decided. Version 0.4 recorded no paths, and 0.5 no contents."""
    names = ("trained", "held-out", "trained-contents", "held-out-contents")
    arrays = {name: np.empty(0, np.uint64) for name in names} | dict(state.arrays)
    if "trained" not in state.arrays:
        return State(state.round_number, arrays, {**state.facts, "complete": False, "has-paths": False})
    has_paths = not state.facts.get("earlier-rules", True)
    return State(state.round_number, arrays, {"has-paths": has_paths, **state.facts})


def upgrade_replay_memory(stored: Arrays, round_number: int, priority_limit: int, rng: np.random.Generator) -> Arrays:
    """Version 0.2 counted visits, and had no priorities. Those drawn here stand for the visits of one round."""
    if "priorities" in stored:
        return stored
    count = len(stored["targets"])
    examples = max(count, int(stored["seen"].item()) // max(1, round_number - 1))
    return {**stored, "priorities": rng.choice(priority_limit * count // examples, count, replace=False)}


def guess_data_name(run_folder: Path, names: Sequence[str]) -> str:
    """The data name of a model file of version 0.2, which has none. Its run's state lists the files of those data."""
    listed = (name for name in names if (run_folder / f"data-{name}").is_dir())
    return next(listed, next(iter(names), ""))
