"""Standing runs: they train a burst of rounds, wait for new examples or for their schedule, and train again."""

from __future__ import annotations

from typing import Final

from neurofed.v1.control_pb2 import RunSpec

FEATURE: Final = "continual"
"""Feature that an aggregator must have for `OPTIONS`. An older one would ignore them."""
OPTIONS: Final = ("late_layers", "replay", "warm_up", "every_s", "burst", "max_drop")


def is_standing(run: RunSpec) -> bool:
    """Whether a run waits between its bursts."""
    return bool(run.new_examples or run.every_s)


def ends_burst(run: RunSpec, round_number: int) -> bool:
    """Whether a standing run waits after this round. Its warm-up is its first burst."""
    later = round_number - run.warm_up
    return is_standing(run) and round_number > 0 and later >= 0 and later % (run.burst or 1) == 0
