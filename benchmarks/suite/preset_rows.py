"""What the suite's benchmarks of presets share. Each of their rows names the `record` whose row it repeats."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Callable, Sequence
from pathlib import Path

import torch
from support.results import finish

from benchmarks.pretrained.federation import open_work_folder
from benchmarks.support.ledger import Ledger, Row, make_parser
from worker.memory import reuse_heap

Measure = Callable[[Ledger, Path, Sequence[int], bool], tuple[list[Row], list[Row]]]
"""From the ledger, a folder, the seeds and --quick, to the rows and the targets."""


def repeat_rows(name: str, doc: str | None, record: str, measure: Measure, options: Namespace | None = None) -> None:
    """Run one of these benchmarks with the options of the command line. One with more options has parsed them."""
    options = options or make_parser(doc).parse_args()
    seeds = (0,) if options.quick else (0, 1, 2)
    torch.set_num_threads(1)
    reuse_heap()  # as in a worker
    with open_work_folder(options.keep) as work:
        rows, targets = measure(Ledger.open(options.keep), work, seeds, options.quick)
    finish(f"suite.{name}", options, seeds, [{"record": record, **row} for row in rows], targets)
