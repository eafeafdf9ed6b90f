"""Five workers fine-tune the shipped student on a special domain: the gain, and what it costs on other images.

Each run has the preset `photos`, and is simulated in this process. Its CPU time includes the workers' evaluations. The
scores are Y-PSNR at x4 on test images that no run has seen. `jpeg` is with noise of 5 grey levels and JPEG quality 60.
`steel` and Set5 are in `NEUROFED_DATA`. With `--validation`, the scores are on the images that settings are chosen on.

A worker alone takes the steps of all five, at the learning rate that suits it better, and its held-out images choose
its model. All five train with the first seed, and the best on the test images also with the others.

python -m benchmarks.pictures.federation [--quick] [--json FILE] [--keep FILE] [--seeds N] [--validation]
    [--set KEY=VALUE]
"""

from __future__ import annotations

import shutil
import tempfile
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import numpy as np
import torch

import neurofed
from benchmarks.pictures import domains
from benchmarks.pictures.options import parse_options
from benchmarks.pictures.shipped import DEGRADATIONS, NOISY_JPEG
from benchmarks.support.common import data_folder, finish, must
from benchmarks.support.ledger import Ledger, Row, mean_of, subtract, summarise
from neurofed.local_fleet import LocalData
from neurofed.simulation import run as simulation
from workloads.super_resolution import WORKLOAD
from workloads.super_resolution.distilled.task import SuperResolution
from workloads.super_resolution.photos import images
from workloads.super_resolution.photos.latent import BLOCK
from workloads.super_resolution.photos.patches import downsample_bicubic
from workloads.super_resolution.photos.quality import measure_psnr
from workloads.super_resolution.photos.upsampling import Upsampler, upsample_bicubic

_PRESET, _DATA = "photos", "domain"
_ALONE_LR_FACTOR = 0.5
"""No average over workers damps the noise of a worker alone."""
_QUICK_SETTINGS = {"rounds": "1", "size": "32", "own_patches": "1", "batch_size": "20", "test_size": "32"}


@dataclass(frozen=True, slots=True)
class ImageDomain:
    """The folder of a domain, the settings of its runs, and the images to score on, by the name of their set."""

    folder: Path
    settings: Mapping[str, str]
    test_sets: Mapping[str, Sequence[images.Image]]

    def score(self, enlarge: Upsampler, *, with_jpeg: bool = True) -> Row:
        """The mean PSNR on each set."""
        rng, row = np.random.default_rng(0), {}
        for name, originals in self.test_sets.items():
            clean = [downsample_bicubic(original) for original in originals]
            inputs = {f"{name}_db": clean}
            if with_jpeg:
                inputs[f"{name}_jpeg_db"] = [DEGRADATIONS[NOISY_JPEG](low, rng) for low in clean]
            for key, lows in inputs.items():
                row[key] = float(np.mean(list(map(measure_psnr, map(enlarge, lows), originals))))
        return row

    def score_shipped(self) -> Row:
        """The scores of the model that each run begins with."""
        task = SuperResolution(WORKLOAD.settings(_PRESET, {}), 0)
        task.calibrate(model := task.build_model())
        return self.score(task.enlarger(model.eval()))

    def federate(self, seed: int) -> Row:
        """Train with all workers."""
        enlarge, cpu_s = _simulate(self.folder / "parts", seed, self.settings)
        return {**self.score(enlarge), "run_cpu_s": cpu_s}

    def train_alone(self, worker: int, seed: int) -> Row:
        """Train with one worker."""
        preset = WORKLOAD.settings(_PRESET, self.settings)
        changes = {"lr": str(_ALONE_LR_FACTOR * preset.lr), "rounds": str(domains.WORKERS * preset.rounds)}
        with tempfile.TemporaryDirectory() as parts:
            shutil.copytree(self.folder / "parts" / f"worker-{worker}", Path(parts, "worker-0"))
            enlarge, cpu_s = _simulate(Path(parts), seed, {**self.settings, **changes})
        return {**self.score(enlarge, with_jpeg=False), "run_cpu_s": cpu_s}


def _simulate(parts: Path, seed: int, settings: Mapping[str, str]) -> tuple[Upsampler, float]:
    """The model of a run on the workers' folders in `parts`, and the run's CPU time."""
    workers, changed = len(list(parts.iterdir())), {f"workload.{key}": value for key, value in settings.items()}
    spec = neurofed.run_spec(WORKLOAD.name, preset=_PRESET, workers=workers, seed=seed, data=_DATA, settings=changed)
    data, options = LocalData(_DATA, parts), simulation.SimulationOptions(workers, (spec.chip,))
    with tempfile.TemporaryDirectory() as runs:
        began_s, folder = time.process_time(), Path(runs, "run")
        simulation.train(simulation.begin(folder, spec, options, data), options, data=data)
        cpu_s, run = time.process_time() - began_s, neurofed.open_run(folder)
        if run.state != "completed":
            raise RuntimeError(f"the run has not completed: {run.report['reason']}")
        task = SuperResolution(run.settings(), seed)
        weights = {name: tensor.numpy() for name, tensor in run.model().state_dict().items()}
    return task.enlarger(task.load_model(weights)), cpu_s


def _read_images(folder: Path) -> list[images.Image]:
    return [x[: len(x) // BLOCK * BLOCK, : x.shape[1] // BLOCK * BLOCK] for _, x in images.iter_folder(folder)]


def measure(ledger: Ledger, found: Mapping[str, ImageDomain], seeds: Sequence[int]) -> None:
    """Add all rows, seed after seed."""
    text, workers = found["text"], list(range(domains.WORKERS))

    def train_alone(worker: int, seed: int) -> float:
        key = {"variant": f"text, worker {worker} alone", "seed": seed}
        return float(ledger.once(key, partial(text.train_alone, worker, seed), needed=True)["domain_db"])

    for seed in seeds:
        for name, domain in found.items():
            ledger.once({"variant": f"{name}, bicubic", "seed": 0}, partial(domain.score, upsample_bicubic))
            ledger.once({"variant": f"{name}, shipped", "seed": 0}, domain.score_shipped)
            ledger.once({"variant": f"{name}, five workers", "seed": seed}, partial(domain.federate, seed))
        workers = [max(workers, key=partial(train_alone, seed=seed))]


def check_targets(rows: Sequence[Row]) -> list[Row]:
    """The targets."""

    def gain_over(domain: str, other: str) -> float | None:
        return subtract(*(mean_of(rows, f"{domain}, {model}", "domain_db") for model in ("five workers", other)))

    over_alone = [gain_over("text", f"worker {worker} alone") for worker in range(domains.WORKERS)]
    return [
        must("text: gain over the shipped model, dB", gain_over("text", "shipped"), ">=", 0.8),
        must("steel: gain over the shipped model, dB", gain_over("steel", "shipped"), ">=", 0.2),
        must("text: gain over the best worker alone, dB", min(filter(None, over_alone), default=None), ">=", 0.01),
        must(
            "slowest run of five workers, CPU s",
            max(row["run_cpu_s"] for row in rows if "five workers" in row["variant"]),
            "<=",
            300,
        ),
    ]


def main() -> None:
    """Run the benchmark."""
    given = parse_options(__doc__)
    torch.set_num_threads(1)
    settings = {**(_QUICK_SETTINGS if given.quick else {}), **dict(pair.split("=", 1) for pair in given.set)}
    writers = {"text": domains.write_text, **({} if given.quick else {"steel": domains.write_steel})}
    others = {} if given.quick or given.validation else {"set5": _read_images(data_folder() / "sr" / "Set5")}
    ledger, seeds, found = Ledger.open(given.keep), range(1 if given.quick else given.seeds), {}
    with tempfile.TemporaryDirectory() as work:
        for name, write in writers.items():
            write(folder := Path(work, name))
            scored = _read_images(folder / ("validation" if given.validation else "test"))
            found[name] = ImageDomain(folder, settings, {"domain": scored[:1] if given.quick else scored, **others})
        measure(ledger, found, seeds)
    rows = ledger.everything()
    finish("pictures.federation", given, seeds, summarise(rows), check_targets(rows))


if __name__ == "__main__":
    main()
