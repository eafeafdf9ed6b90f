"""Five workers train `fine-tuned` on gestures, and `fused` on exercises in colour video."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from support.results import must

from benchmarks.real_video import fusion, gestures
from benchmarks.real_video.clip_sets import EXERCISES
from benchmarks.suite.preset_rows import repeat_rows
from benchmarks.support.ledger import Ledger, Row, mean_of


def measure(ledger: Ledger, work: Path, seeds: Sequence[int], quick: bool) -> tuple[list[Row], list[Row]]:
    """The rows and the targets."""
    if quick:
        return fusion.measure(ledger, work, seeds, quick)
    jobs = [({"part": "gestures", **key}, job) for key, job in gestures.list_jobs(work, seeds)]
    jobs = [(key, job) for key, job in jobs if key["variant"] == gestures.OURS]
    for seed in seeds:
        key, job = fusion.create_job(EXERCISES, work, seed)
        jobs.append(({"part": "fusion", **key}, job))
    rows = [ledger.once(key, job, needed=True) for key, job in jobs]
    return rows, [
        must("gestures, accuracy", mean_of(rows, gestures.OURS), ">=", gestures.LEAST_ACCURACY),
        must("exercises, accuracy", mean_of(rows, fusion.FUSED), ">=", fusion.LEAST_ACCURACY[EXERCISES]),
    ]


if __name__ == "__main__":
    repeat_rows("video", __doc__, "real_video", measure)
