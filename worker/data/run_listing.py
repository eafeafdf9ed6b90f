"""Lists a worker's folder by the reading rules of a run. The worker's state of the run records them."""

from __future__ import annotations

import contextlib
from pathlib import Path

from neurofed.errors import ConfigError, PrivateError
from neurofed.options.reading_rules import NEWEST_RULES, ReadingRules
from neurofed.version import __version__
from worker.data.split_history import (
    FILE_LIST,
    HELD_OUT_LIST,
    SplitHistory,
    list_possible_rules,
    read_state,
    unpack_paths,
)
from worker.state import State
from workloads.data.private.listing import Layout, Listing, read_folder
from workloads.data.private.walk import Reason


def read_run_listing(
    folder: Path, layout: Layout, states: Path, run_rules: int, oldest: ReadingRules = ReadingRules.V0_4
) -> Listing:
    """Read a folder as this worker has read it in a run so far, or else by the run's rules.

    Args:
        folder: the private data.
        layout: the kind of data that the run uses.
        states: the folder of the worker's states for this run and these data.
        run_rules: the number of the run's rules. A newer aggregator may state an unknown one.
        oldest: these rules replace any older ones.

    Raises:
        ConfigError: as in `read_folder`.
        OSError: if the folder cannot be read.
        PrivateError: if the folder has tables, and the run's rules are unknown.
    """
    wanted = ReadingRules(min(max(run_rules, oldest), NEWEST_RULES))
    state = read_state(states)
    if state is None:
        listing = _read_first_listing(folder, layout, wanted)
    elif len(possible := list_possible_rules(state)) == 1:
        listing = read_folder(folder, layout, rules=max(possible[0], oldest))
    else:
        listing = _find_stored_listing(folder, layout, state, [max(wanted, min(possible)), *possible])
    if run_rules > NEWEST_RULES and _has_tables(listing):
        raise PrivateError(f"the run reads tables by newer rules than this worker (neurofed {__version__}): update it")
    return listing


def _has_tables(listing: Listing) -> bool:
    return bool(listing.tables) or any(why.reason == Reason.UNUSED_TABLE for why in listing.left_out.values())


def _read_first_listing(folder: Path, layout: Layout, rules: ReadingRules) -> Listing:
    """A worker that is new to a run has no examples to keep. If the run's rules miss its labels, it uses its own."""
    offered = _try_reading(folder, layout, NEWEST_RULES) if rules < NEWEST_RULES else None
    if offered is None:
        return read_folder(folder, layout, rules=rules)
    listing = _try_reading(folder, layout, rules)
    return listing if listing and offered.classes <= listing.classes else offered


def _find_stored_listing(folder: Path, layout: Layout, state: State, candidates: list[ReadingRules]) -> Listing:
    """The listing that is most like a stored round, whose rules are not recorded. In a tie, the first rules win."""
    listings = [listing for rules in dict.fromkeys(candidates) if (listing := _try_reading(folder, layout, rules))]
    if not listings:
        return read_folder(folder, layout, rules=candidates[0])
    return max(listings, key=lambda listing: _count_unchanged(listing, state))


def _try_reading(folder: Path, layout: Layout, rules: ReadingRules) -> Listing | None:
    with contextlib.suppress(ConfigError):
        listing = read_folder(folder, layout, rules=rules)
        if listing.examples and not listing.captions.problem:
            return listing
    return None


def _count_unchanged(listing: Listing, state: State) -> int:
    """The number of examples that a stored round had too, with the same unit and side."""
    history = SplitHistory.from_state(state) or SplitHistory()
    examples = history.select_known(listing.hold_out_validation().examples)
    if HELD_OUT_LIST not in state.arrays:  # differential privacy stores no lists
        return len(examples)
    paths = unpack_paths(state.arrays[FILE_LIST])
    held_out = unpack_paths(state.arrays[HELD_OUT_LIST])
    if listing.divided:
        examples = [example for example in examples if example.held_out == (example.path in held_out)]
    elif not len(history.trained_contents):  # only a divided folder records no contents
        return 0
    return sum(example.path in paths for example in examples)
