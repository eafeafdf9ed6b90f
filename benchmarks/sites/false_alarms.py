"""How often a site with right labels is named, and how often one with two exchanged classes is found.

Ten sites train, and the first has exchanged its two largest classes. Twenty more sites never train. Each site has 50
images. On even data they are drawn from all classes alike, and on skewed data by shares from a Dirichlet distribution.
"""

from __future__ import annotations

import shutil
from collections.abc import Sequence
from functools import partial
from pathlib import Path

import numpy as np
from support.datasets import cifar10_archive, write_cifar10, write_digits
from support.results import must

import neurofed
from benchmarks.pretrained.federation import describe_run, simulate
from benchmarks.sites.gestures import exchange_classes
from benchmarks.support.ledger import Ledger, Row

_TRAINING_SITES, _ALL_SITES, _IMAGES = 10, 30, 50
_POOL = 150
"""Images of each class. The sites that train draw from other images than the new ones."""
_ALPHA = 0.3
_MOST_FALSE_ALARMS = 0.02


def measure(ledger: Ledger, work: Path, seeds: Sequence[int], quick: bool) -> tuple[list[Row], list[Row]]:
    """The rows and the targets."""
    images = work / "images"
    if not images.exists():
        write_digits(images) if quick else write_cifar10(cifar10_archive(), images, _POOL // 2, _POOL // 2)
    rows = []
    for preset in ("tiny",) if quick else ("pretrained", "tiny"):
        for split in ("even", "skewed"):
            run_seed = partial(_measure_run, images, work / "alarms", preset, split)
            runs = [ledger.once({"preset": preset, "split": split, "seed": n}, partial(run_seed, n)) for n in seeds]
            totals = {name: sum(run[name] for run in runs) for name in ("right_sites", "false_alarms", "found")}
            accuracy = sum(run["accuracy"] for run in runs) / len(runs)
            rows.append({"preset": preset, "split": split, "accuracy": accuracy, "wrong_sites": len(runs), **totals})
    rate = sum(row["false_alarms"] for row in rows) / sum(row["right_sites"] for row in rows)
    return rows, [must("share of the right sites that are named", rate, "<=", _MOST_FALSE_ALARMS)]


def _measure_run(images: Path, folder: Path, preset: str, split: str, seed: int) -> Row:
    shutil.rmtree(folder, ignore_errors=True)
    rng, parts = np.random.default_rng(seed), folder / "parts"
    for number in range(_ALL_SITES):
        _draw_site(images / ("train" if number < _TRAINING_SITES else "test"), parts / f"worker-{number}", split, rng)
    largest = sorted((parts / "worker-0").iterdir(), key=lambda path: (len(list(path.iterdir())), path))[-2:]
    exchange_classes(*largest)
    spec = describe_run(preset, seed, {})
    spec.workers = _TRAINING_SITES
    run = simulate(spec, parts, folder / "runs/run")
    summary = neurofed.evaluate_sites(parts, run=run)
    named = {
        site["site"]: site["scores"][0]["exchanged"] for site in summary["sites"] if not site["scores"][0]["cause"]
    }
    found = set(named.pop("worker-0") or ()) == {path.name for path in largest}
    new = [site["scores"][0]["score"] for site in summary["sites"] if int(site["site"][7:]) >= _TRAINING_SITES]
    alarms = sum(pair is not None for pair in named.values())
    return {"accuracy": sum(new) / len(new), "right_sites": len(named), "false_alarms": alarms, "found": int(found)}


def _draw_site(source: Path, site: Path, split: str, rng: np.random.Generator) -> None:
    classes = sorted(source.iterdir())
    shares = rng.dirichlet([_ALPHA] * len(classes)) if split == "skewed" else np.full(len(classes), 1 / len(classes))
    for folder, count in zip(classes, rng.multinomial(_IMAGES, shares), strict=True):
        files = sorted(folder.iterdir())
        for index in rng.permutation(len(files))[:count]:
            (site / folder.name).mkdir(parents=True, exist_ok=True)
            (site / folder.name / files[index].name).symlink_to(files[index])
