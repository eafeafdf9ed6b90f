"""Compares a folder, as it is read today, with what an earlier version has stored about it."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from dataclasses import replace

from neurofed.errors import PrivateError
from worker.data.split_history import FILE_LIST, HELD_OUT_LIST, SplitHistory, unpack_paths
from worker.state import State
from workloads.data.private.groups import find_plain_unit, find_stated_group
from workloads.data.private.held_out import Example, is_held_out
from workloads.data.private.listing import Listing

_LOG = logging.getLogger(__name__)


def is_of_earlier_version(state: State) -> bool:
    """Whether a stored round was listed by a version up to 0.9, which may have read the folder differently."""
    return "has-paths" not in state.facts


def add_trained_paths(history: SplitHistory, listing: Listing) -> SplitHistory:
    """The history with the paths of all that a version up to 0.4 may have trained on, and that has another unit."""
    if history.has_paths or (listing.divided and listing.splits):  # all versions have followed such folders
        return replace(history, has_paths=True)
    plain = {example: find_plain_unit(listing.entries[example.path]) for example in listing.examples}
    regrouped = {one: unit for one, unit in plain.items() if listing.divided or unit != one.unit}
    unknown = history.select_unknown(set(regrouped.values()))
    seen = (
        one for one, unit in regrouped.items() if unit not in unknown or not (history.complete or is_held_out(unit))
    )
    return replace(history.record_paths(seen), has_paths=True)


def report_changed_examples(data_name: str, run_id: str, stored: State, examples: Sequence[Example]) -> bool:
    """Whether the examples differ from those of a round that an earlier version has stored. The log says how."""
    if not is_of_earlier_version(stored):
        return False
    now = {
        FILE_LIST: {example.path for example in examples},
        HELD_OUT_LIST: {example.path for example in examples if example.held_out},
    }
    lists = (name for name in now if name in stored.arrays)
    if changed := {path for name in lists for path in unpack_paths(stored.arrays[name]) - now[name]} - {""}:
        _LOG.warning(
            "data %s: %d examples of the run %s, such as %s, are now read differently or no longer held out, "
            "so its scores before and after the upgrade are not comparable",
            *(data_name, len(changed), run_id, min(changed)),
        )
    return bool(changed)


def require_same_groups(data_name: str, stored: State, listing: Listing) -> None:
    """Raise `PrivateError` if an earlier version has begun a run with epsilon, and has not known all groups."""
    if not is_of_earlier_version(stored):
        return
    history = SplitHistory.from_state(stored)
    trained = history.select_trained(listing.examples)
    groups = {find_stated_group(listing.entries[path], listing.options) for path in trained} - {""}
    if new := history.select_unknown(groups):
        _LOG.error("data %s: the version that began the run has not known the group %r", data_name, min(new))
        raise PrivateError(
            f"the groups of the data {data_name!r} differ from those with which an earlier version began this "
            "run, so its epsilon would not hold: start a new run"
        )
