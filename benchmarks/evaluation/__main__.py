"""Whether confidences mean what they say, and whether a rare class is learnt.

Confidence: five simulated workers train the preset `pretrained` with its defaults. Its model then answers for at most
2000 test files, which the run never had. Each seed divides the training files anew. The sums are exact, so
that hardly changes the model.

Rare classes: see `rare_classes.py`. With --quick, digits and a tiny backbone stand in everywhere.
`--part NAME` measures one part, and leaves the others in the file of `--json` as they are.
"""

from __future__ import annotations

import json
import tempfile
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from statistics import fmean

import torch
from support.results import finish, must

from benchmarks.evaluation.confidence import measure_confidence, unpack_sets
from benchmarks.evaluation.rare_classes import SEEDS, measure_balancing
from benchmarks.fine_tuning.runs import split
from benchmarks.pretrained.federation import share_caches
from benchmarks.pretrained.photos import PhotoSet
from benchmarks.support.ledger import Ledger, Row, make_parser

PARTS = ("confidence", "rare classes")
_FIGURES = ("accuracy", "mean_confidence", "expected_calibration_error", "kept_round")


def _measure_confidences(
    ledger: Ledger, work: Path, seeds: Sequence[int], *, quick: bool
) -> tuple[list[Row], list[Row]]:
    rows = []
    targets = []
    for data in unpack_sets(work, quick=quick):
        # Split first, because new hard links outdate cached features.
        parts = {seed: split(PhotoSet(data.folder), seed) for seed in seeds}
        runs = [
            ledger.once(
                {"data": data.name, "seed": seed}, partial(measure_confidence, data, parts[seed], seed), needed=True
            )
            for seed in seeds
        ]
        rows.append({"data": data.name, **{figure: [run[figure] for run in runs] for figure in _FIGURES}})
        gap = 100 * fmean(run["mean_confidence"] - run["accuracy"] for run in runs)
        targets.append(must(f"{data.name}: distance of mean confidence from accuracy, points", abs(gap), "<=", 6))
    return rows, targets


def _measure_rare_classes(ledger: Ledger, *, quick: bool) -> tuple[list[Row], list[Row]]:
    balancing = ledger.once({"part": "rare classes"}, partial(measure_balancing, quick=quick), needed=True)
    return balancing["rows"], [balancing["target"]]


def main() -> None:
    """Run the benchmark."""
    parser = make_parser(__doc__)
    parser.add_argument("--work", type=Path, help="folder that keeps the unpacked data and their features")
    parser.add_argument("--part", choices=PARTS, action="append", help="measure only this part")
    options = parser.parse_args()
    seeds = SEEDS[:1] if options.quick else SEEDS
    ledger = Ledger.open(options.keep)
    torch.set_num_threads(1)
    with tempfile.TemporaryDirectory() as temporary:
        work = (options.work or Path(temporary)).resolve()
        work.mkdir(parents=True, exist_ok=True)
        share_caches(work / "caches")
        measures: Sequence[Callable[..., tuple[list[Row], list[Row]]]] = (
            partial(_measure_confidences, ledger, work, seeds),
            partial(_measure_rare_classes, ledger),
        )
        stored = json.loads(options.json.read_text()) if options.part and options.json and options.json.exists() else {}
        found: dict[str, list[Row]] = {"rows": [], "must": []}
        for part, measure in zip(PARTS, measures, strict=True):
            if part in (options.part or PARTS):
                measured, targets = measure(quick=options.quick)
                found["rows"] += [{"part": part, "commit": ledger.source, **row} for row in measured]
                found["must"] += [{"part": part, **target} for target in targets]
            else:
                for name, rows in found.items():
                    rows += [row for row in stored.get(name, ()) if row["part"] == part]
    finish("evaluation", options, seeds, found["rows"], found["must"])


if __name__ == "__main__":
    main()
