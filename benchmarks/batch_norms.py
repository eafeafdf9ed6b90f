"""What a model of `resnet18-counts` gains if its batch norms are measured again, on all its training images.

Three workers train for three rounds on 480 digits, with five steps a round. The model is scored before and after its
last sums, with the preset's `measure_norms` and without.
"""

from __future__ import annotations

import tempfile
from functools import partial
from pathlib import Path

import torch
from support.results import finish, must

from benchmarks.skew.runs import train
from benchmarks.skew.subsets import EVEN, Subset
from benchmarks.support.ledger import Ledger, Row, make_parser, mean_of
from workloads.image_classification.binary_resnet.model import measure_statistics

_VARIANTS = {"preset": {}, "without measure_norms": {"measure_norms": "false"}}
_GAINS = ("gain_points", "gain_points_before_sums")


def measure(subset: Subset, work: Path, variant: str, seed: int) -> Row:
    """Train, score, measure the norms, and score again."""
    folder = subset.create_parts(work)
    with train(subset, subset.divide(work, EVEN, seed), seed, _VARIANTS[variant]) as run:
        stored = run.score(folder / "test")
        run.use_folder(folder / "train", held_out=False)
        images = run.task.collate(run.task.data.train.read(range(subset.examples))).inputs
        for model in (run.kept, run.averaged):
            measure_statistics(model, images)
        measured = run.score(folder / "test")
    gains = {name: 100 * (after - before) for name, before, after in zip(_GAINS, stored, measured, strict=True)}
    return {"accuracy": stored[0], "accuracy_before_sums": stored[1], **gains, "energy_j_modelled": run.energy_j}


def main() -> None:
    """Measure both variants."""
    options = make_parser(__doc__).parse_args()
    seeds = (0,) if options.quick else (0, 1, 2)
    smaller = {"weights": "random", "width": "0.0625"} if options.quick else {}
    subset = Subset(
        "digits", 480, "resnet18-counts", settings={"rounds": "3", "head": "last-stage", **smaller}, workers=3
    )
    torch.set_num_threads(1)
    ledger = Ledger.open(options.keep)
    with tempfile.TemporaryDirectory() as work:
        rows = [
            ledger.once({"variant": variant, "seed": seed}, partial(measure, subset, Path(work), variant, seed))
            for variant in _VARIANTS
            for seed in seeds
        ]
    finish("batch_norms", options, seeds, rows, [must(name, mean_of(rows, "preset", name), "<=", 2) for name in _GAINS])


if __name__ == "__main__":
    main()
