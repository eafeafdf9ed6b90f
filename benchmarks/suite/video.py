"""Five workers train `fine-tuned` on gestures, and `fused` on exercises in colour video."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from support.results import must

from benchmarks.real_video import fusion, gestures
from benchmarks.real_video.clip_sets import EXERCISES
from benchmarks.suite.preset_rows import repeat_rows
from benchmarks.support.ledger import Ledger, Row, make_parser, mean_of


def measure_gestures(ledger: Ledger, work: Path, seeds: Sequence[int], quick: bool) -> tuple[list[Row], list[Row]]:
    """The rows and the target of `fine-tuned`. With --quick, there are none."""
    if quick:
        return [], []
    jobs = [(key, job) for key, job in gestures.list_jobs(work, seeds) if key["variant"] == gestures.OURS]
    rows = [ledger.once({"part": "gestures", **key}, job, needed=True) for key, job in jobs]
    return rows, [must("gestures, accuracy", mean_of(rows, gestures.OURS), ">=", gestures.LEAST_ACCURACY)]


def measure_exercises(ledger: Ledger, work: Path, seeds: Sequence[int], quick: bool) -> tuple[list[Row], list[Row]]:
    """The rows and the target of `fused`."""
    if quick:
        return fusion.measure(ledger, work, seeds, quick)
    jobs = (fusion.create_job(EXERCISES, work, seed) for seed in seeds)
    rows = [ledger.once({"part": "fusion", **key}, job, needed=True) for key, job in jobs]
    return rows, [must("exercises, accuracy", mean_of(rows, fusion.FUSED), ">=", fusion.LEAST_ACCURACY[EXERCISES])]


def measure(ledger: Ledger, work: Path, seeds: Sequence[int], quick: bool) -> tuple[list[Row], list[Row]]:
    """All rows and targets."""
    (rows, targets), (more_rows, more_targets) = (part(ledger, work, seeds, quick) for part in _PARTS.values())
    return [*rows, *more_rows], [*targets, *more_targets]


_PARTS = {"gestures": measure_gestures, "exercises": measure_exercises}

if __name__ == "__main__":
    parser = make_parser(__doc__)
    parser.add_argument("--only", choices=_PARTS, help="measure only this set")
    options = parser.parse_args()
    repeat_rows("video", __doc__, "real_video", _PARTS.get(options.only, measure), options)
