"""Five workers fine-tune the converted IMDN on text, blood cells and a camera's pairs: what each run hands over.

A federation is `neurofed run --preset pretrained`, with a process for each worker. Its CPU time is that of all its
processes, without the conversion, which is done once. Each worker holds out one image, and these five choose the model.
Scores are Y-PSNR at x4 on test images that no run has seen. With `--validation`, they are on the images that settings
are chosen on. All data but the text, and the weights, are in `NEUROFED_DATA`.

A worker alone takes the steps that it takes in the federation, and its last model is scored. All five train with the
first seed. The best on the test images also trains at half the learning rate, and with the other seeds.

python -m benchmarks.pictures.pretrained [--quick] [--json FILE] [--keep FILE] [--seeds N] [--validation]
    [--set KEY=VALUE]
"""

from __future__ import annotations

import os
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import torch

import neurofed
from benchmarks.pictures import domains
from benchmarks.pictures.imdn_source import find_weights
from benchmarks.pictures.options import parse_options
from benchmarks.support.common import data_folder, finish, must
from benchmarks.support.ledger import Ledger, Row, mean_of, subtract, summarise
from neuro_engine.chip import Chip
from neuro_engine.core_group import CoreGroup
from neurofed.options.spec import DEFAULT_CHIP
from workloads.data.images import read_image
from workloads.own_data import OwnData, list_examples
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

    def score(self, enlarge: Upsampler) -> Row:
        """The mean PSNR on each set."""
        return {f"{name}_db": score_pairs(enlarge, pairs) for name, pairs in self.test_sets.items()}

    def federate(self, seed: int) -> Row:
        """Train with all workers, and score the model that the run keeps."""
        command = [sys.executable, "-m", "neurofed", "run", "--workload", WORKLOAD.name, "--preset", self.preset]
        command += ["--data", str(self.parts), "--seed", str(seed)]
        command += [f"--set=workload.{key}={value}" for key, value in self.settings.items()]
        with tempfile.TemporaryDirectory() as runs:
            before = os.times()
            subprocess.run([*command, "--out", runs, "--run-id", "run"], check=True, stdout=subprocess.DEVNULL)
            after = os.times()
            model = neurofed.open_run(Path(runs, "run")).model()
            cpu_s = after.children_user + after.children_system - before.children_user - before.children_system
            assert isinstance(model, IntegerUpscaler)
            return {**self.score(model.build_enlarger()), "run_cpu_s": cpu_s}

    def train_alone(self, worker: int, lr_factor: float, seed: int) -> Row:
        """Train on one worker's folder, in this process."""
        lr = lr_factor * WORKLOAD.settings(self.preset, self.settings).lr
        settings = WORKLOAD.settings(self.preset, {**self.settings, "data": "own", "lr": str(lr)})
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
        return self.score(model.build_enlarger())


def measure(ledger: Ledger, found: Mapping[str, PairDomain], start: Upsampler, seeds: Sequence[int]) -> None:
    """Add all rows, seed after seed."""

    def train_alone(worker: int, lr_factor: float = 1.0, seed: int = 0) -> float:
        key = {"variant": f"text, worker {worker} alone, rate x{lr_factor:g}", "seed": seed}
        work = partial(found["text"].train_alone, worker, lr_factor, seed)
        return float(ledger.once(key, work, needed=True)["domain_db"])

    for seed in seeds:
        for name, domain in found.items():
            ledger.once({"variant": f"{name}, bicubic", "seed": 0}, partial(domain.score, upsample_bicubic))
            ledger.once({"variant": f"{name}, round 0", "seed": 0}, partial(domain.score, start))
            ledger.once({"variant": f"{name}, five workers", "seed": seed}, partial(domain.federate, seed))
        best = max(range(domains.WORKERS), key=train_alone)
        train_alone(best, max((1.0, 0.5), key=partial(train_alone, best)), seed)


def check_targets(rows: Sequence[Row]) -> list[Row]:
    """The targets."""

    def gain(domain: str) -> float | None:
        return subtract(*(mean_of(rows, f"{domain}, {model}", "domain_db") for model in ("five workers", "round 0")))

    text = mean_of(rows, "text, five workers", "domain_db")
    alone = max(row["domain_db"] for row in summarise(rows) if "alone" in row["variant"])
    return [
        must("round 0 on Set5, dB", mean_of(rows, "text, round 0", "set5_db"), ">=", 32.0),
        must("text: five workers, dB", text, ">=", 20.7),
        must("text: gain over round 0, dB", gain("text"), ">=", 1.1),
        must("text: gain over the best worker alone, dB", subtract(text, alone), ">=", 0.5),
        must("Set5 after the training on text, dB", mean_of(rows, "text, five workers", "set5_db"), ">=", 31.5),
        must("blood cells: gain over round 0, dB", gain("blood cells"), ">=", 0.4),
        must("pairs of a camera: gain over round 0, dB", gain("camera"), ">=", 0.6),
        must("slowest run of five workers, CPU s", max(row.get("run_cpu_s", 0.0) for row in rows), "<=", 240),
    ]


def main() -> None:
    """Run the benchmark."""
    given = parse_options(__doc__)
    torch.set_num_threads(1)
    ledger = Ledger.open(given.keep)
    seeds = range(1 if given.quick else given.seeds)
    others = {} if given.quick or given.validation else {"set5": read_pairs(data_folder() / "sr" / "Set5")}
    with tempfile.TemporaryDirectory() as work:
        weights = str(find_weights(Path(work), quick=given.quick))
        settings = {"backbone": weights, **(_QUICK_SETTINGS if given.quick else {})}
        settings |= dict(pair.split("=", 1) for pair in given.set)
        found = {}
        for name in ["text"] if given.quick else _WRITERS:
            folder = Path(work, name)
            _WRITERS[name](folder)
            scored = read_pairs(folder / ("validation" if given.validation else "test"))
            found[name] = PairDomain(folder / "parts", "pretrained", settings, {"domain": scored, **others})
        measure(ledger, found, load_network(weights).build_enlarger(), seeds)
    rows = ledger.everything()
    finish("pictures.pretrained", given, seeds, summarise(rows), check_targets(rows))


if __name__ == "__main__":
    main()
