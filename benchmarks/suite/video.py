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


def measure(ledger: Ledger, work: Path, seeds: Sequence[int], quick: bool) -> tuple[list[Row], list[Row]]:
    """All rows and targets."""
    if quick:
        return fusion.measure(ledger, work, seeds, quick)
    rows, targets = measure_gestures(ledger, work, seeds, quick)
    for seed in seeds:
        key, job = fusion.create_job(EXERCISES, work, seed)
        rows.append(ledger.once({"part": "fusion", **key}, job, needed=True))
    targets.append(must("exercises, accuracy", mean_of(rows, fusion.FUSED), ">=", fusion.LEAST_ACCURACY[EXERCISES]))
    return rows, targets


if __name__ == "__main__":
    parser = make_parser(__doc__)
    parser.add_argument("--gestures", action="store_true", help="measure only the gestures")
    options = parser.parse_args()
    repeat_rows("video", __doc__, "real_video", measure_gestures if options.gestures else measure, options)
