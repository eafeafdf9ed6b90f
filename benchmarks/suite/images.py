"""Five workers train `fine-tuned` on blood cells, traffic signs and photos of waste."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from support.results import must

from benchmarks.fine_tuning.__main__ import LEAST_ACCURACY, TUNED, list_jobs, make_plan
from benchmarks.suite.preset_rows import repeat_rows
from benchmarks.support.ledger import Ledger, Row, mean_of


def measure(ledger: Ledger, work: Path, seeds: Sequence[int], quick: bool) -> tuple[list[Row], list[Row]]:
    """The rows and the targets."""
    jobs = list(list_jobs(make_plan(work, quick=quick), work / "run", ledger))
    rows = [ledger.once(key, job, needed=True) for key, job in jobs if key["variant"] == TUNED and key["seed"] in seeds]
    targets = []
    for name, least in LEAST_ACCURACY.items():
        accuracy = mean_of([row for row in rows if row["set"] == name], TUNED)
        targets.append(must(f"{name}, accuracy", accuracy, ">=", least))
    return rows, targets


if __name__ == "__main__":
    repeat_rows("images", __doc__, "fine_tuning", measure)
