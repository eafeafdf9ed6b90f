"""Whether a classifier finds rare classes by default, and how validation images chose the rule.

The features of the preset `pretrained` are computed once. Each seed draws another training set from them: traffic signs
and waste as uneven as they are, and blood cells with long tails. The accuracy is that on equally uneven data.

Of the powers that were tried on the validation images, the product has those with the highest sum of both accuracies.
The test images then score the product's heads. Whole runs train on generated images of cracks, and on
all photos of waste and of blood cells.
"""

from __future__ import annotations

import statistics
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path

import torch
from support.results import finish, must

from benchmarks.pretrained.federation import write_tiny_backbone
from benchmarks.pretrained.photos import PhotoSet
from benchmarks.rare_classes.heads import EPSILON, VARIANTS, Heads
from benchmarks.rare_classes.runs import RunData, split_photos, train_and_score, write_cracks
from benchmarks.rare_classes.sets import FeatureSet, draw_long_tail, read_set, score
from benchmarks.support.ledger import Ledger, Row, make_parser

_CASES = {
    "traffic signs": ("gtsrb32", 1),
    "waste": ("trashnet", 1),
    "blood 1:10": ("blood", 10),
    "blood 1:30": ("blood", 30),
}
"""The set of each case, and the ratio by which its classes are thinned."""
_MILD_CASES = {f"blood 1:{ratio:g}": ("blood", ratio) for ratio in (1.5, 2, 3)}
_PRIVATE = f"dp-examples, epsilon {EPSILON}"
_RUN_PHOTOS = {"all waste": "trashnet", "all blood": "blood"}
_GENERATED = "cracks 1:20"
_STATED = "stated sizes"


def measure_case(
    case: str, features: FeatureSet, ratio: float, settings: Mapping[str, str], seed: int
) -> Iterator[Row]:
    """The candidates on the validation images, and the product on the test images."""
    training = draw_long_tail(features.pool, ratio, seed)
    heads, validation, test = Heads(training, settings), features.validation.features, features.test.features
    trials = {("validation", "ridge"): heads.try_ridge(validation)}
    if case not in _MILD_CASES:
        trials |= {
            ("validation", "loss, IID"): heads.try_losses(validation, seed, skewed=False),
            ("validation", "loss, few classes each"): heads.try_losses(validation, seed, skewed=True),
            ("test", "ridge"): heads.fit_ridge(test),
            ("test", "discriminant"): heads.fit_discriminant(test),
            ("test", _PRIVATE): heads.fit_private(test, seed),
        }
    for (part, model), variants in trials.items():
        for variant, logits in variants:
            scores = score(logits, getattr(features, part).labels, training)
            yield {"scored_on": part, "model": model, "set": case, "variant": variant, "seed": seed, **scores}


def measure_runs(
    ledger: Ledger, case: str, data: RunData, out: Path, presets: Mapping[str, Mapping[str, str]], seed: int
) -> Iterator[Row]:
    """Each preset with these settings. Photos get only the default and its opposite, which takes long enough."""
    variants = {name: VARIANTS[name] for name in ("no balancing", "default")}
    if case == _GENERATED:
        variants = {**VARIANTS, _STATED: {"class_sizes": "1,20"}}
    for preset, settings in presets.items():
        for variant, changes in variants.items():
            names = {"scored_on": "test", "model": f"run of {preset}", "set": case, "variant": variant}
            train = partial(train_and_score, data, out, preset, {**settings, **changes}, seed)
            yield ledger.once({**names, "seed": seed}, train, needed=True)


def list_default_targets(rows: Sequence[Row]) -> Iterator[Row]:
    """For each whole run and set, over the seeds."""
    scores: dict[tuple[str, str], dict[str, list[float]]] = {}
    for row in (row for row in rows if row["model"].startswith("run")):
        of_run = scores.setdefault((row["model"], row["set"]), {})
        of_run.setdefault(row["variant"], []).append(100 * row["balanced_accuracy"])
    for (model, case), of_run in scores.items():
        gain = statistics.fmean(of_run["default"]) - statistics.fmean(of_run["no balancing"])
        yield must(f"{model}, {case}: points of balanced accuracy that the default gains", gain, ">=", 0)


def list_targets(rows: Sequence[Row]) -> Iterator[Row]:
    """For each model, over its sets and seeds."""
    yield from list_default_targets(rows)
    rows = [row for row in rows if row["set"] not in _RUN_PHOTOS]

    def find_mean(model: str, variant: str, name: str) -> float:
        chosen = (row for row in rows if (row["scored_on"], row["model"], row["variant"]) == ("test", model, variant))
        return 100 * statistics.fmean(row[name] for row in chosen)

    def find_gain(model: str, variant: str, name: str = "balanced_accuracy") -> float:
        return find_mean(model, variant, name) - find_mean(model, "no balancing", name)

    for model in dict.fromkeys(row["model"] for row in rows if row["scored_on"] == "test"):
        balancing = "default"
        if model in ("run of small", "run of tiny"):  # without a head refit, only the user turns balancing on
            balancing = _STATED
        yield must(f"{model}, {balancing}: points of balanced accuracy gained", find_gain(model, balancing), ">=", 1)
        yield must(f"{model}, {balancing}: points of accuracy lost", -find_gain(model, balancing, "accuracy"), "<=", 5)
        if model.startswith("run"):
            found = find_mean(model, balancing, "balanced_accuracy")
            yield must(f"{model}, {balancing}: balanced accuracy, percent", found, ">=", 75)


def main() -> None:
    """Measure all cases."""
    parser = make_parser(__doc__)
    parser.add_argument("--only-runs", action="store_true", help="measure only the whole runs")
    options = parser.parse_args()
    seeds = (0,) if options.quick else (0, 1, 2)
    cases = {"digits 1:10": ("digits", 10)} if options.quick else _CASES | _MILD_CASES
    if options.only_runs:
        cases = {}
    torch.set_num_threads(1)
    ledger = Ledger.open(options.keep)
    rows: list[Row] = []
    with tempfile.TemporaryDirectory() as folder:
        work = Path(folder)
        settings: dict[str, str] = {}
        if options.quick:
            settings = {"backbone": write_tiny_backbone(work), "size": "16", "stages": "2"}
        sets = {name: read_set(PhotoSet.unpack(name, work), settings) for name in dict(cases.values())}
        for seed in seeds:
            for case, (name, ratio) in cases.items():
                rows += measure_case(case, sets[name], ratio, settings, seed)
            of_runs = {_GENERATED: write_cracks(work / f"cracks-{seed}", seed)}
            if not options.quick:
                of_runs |= {case: split_photos(PhotoSet.unpack(name, work), seed) for case, name in _RUN_PHOTOS.items()}
            presets = {"pretrained": settings, "tiny" if options.quick else "small": {}}
            for case, data in of_runs.items():
                rows += measure_runs(ledger, case, data, work / "runs", presets, seed)
    finish("rare_classes", options, seeds, rows, list(list_targets(rows)))


if __name__ == "__main__":
    main()
