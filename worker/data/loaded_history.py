"""Keeps trained examples out of the held-out set that a workload's `load` makes, with the history that folders have.

Such an example has no name but its content. If `load` standardises its data, one more file changes every content, and
a trained example comes back as a new one. So a new example is held out only if no trained one has just vanished.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from worker.data.split_history import (
    FILE_LIST,
    HELD_OUT_LIST,
    STATE_PREFIX,
    SplitHistory,
    find_history,
    pack_paths,
    read_history,
    read_state,
    unpack_paths,
)
from worker.state import State, StateStore
from workloads.own_data import Example, OwnData


class LoadedSides(NamedTuple):
    """The examples with the sides that a model's history allows, the history after training on them, and a warning."""

    examples: list[Example]
    history: SplitHistory
    warning: str


def choose_loaded_sides(loaded: OwnData, history: SplitHistory, earlier: Iterable[State]) -> LoadedSides:
    """The sides of the examples that `load` has just made.

    Args:
        loaded: the examples, with the sides that their content or `load` gives them.
        history: of the model.
        earlier: this site's newest state of each run that the model may come from.
    """
    present = {example.path for example in (*loaded.train, *loaded.test)}
    trained, doubtful = history.select_trained(loaded.test), set[str]()
    for state in (state for state in earlier if FILE_LIST in state.arrays and not loaded.is_divided):
        listed, held_out = (unpack_paths(state.arrays[name]) for name in (FILE_LIST, HELD_OUT_LIST))
        if listed - held_out - present - {""}:
            doubtful |= {example.path for example in loaded.test} - held_out - trained
    test = [example for example in loaded.test if example.path not in trained and example.path not in doubtful]
    moved = [one._replace(held_out=False) for one in loaded.test if one.path in trained or one.path in doubtful]
    examples, warning = [*loaded.train, *test], ""
    if not loaded.is_divided:
        examples += moved
    elif moved:
        warning = f"{len(moved)} examples of the test set are not scored: the model was trained on them"
    if doubtful:
        warning = (
            f"trained examples have vanished or changed their values, so {len(doubtful)} new ones are not held out, "
            f"and {len(test)} are left to score: to choose the held-out examples, let load= return a pair (train, test)"
        )
    return LoadedSides(examples, history.record(examples), warning)


def find_loaded_sides(loaded: OwnData, store: StateStore, run_id: str, name: str, initial: str) -> LoadedSides:
    """`choose_loaded_sides` for a worker's next round of a run. Nothing is stored."""
    states = store.folder / run_id / f"{STATE_PREFIX}{name}"
    if state := read_state(states):
        return choose_loaded_sides(loaded, read_history(states), [state])
    if not initial:
        return choose_loaded_sides(loaded, SplitHistory(), [])
    runs = {run.name: [run] for run in store.folder.glob("*/")}
    return choose_loaded_sides(loaded, find_history(runs, initial), list_earlier_states(runs, initial, name))


def list_earlier_states(runs: Mapping[str, Sequence[Path]], initial: str, name: str) -> list[State]:
    """A worker's newest states of the run `initial`. A model file may come from any run on the data of this name."""
    folders = [folder for run in runs.get(initial, ()) for folder in run.glob(f"{STATE_PREFIX}*")]
    folders = folders or [run / f"{STATE_PREFIX}{name}" for own in runs.values() for run in own]
    return [state for folder in folders if (state := read_state(folder))]


def create_state(sides: LoadedSides, round_number: int) -> State:
    """What a worker stores of a round."""
    held_out = [example for example in sides.examples if example.held_out]
    lists = {FILE_LIST: pack_paths(sides.examples), HELD_OUT_LIST: pack_paths(held_out)}
    return sides.history.add_to(State(round_number, lists))


def apply_sides(loaded: OwnData, sides: LoadedSides) -> OwnData:
    """`loaded`, changed to these sides."""
    loaded.train = [example for example in sides.examples if not example.held_out]
    loaded.test = [example for example in sides.examples if example.held_out]
    return loaded
