"""Each part of each paper on generated data that need it, beside the same network without it.

A part that fails here has a bug, or cannot be heard. A part that passes may still gain nothing on real data. The cases
were built with another seed than those of the record. `--keep FILE` keeps the finished rows in FILE, and the clips and
networks in a folder beside it. The digits are MNIST's, from `NEUROFED_DATA`.

python -m benchmarks.paper_parts [--quick] [--json FILE] [--keep FILE] [--only TEXT] [--picture FILE]
"""

from __future__ import annotations

import statistics
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import NamedTuple

import torch
from support.results import finish, must

from benchmarks.paper_parts import captioning, digit_students, heads
from benchmarks.paper_parts.direction import measure_direction
from benchmarks.paper_parts.interpolation import measure_term
from benchmarks.pretrained.federation import open_work_folder
from benchmarks.support.ledger import Ledger, Row, make_parser, mean_of, summarise
from worker.memory import reuse_heap

SEEDS = (0, 1, 2)
Experiment = Callable[[int], Row]
"""From the seed to the scores."""


class Control(NamedTuple):
    """The names of the experiments with and without a part, and of the score that compares them."""

    part: str
    with_part: str
    without_part: str
    score: str


_SWITCHES: Mapping[str, tuple[Callable[[bool, bool], float], str]] = {
    "TCLSTA: spatial attention": (heads.measure_spatial_attention, "accuracy"),
    "TCLSTA: temporal attention": (heads.measure_temporal_attention, "accuracy"),
    "TCLSTA: LSTM": (heads.measure_lstm, "accuracy"),
    "TCLSTA: co-attention": (heads.measure_co_attention, "accuracy"),
    "TCLSTA: learned fusion": (heads.measure_fusion, "accuracy"),
    "OA-BTG: VLAD": (captioning.measure_vlad, "accuracy"),
    "OA-BTG: hierarchical attention": (captioning.measure_attention, "accuracy"),
    "OA-BTG: temporal graph": (captioning.measure_temporal_graph, "accuracy"),
    "OA-BTG: backward graph": (captioning.measure_backward_graph, "accuracy"),
    "interpolation: nonlocal regression": (partial(measure_term, "regression"), "psnr_db"),
    "interpolation: dictionaries": (partial(measure_term, "dictionary"), "psnr_db"),
    "interpolation: nonlocal mean": (partial(measure_term, "nonlocal_mean"), "psnr_db"),
    "interpolation: weighted encoding": (partial(measure_term, "reweight", impulse_share=0.02), "psnr_db"),
}
"""Functions of whether the part is on and of --quick. They take their seed from torch."""
_ONE_BRANCH = {"order": "forward", "local_epochs": "1"}
_DIRECTIONS: Mapping[str, tuple[str, Mapping[str, str]]] = {
    "direction, pretrained": ("pretrained", _ONE_BRANCH),
    "direction, pretrained without a graph": ("pretrained", _ONE_BRANCH | {"order": "unordered"}),
    "direction, pretrained without regions": ("pretrained", _ONE_BRANCH | {"order": "frames"}),
    "direction, clip": ("clip", {}),
}
REGRESSION = "digits, regression"
DISTILLED = "digits, score distillation"
TIMELESS = "digits, discriminator without time"
ADVERSARIAL = "digits, discriminator"
FULL = "digits, all of TAD-SR"
_DIGITS: Mapping[str, digit_students.Settings] = {
    REGRESSION: digit_students.Settings(distillation=0.0, adversarial=0.0),
    DISTILLED: digit_students.Settings(adversarial=0.0),
    TIMELESS: digit_students.Settings(distillation=0.0, time_aware=False),
    ADVERSARIAL: digit_students.Settings(distillation=0.0),
    FULL: digit_students.Settings(),
}
_DISTANCES = ("last", "first")
CONTROLS = (
    *(Control(part, f"{part}, with", f"{part}, without", score) for part, (_, score) in _SWITCHES.items()),
    Control("OA-BTG: object regions", "direction, pretrained", "direction, pretrained without regions", "accuracy"),
    Control("TAD-SR: discriminator", ADVERSARIAL, REGRESSION, "last"),
    Control("TAD-SR: its time", ADVERSARIAL, TIMELESS, "last"),
    Control("TAD-SR: score distillation", DISTILLED, REGRESSION, "first"),
)


def list_experiments(work: Path, quick: bool) -> dict[str, Experiment]:
    """The experiments by name."""

    def switch(part: str, is_on: bool, seed: int) -> Row:
        measure, score = _SWITCHES[part]
        torch.manual_seed(seed)
        return {score: measure(is_on, quick)}

    def caption(preset: str, changes: Mapping[str, str], seed: int) -> Row:
        return {"accuracy": measure_direction(work, preset, changes, seed, quick=quick)}

    def enlarge(name: str, seed: int) -> Row:
        settings = replace(_DIGITS[name], folder=str(work / "digits"), quick=quick)
        return digit_students.score_federation(replace(settings, rounds=1, steps=1) if quick else settings, name, seed)

    return {
        **{name: partial(enlarge, name) for name in _DIGITS},
        **{name: partial(caption, *variant) for name, variant in _DIRECTIONS.items()},
        **{
            f"{part}, {word}": partial(switch, part, is_on)
            for part in _SWITCHES
            for word, is_on in (("with", True), ("without", False))
        },
    }


def compare(control: Control, rows: Sequence[Row]) -> Row:
    """The means with and without a part, and its gain with each seed that has both. A lower distance is a gain."""
    with_part, without_part = (
        {row["seed"]: row[control.score] for row in rows if row["variant"] == name}
        for name in (control.with_part, control.without_part)
    )
    seeds, sign = sorted(with_part.keys() & without_part), -1 if control.score in _DISTANCES else 1
    if not seeds:
        return {"part": control.part, "score": control.score}
    return {
        "part": control.part,
        "score": control.score,
        "with": statistics.mean(with_part[seed] for seed in seeds),
        "without": statistics.mean(without_part[seed] for seed in seeds),
        "gain_by_seed": [sign * (with_part[seed] - without_part[seed]) for seed in seeds],
    }


def check_targets(rows: Sequence[Row], comparisons: Sequence[Row], seeds: int) -> list[Row]:
    """Each part must gain with every seed. A target that lacks a seed is not measured."""

    def average(variant: str, score: str) -> float | None:
        return mean_of(rows, variant, score) if sum(row["variant"] == variant for row in rows) == seeds else None

    targets = []
    for score in _DISTANCES:
        full, regression = average(FULL, score), average(REGRESSION, score)
        ratio = full / regression if full and regression else None
        targets.append(must(f"digits: TAD-SR over regression, {score} features", ratio, "<=", 0.9))
    for preset in ("pretrained", "clip"):
        right = average(f"direction, {preset}", "accuracy")
        targets.append(must(f"{preset}: captions with the right direction", right, ">=", 0.85))
    for row in comparisons:
        gains = row.get("gain_by_seed", ())
        gaining = sum(gain > 0 for gain in gains) if len(gains) == seeds else None
        targets.append(must(f"{row['part']}: seeds that gain", gaining, "==", seeds))
    return targets


def main() -> None:
    """Run the benchmark."""
    parser = make_parser(__doc__)
    parser.add_argument("--only", metavar="TEXT", help="measure only the experiments with this text in their name")
    parser.add_argument("--picture", type=Path, help="write some digits of each student to this PNG file")
    options = parser.parse_args()
    torch.set_num_threads(1)
    reuse_heap()  # as in a worker
    ledger, seeds = Ledger.open(options.keep), SEEDS[:1] if options.quick else SEEDS
    with open_work_folder(options.keep) as work:
        experiments = list_experiments(work, options.quick)
        for seed in seeds:
            for name, experiment in experiments.items():
                if (options.only or "") in name:
                    ledger.once({"variant": name, "seed": seed}, partial(experiment, seed))
        study = digit_students.open_study(str(work / "digits"), options.quick)
        if options.picture:
            digit_students.write_picture(study, list(_DIGITS), options.picture)
        ledger.once(
            {"variant": "digits, teacher", "seed": 0}, lambda: study.score(study.load_examples("test").teacher, "test")
        )
    rows = ledger.everything()
    comparisons = [compare(control, rows) for control in CONTROLS]
    finish(
        "paper_parts", options, seeds, [*comparisons, *summarise(rows)], check_targets(rows, comparisons, len(seeds))
    )


if __name__ == "__main__":
    main()
