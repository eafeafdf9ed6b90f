"""Five workers fine-tune the converted IMDN on text, blood cells and a camera's pairs: what each run hands over.

A federation is `neurofed run --preset pretrained`, with a process for each worker. Its CPU time is that of all its
processes, without the conversion, which is done once. Each worker holds out one image, and these five choose the model.
Scores are Y-PSNR at x4 on test images that no run has seen. With `--validation`, they are on the images that settings
are chosen on. All data but the text, and the weights, are in `NEUROFED_DATA`.

The best worker alone may take as many steps as the five together. The validation images choose its model, and stop it
when it no longer improves. They also choose the worker and its learning rate, in trials with a fifth of the steps.
`--only-alone` measures only this baseline, and keeps the other rows in the file of `--json`.

python -m benchmarks.pictures.pretrained [--quick] [--json FILE] [--keep FILE] [--seeds N] [--validation]
    [--set KEY=VALUE] [--only-alone]
"""

from __future__ import annotations

import json
import statistics
import sys
import tempfile
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import torch
from support.imdn_source import find_weights
from support.places import data_folder
from support.results import finish, must

import neurofed
from benchmarks.pictures import domains
from benchmarks.pictures.options import parse_options
from benchmarks.support.commands import time_command
from benchmarks.support.ledger import Ledger, Row, mean_of, subtract, summarise
from neuro_engine.chip import Chip
from neuro_engine.core_group import CoreGroup
from neurofed.options.spec import DEFAULT_CHIP
from neurofed.simulation.baselines.stopping import has_stalled, is_best
from workloads.own_data import OwnData, list_examples
from workloads.readers.images import read_image
from workloads.super_resolution import WORKLOAD
from workloads.super_resolution.integer.model import IntegerUpscaler
from workloads.super_resolution.integer.task import IntegerSuperResolution
from workloads.super_resolution.loading import load_network
from workloads.super_resolution.photos.latent import BLOCK
from workloads.super_resolution.photos.pairs import ImagePair
from workloads.super_resolution.photos.patches import downsample_bicubic
from workloads.super_resolution.photos.quality import measure_psnr
from workloads.super_resolution.photos.upsampling import Upsampler, upsample_bicubic
from workloads.super_resolution.settings import Settings

_WRITERS = {"text": domains.write_text, "blood cells": domains.write_blood, "camera": domains.write_camera_pairs}
ALONE = "text, best worker alone"
_LEAD = "text: gain over the best worker alone, dB"
_EVALUATIONS = 10
_QUICK_SETTINGS = {"rounds": "1", "size": "32", "batch_size": "20", "test_size": "32"}


def read_pairs(folder: Path) -> list[ImagePair]:
    """The pairs in a folder, or its images with their bicubic reductions."""
    pairs = []
    for example in list_examples(folder, Settings.takes):
        image = read_image(folder / example.path)
        original = image[: len(image) // BLOCK * BLOCK, : image.shape[1] // BLOCK * BLOCK]
        low = read_image(folder / example.partner) if example.partner else downsample_bicubic(original)
        pairs.append(ImagePair(original, low))
    return pairs


def score_pairs(enlarge: Upsampler, pairs: Sequence[ImagePair]) -> float:
    """The mean PSNR."""
    return statistics.mean(measure_psnr(enlarge(low), original) for original, low in pairs)


@dataclass(frozen=True, slots=True)
class PairDomain:
    """The workers' folders, the preset and settings of their runs, and the pairs to score on, by their set's name."""

    parts: Path
    preset: str
    settings: Mapping[str, str]
    test_sets: Mapping[str, Sequence[ImagePair]]
    validation: Sequence[ImagePair] = ()

    def score(self, enlarge: Upsampler) -> Row:
        """The mean PSNR on each set."""
        return {f"{name}_db": score_pairs(enlarge, pairs) for name, pairs in self.test_sets.items()}

    def federate(self, seed: int) -> Row:
        """Train with all workers, and score the model that the run keeps."""
        command = [sys.executable, "-m", "neurofed", "run", "--workload", WORKLOAD.name, "--preset", self.preset]
        command += ["--data", str(self.parts), "--seed", str(seed)]
        command += [f"--set=workload.{key}={value}" for key, value in self.settings.items()]
        with tempfile.TemporaryDirectory() as runs:
            cpu_s = time_command([*command, "--out", runs, "--run-id", "run"])
            model = neurofed.open_run(Path(runs, "run")).model()
            assert isinstance(model, IntegerUpscaler)
            return {**self.score(model.build_enlarger()), "run_cpu_s": cpu_s}

    def train_alone(self, worker: int, lr_factor: float, seed: int, *, is_trial: bool = False) -> Row:
        """Train on one worker's folder, in this process. A trial is short, and sees only the validation images."""
        preset = WORKLOAD.settings(self.preset, self.settings)
        rounds = preset.rounds * (1 if is_trial else domains.WORKERS)
        changes = {"data": "own", "lr": str(lr_factor * preset.lr), "rounds": str(rounds)}
        settings = WORKLOAD.settings(self.preset, {**self.settings, **changes})
        interval = rounds if is_trial else max(1, rounds // _EVALUATIONS)
        ratings, best = [], {}
        task = IntegerSuperResolution(settings, seed)
        folder = self.parts / f"worker-{worker}"
        task.use_own_data(OwnData(folder, list_examples(folder, settings.takes)))
        model = task.build_model()
        task.calibrate(model)
        cores = CoreGroup(model, Chip.load(DEFAULT_CHIP), tracing=False)
        for round_number in range(1, settings.rounds + 1):
            training = task.start_round(model, worker, domains.WORKERS, round_number)
            for batch in training.batches:
                cores.train_step(batch.inputs, batch.targets, training.loss, training.optimizer)
            if (rounds - round_number) % interval:
                continue
            enlarge = model.build_enlarger()
            ratings.append([score_pairs(enlarge, self.validation)])
            if is_best(ratings):
                best = {"validation_db": ratings[-1][0], "kept_round": round_number}
                best |= {} if is_trial else {**self.score(enlarge), "equal_steps": 1}
            if has_stalled(ratings):
                break
        return best


def measure(ledger: Ledger, found: Mapping[str, PairDomain], start: Upsampler, seeds: Sequence[int]) -> None:
    """Add the rows of the federations, seed after seed."""
    for seed in seeds:
        for name, domain in found.items():
            ledger.once({"variant": f"{name}, bicubic", "seed": 0}, partial(domain.score, upsample_bicubic))
            ledger.once({"variant": f"{name}, round 0", "seed": 0}, partial(domain.score, start))
            ledger.once({"variant": f"{name}, five workers", "seed": seed}, partial(domain.federate, seed))


def measure_alone(ledger: Ledger, text: PairDomain, seeds: Sequence[int]) -> None:
    """Add the trials, and the best worker alone."""

    def try_alone(worker: int, lr_factor: float) -> float:
        key = {"variant": f"text, trial of worker {worker}, rate x{lr_factor:g}", "seed": 0}
        work = partial(text.train_alone, worker, lr_factor, 0, is_trial=True)
        return float(ledger.once(key, work, needed=True)["validation_db"])

    best = max(range(domains.WORKERS), key=partial(try_alone, lr_factor=0.5))
    lr_factor = max((0.5, 1.0), key=partial(try_alone, best))
    for seed in seeds:
        ledger.once({"variant": ALONE, "seed": seed}, partial(text.train_alone, best, lr_factor, seed))


def _check_lead(rows: Sequence[Row]) -> Row:
    lead_db = subtract(*(mean_of(rows, variant, "domain_db") for variant in ("text, five workers", ALONE)))
    return must(_LEAD, lead_db, ">=", 0.5)


def check_targets(rows: Sequence[Row]) -> list[Row]:
    """The targets."""

    def gain(domain: str) -> float | None:
        return subtract(*(mean_of(rows, f"{domain}, {model}", "domain_db") for model in ("five workers", "round 0")))

    text = mean_of(rows, "text, five workers", "domain_db")
    return [
        must("round 0 on Set5, dB", mean_of(rows, "text, round 0", "set5_db"), ">=", 32.0),
        must("text: five workers, dB", text, ">=", 20.7),
        must("text: gain over round 0, dB", gain("text"), ">=", 1.1),
        _check_lead(rows),
        must("Set5 after the training on text, dB", mean_of(rows, "text, five workers", "set5_db"), ">=", 31.5),
        must("blood cells: gain over round 0, dB", gain("blood cells"), ">=", 0.4),
        must("pairs of a camera: gain over round 0, dB", gain("camera"), ">=", 0.6),
        must("slowest run of five workers, CPU s", max(row.get("run_cpu_s", 0.0) for row in rows), "<=", 240),
    ]


def main() -> None:
    """Run the benchmark."""
    given = parse_options(__doc__, has_baseline=True)
    torch.set_num_threads(1)
    ledger = Ledger.open(given.keep)
    seeds = range(1 if given.quick else given.seeds)
    others = {} if given.quick or given.validation else {"set5": read_pairs(data_folder() / "sr" / "Set5")}
    with tempfile.TemporaryDirectory() as work:
        weights = str(find_weights(Path(work), quick=given.quick))
        settings = {"backbone": weights, **(_QUICK_SETTINGS if given.quick else {})}
        settings |= dict(pair.split("=", 1) for pair in given.set)
        found = {}
        for name in ["text"] if given.quick or given.only_alone else _WRITERS:
            folder = Path(work, name)
            _WRITERS[name](folder)
            scored = read_pairs(folder / ("validation" if given.validation else "test"))
            validation = read_pairs(folder / "validation") if name == "text" else ()
            found[name] = PairDomain(folder / "parts", "pretrained", settings, {"domain": scored, **others}, validation)
        if not given.only_alone:
            measure(ledger, found, load_network(weights).build_enlarger(), seeds)
        measure_alone(ledger, found["text"], seeds)
    rows = ledger.everything()
    if not given.only_alone:
        finish("pictures.pretrained", given, seeds, summarise(rows), check_targets(rows))
        return
    stored = json.loads(given.json.read_text())
    table = [row for row in stored["rows"] if "alone" not in row["variant"] and "trial" not in row["variant"]]
    table += summarise([row for row in rows if row["variant"] == ALONE or "trial" in row["variant"]])
    targets = [_check_lead(table) if "alone" in target["name"] else target for target in stored["must"]]
    finish("pictures.pretrained", given, seeds, table, targets)


if __name__ == "__main__":
    main()
