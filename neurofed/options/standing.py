"""Standing runs: they train a burst of rounds, wait for new examples or for their schedule, and train again."""

from __future__ import annotations

import time

from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.monitor_pb2 import RunPaused, Snapshot

ENDLESS_ROUNDS = 10_000
MIN_NEW_EXAMPLES = 10
"""A worker's sums change only by at least this many examples, because the difference of two totals reveals them."""


def is_standing(run: RunSpec) -> bool:
    """Whether a run waits between its bursts."""
    return bool(run.new_examples or run.every_s)


def ends_burst(run: RunSpec, round_number: int) -> bool:
    """Whether a standing run waits after this round. Its warm-up is its first burst."""
    later = round_number - run.warm_up
    return is_standing(run) and round_number > 0 and later >= 0 and later % (run.burst or 1) == 0


def find_burst_start(run: RunSpec, round_number: int) -> int:
    """The first round of the burst that a round belongs to. Round 0 belongs to the first."""
    later = round_number - run.warm_up
    return 1 if later <= 0 else round_number - (later - 1) % (run.burst or 1)


def format_wait_condition(wait: RunPaused | Snapshot) -> str:
    """What a paused run waits for, such as `until the workers have 40 new examples`; empty if it waits for the user."""
    parts = [
        f"the workers have {_format_awaited(wait)} new examples" if wait.until_examples else "",
        f"it is {format_utc(wait.until_unix_s)}" if wait.until_unix_s else "",
        f"{wait.until_workers} of the workers can train" if wait.until_workers else "",
        "the refused workers are upgraded" if wait.until_upgraded else "",
    ]
    return f"until {' and '.join(filter(None, parts))}" if any(parts) else ""


def _format_awaited(wait: RunPaused | Snapshot) -> str:
    """`until_examples` also counts all that the workers have ever had, which only a snapshot can take off."""
    return str(wait.until_examples - sum(wait.burst.examples.values())) if isinstance(wait, Snapshot) else "enough"


def format_planned_rounds(run: RunSpec, separator: str = "/") -> str:
    """What follows the number of a round, such as `/20`. Empty if a standing run is not meant to reach its end."""
    return "" if is_standing(run) and run.rounds >= ENDLESS_ROUNDS else f"{separator}{run.rounds}"


def format_utc(unix_s: float) -> str:
    """A time in UTC, because boards, aggregator and user may be in different time zones."""
    return time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(unix_s if 0 <= unix_s < 1e11 else 0))
