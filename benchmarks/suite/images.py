"""Five workers train `fine-tuned` on traffic signs."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from support.results import must

from benchmarks.fine_tuning.__main__ import LEAST_ACCURACY, TUNED, list_jobs, make_plan
from benchmarks.suite.preset_rows import repeat_rows
from benchmarks.support.ledger import Ledger, Row, mean_of


def measure(ledger: Ledger, work: Path, seeds: Sequence[int], quick: bool) -> tuple[list[Row], list[Row]]:
    """The rows and the targets."""
    plan = make_plan(work, quick=quick)
    signs = plan.sets[0].name
    jobs = [(key, job) for key, job in list_jobs(plan, work / "run", ledger) if key["variant"] == TUNED]
    rows = [ledger.once(key, job, needed=True) for key, job in jobs if key["set"] == signs and key["seed"] in seeds]
    return rows, [must("signs, accuracy", mean_of(rows, TUNED), ">=", LEAST_ACCURACY["signs"])]


if __name__ == "__main__":
    repeat_rows("images", __doc__, "fine_tuning", measure)
