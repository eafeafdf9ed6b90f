"""Finds the examples of a site that stored models were not trained on. It only reads the worker's states."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import NamedTuple

from neurofed.transport.site_records import ModelOrigin
from worker.compat.contents import upgrade_contents
from worker.data.loaded_history import choose_loaded_sides, list_earlier_states
from worker.data.split_history import STATE_PREFIX, Contents, SplitHistory, find_history
from worker.state import KEEP_RUNS, State, StateStore
from workloads.own_data import OwnData


class Exposure(NamedTuple):
    """The paths of the examples that a model has not seen, and of those that it is known to be trained on.

    The others may have trained it, or are of a group that has.
    """

    unseen: set[str]
    trained: set[str]


def find_exposure(own: OwnData, contents: Contents, store: StateStore, name: str, origin: ModelOrigin) -> Exposure:
    """Which examples a model has seen.

    Args:
        own: all examples of the data `name`, with the sides that the folder or `load` gives them.
        contents: those of a folder's examples.
        store: the worker's states.
        name: name of the data.
        origin: of the model.
    """
    examples = [*own.train, *own.test]
    runs = {run.name: [run] for run in store.folder.glob("*/")}
    if not store.is_of_run(origin.run_id, origin.begun_unix_s):
        runs[""] = runs.pop(origin.run_id, [])  # another run has had its name
    source = origin.run_id
    may_be_freed = origin.took_part is None and len(runs) >= KEEP_RUNS
    if has_history := any(any(run.glob(f"{STATE_PREFIX}*")) for run in runs.get(source, ())):
        history = find_history(runs, source)
    elif origin.took_part:  # its state is lost, or was freed
        return Exposure({example.path for example in own.test if own.is_divided}, set())
    elif may_be_freed or origin.initial:
        source = source if may_be_freed else origin.initial
        history = replace(find_history(runs, source), complete=True)
    else:
        return Exposure({example.path for example in examples}, set())
    if own.rows:
        return Exposure(_list_unseen_loaded(own, history, list_earlier_states(runs, source, name)), set())
    history = upgrade_contents(history, own.folder, contents)
    unseen = history.select_unseen(examples, contents, is_divided=own.is_divided)
    return Exposure(unseen, history.select_trained_contents(contents) if has_history else set())


def _list_unseen_loaded(own: OwnData, history: SplitHistory, earlier: Sequence[State]) -> set[str]:
    """Each example is proposed for the held-out set of a further round, whose rule knows changed values too."""
    proposed = OwnData(own.folder, (example._replace(held_out=True) for example in (*own.train, *own.test)))
    unseen = {one.path for one in choose_loaded_sides(proposed, history, earlier).examples if one.held_out}
    owners_test = own.test if own.is_divided else ()
    return unseen | ({example.path for example in owners_test} - history.select_trained(owners_test))
