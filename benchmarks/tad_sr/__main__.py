"""TAD-SR on noisy JPEGs: does each of its losses bring a spiking student closer to the original in a ResNet's features?

`--photos` has the JPEG files of BSD200. DIR keeps the teacher, the students' start and the finished rows, and a
benchmark that was stopped continues there.

python -m workloads.super_resolution collect`. `--held-out` has the 200 JPEG files of
BSD200. DIR keeps all networks and finished rows, and a benchmark that was stopped continues there.

python -m benchmarks.tad_sr DIR --photos FOLDER [--quick] [--json FILE]
"""

from __future__ import annotations

import statistics
from collections.abc import Iterable, Sequence
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path

import numpy as np
import torch
from support.results import finish, make_parser, must

from benchmarks.support.ledger import Ledger, Row
from benchmarks.tad_sr.judge import MEASURES, estimate_interval
from benchmarks.tad_sr.study import REGRESSION_ALONE, DistillationStudy, StudySizes
from workloads.settings import require
from workloads.super_resolution.common.inference import Enlarge
from workloads.super_resolution.common.pretrained import STUDENTS, resolve_path
from workloads.super_resolution.distilled.distillation import multi_step_enlarger, one_step_enlarger
from workloads.super_resolution.distilled.losses import LossWeights
from workloads.super_resolution.distilled.photo_student import load_student

SEEDS, _TUNING_SEED = (1, 2, 3), 0
BICUBIC, SHIPPED, FIRST_STEP, TEACHER = "bicubic", "shipped student", "teacher, first step", "teacher, all steps"
REGRESSION, SCORE, FULL = "regression", "regression + HSD", "regression + HSD + discriminator"
CONTROL = "regression + discriminator"
COMPARISONS = (TEACHER, FIRST_STEP), (SCORE, REGRESSION), (FULL, REGRESSION), (FULL, CONTROL), (FULL, SHIPPED)
"""If TAD-SR works, the first of each pair has the lower distance."""
_OTHER_COMPARISONS = (REGRESSION, SHIPPED), (CONTROL, REGRESSION)
_DISTILLATION_WEIGHTS, _ADVERSARIAL_WEIGHTS = (1.0, 4.0), (0.1, 0.3)
_QUICK = StudySizes(patches=4, patch_size=32, examples=4, teacher_steps=2, start_steps=1, student_steps=2, crop_size=32)


def choose_weights(study: DistillationStudy, ledger: Ledger) -> dict[str, LossWeights]:
    """The weights of each variant. Those of HSD and then of the discriminator are chosen on the validation images."""

    def validate(weights: LossWeights) -> float:
        name = f"validation: HSD {weights.distillation:g}, discriminator {weights.adversarial:g}"

        def measure() -> Row:
            return study.validation.score(study.train_variant(weights, _TUNING_SEED).enlarge)

        row = ledger.once({"variant": name, "seed": _TUNING_SEED}, measure, needed=True)
        return float(statistics.mean(row["distance"]))

    score = min((replace(REGRESSION_ALONE, distillation=weight) for weight in _DISTILLATION_WEIGHTS), key=validate)
    full = min((replace(score, adversarial=weight) for weight in _ADVERSARIAL_WEIGHTS), key=validate)
    return {REGRESSION: REGRESSION_ALONE, SCORE: score, FULL: full, CONTROL: replace(full, distillation=0.0)}


def measure_students(
    study: DistillationStudy, ledger: Ledger, variants: dict[str, LossWeights], seeds: Iterable[int]
) -> None:
    """Add a row for each student and seed."""

    def measure(name: str, seed: int) -> Row:
        return study.test.score(study.train_variant(variants[name], seed).enlarge)

    for name in variants:
        for seed in seeds:
            ledger.once({"variant": name, "seed": seed}, partial(measure, name, seed))


def measure_baselines(study: DistillationStudy, ledger: Ledger) -> None:
    """Add the rows of the methods that have no seed."""
    methods: dict[str, Enlarge] = {
        BICUBIC: lambda _noise, y: y,
        FIRST_STEP: one_step_enlarger(study.teacher),
        TEACHER: multi_step_enlarger(study.teacher),
        SHIPPED: load_student(resolve_path(STUDENTS[4], "student")).enlarge,
    }

    def measure(name: str) -> Row:
        return study.test.score(methods[name])

    for name in methods:
        ledger.once({"variant": name, "seed": 0}, partial(measure, name))


def summarise_methods(rows: Sequence[Row], variants: dict[str, LossWeights]) -> list[Row]:
    """Means over images and seeds, with the weights of the losses."""
    table = []
    for name in dict.fromkeys(row["variant"] for row in rows if "distance" in row):
        own = [row for row in rows if row["variant"] == name]
        means = {key: float(np.mean([row[key] for row in own])) for key in MEASURES}
        weights = {"weights": asdict(variants[name])} if name in variants else {}
        by_seed = [statistics.mean(row["distance"]) for row in own]
        cpu_s = sum(row["cpu_s"] for row in own)
        table.append({"variant": name, **means, "distance_by_seed": by_seed, **weights, "cpu_s": cpu_s})
    return table


def compare_methods(rows: Sequence[Row], first: str, second: str, measure: str) -> Row:
    """The paired difference of two methods, with its interval."""
    by_seed = sorted(rows, key=lambda row: row["seed"])
    a, b = (np.array([row[measure] for row in by_seed if row["variant"] == name]) for name in (first, second))
    difference, low, high = estimate_interval(a - b)
    return {"pair": f"{first} minus {second}", "measure": measure, "difference": difference, "low": low, "high": high}


def main() -> None:
    """Run the benchmark."""
    options = make_parser(__doc__)
    options.add_argument("folder", type=Path, metavar="DIR")
    options.add_argument("--photos", type=Path, required=True, help="folder of the photos")
    options.add_argument("--loss-network", default="timm/resnet18.a1_in1k", help="name on the hub, or file")
    options.add_argument("--judge-network", default="timm/resnet50.a1_in1k", help="name on the hub, or file")
    given = options.parse_args()
    torch.set_num_threads(1)
    sizes, seeds = (_QUICK, SEEDS[:1]) if given.quick else (StudySizes(), SEEDS)
    study = DistillationStudy(given.folder, given.photos, given.loss_network, given.judge_network, sizes)
    ledger = Ledger.open(given.folder / "rows.json")
    setup = {**asdict(sizes), "loss_network": given.loss_network, "judge_network": given.judge_network}
    began = ledger.once({"variant": "setup", "seed": 0}, lambda: setup, needed=True)
    require(setup.items() <= began.items(), f"{given.folder} has a study with other options; use another folder")
    training = ledger.once({"variant": "teacher", "seed": 0}, lambda: {"steps_s": study.train_teacher()}, needed=True)
    variants = choose_weights(study, ledger)
    measure_baselines(study, ledger)
    measure_students(study, ledger, variants, seeds)
    rows = ledger.everything()
    methods = summarise_methods(rows, variants)
    pairs = {
        (*pair, key): compare_methods(rows, *pair, key) for pair in COMPARISONS + _OTHER_COMPARISONS for key in MEASURES
    }
    musts = [
        must(f"{a} minus {b}: distance, upper end of the interval", pairs[a, b, "distance"]["high"], "<=", 0.0)
        for a, b in COMPARISONS
    ]
    cpu_min = (training["steps_s"] + sum(row["cpu_s"] for row in methods)) / 60
    musts.append(must("the whole study, CPU min", cpu_min, "<=", 240))
    finish("tad_sr", given, seeds, [setup, *methods, *pairs.values()], musts, ["scipy"])


if __name__ == "__main__":
    main()
