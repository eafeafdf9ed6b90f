"""The presets of TCLSTA and OA-BTG for real clips: against plain baselines, and without each part.

`--keep FILE` keeps the finished rows in FILE, and the clips and caches in a folder beside it. `--part NAME` measures
one part, and leaves the others in the file of `--json` as they are. With --quick, the backbone is tiny and random.
"""

from __future__ import annotations

import importlib
import json

import torch
from support.results import finish

from benchmarks.pretrained.federation import open_work_folder
from benchmarks.support.ledger import Ledger, Row, make_parser

PARTS = (
    "gestures",
    "recordings",
    "fusion",
    "loose_clips",
    "classification",
    "captioning",
    "captioning_pretrained",
    "events",
)
"""Modules with `measure(ledger, work, seeds, quick)`, which returns the rows and the targets."""
SEEDS = (0, 1, 2)


def main() -> None:
    """Run the benchmark."""
    parser = make_parser(__doc__)
    parser.add_argument("--part", choices=PARTS, action="append", help="measure only this part")
    parser.add_argument("--seeds", type=int, choices=range(1, len(SEEDS) + 1), help="measure only so many seeds")
    options = parser.parse_args()
    torch.set_num_threads(1)
    parts, seeds = options.part or PARTS, SEEDS[: 1 if options.quick else options.seeds]
    measured: dict[str, list[Row]] = {"rows": [], "must": []}
    with open_work_folder(options.keep) as work:
        ledger = Ledger.open(options.keep)
        for part in parts:
            results = importlib.import_module(f"{__package__}.{part}").measure(ledger, work, seeds, options.quick)
            for rows, new in zip(measured.values(), results, strict=True):
                rows += [{"part": part, **row} for row in new]
    if options.part and options.json and options.json.exists():
        earlier = json.loads(options.json.read_text())
        seeds = max(seeds, tuple(earlier["seeds"]), key=len)
        for name, rows in measured.items():
            rows += [row for row in earlier[name] if row["part"] not in parts]
            rows.sort(key=lambda row: PARTS.index(row["part"]))
    finish("real_video", options, seeds, measured["rows"], measured["must"], ("av", "scikit-learn"))


if __name__ == "__main__":
    main()
