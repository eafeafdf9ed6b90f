"""Runs of `neurofed simulate` on real data, and what each one adds to the results."""

from __future__ import annotations

import io
import json
import statistics
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from contextlib import redirect_stdout, suppress
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any

from support.datasets import cifar10_archive, write_cifar10

from benchmarks.pretrained.federation import read_usage
from benchmarks.published import spikingjelly_loop
from benchmarks.support.boards import start_boards
from benchmarks.support.ledger import Row
from neuro_engine.chip import Chip
from neuro_engine.core_group import CoreGroup
from neurofed.cli.simulate import simulate
from neurofed.options.spec import default_spec
from workloads import registry
from workloads.base import FederatedTask

FEDSNN = "fedsnn-cifar10"
QUICK = {"width": 0.05, "channels": 4, "size": 8, "steps": 2, "rounds": 1, "local_epochs": 1, "batch_size": 128}
"""Settings that make any run take seconds."""
_DAY_S = 86_400
CURVES = ("accuracy", "bytes", "energy_j")
"""What `curves` has for each round: measured, counted in both directions, and modelled for chips and links."""


@dataclass(frozen=True, slots=True)
class Training:
    """The arguments of `neurofed simulate`."""

    preset: str
    settings: Mapping[str, object]
    seed: int = 0
    options: str = ""
    workload: str = "image-classification"

    def report(self, out: Path | None = None) -> dict[str, Any]:
        """Train in this process, so that its CPU time is that of the whole run. `out` keeps the run's folder."""
        chosen = f"--workload {self.workload} --preset {self.preset} --seed {self.seed} {self.options}".split()
        chosen += [f"--set=workload.{name}={value}" for name, value in self.settings.items()]
        with tempfile.TemporaryDirectory() as folder, redirect_stdout(io.StringIO()) as text, suppress(SystemExit):
            simulate.main([*chosen, "--processes", "1", "--json", "--out", str(out or folder)], standalone_mode=False)
        report: dict[str, Any] = json.loads(text.getvalue())
        if report["exit_code"]:
            raise RuntimeError(f"{self}: {report['reason']}")
        return report

    def task(self) -> FederatedTask:
        """The task of the run."""
        workload = registry.load(self.workload)
        given = {name: str(value) for name, value in self.settings.items()}
        if given.get("partition") == "dirichlet":
            given.setdefault("min_partition_size", str(registry.MIN_PARTITION_SIZE))
        return workload.prepare(workload.settings(self.preset, given), self.seed)


@cache
def cifar10(folder: Path, train: int, test: int) -> dict[str, object]:
    """Write so many images for training and for the test below a folder. Returns the settings that name them."""
    archive = cifar10_archive()
    if not archive.is_file():
        sys.exit(f"CIFAR-10 is missing: there is no {archive}; set NEUROFED_DATA, or use --quick")
    return {"data": "folder", "folder": write_cifar10(archive, folder / f"{train}-{test}", train // 10, test // 10)}


def accuracy(training: Training) -> Row:
    """The last model's accuracy, the density of the convolutions' gradients, and the modelled energy of the run."""
    final = training.report()["final"]
    densities = [density for layer, density in final["gradient_densities"].items() if layer.startswith("conv")]
    return {
        "accuracy": final["accuracy"],
        "gradient_density": statistics.mean(densities),
        "energy_j": final["energy_j"],
    }


def curves(training: Training) -> Row:
    """Accuracy after each round, with the bytes and the energy up to then."""
    points, sent_bytes, energy_j = [], 0, 0.0
    for one in training.report()["rounds"]:
        sent_bytes += one["bytes_up"] + one["bytes_down"]
        energy_j += one["energy_j"] + one["link_j"]
        points.append((one["accuracy"], sent_bytes, energy_j))
    return {**dict(zip(CURVES, points[-1], strict=True)), "curve": points}


def peer_model(task: FederatedTask, report: Mapping[str, Any]) -> spikingjelly_loop.PeerNetwork:
    """Repeat a run in SpikingJelly, with the clients that its report names for each round."""
    model = spikingjelly_loop.initial_model(task)
    # Partitions go to the workers in the order of their names: worker-10 comes before worker-2
    names = sorted(f"worker-{index}" for index in range(report["workers"]))
    for one in report["rounds"]:
        chosen = [names.index(worker["name"]) for worker in one["workers"]]
        spikingjelly_loop.train_round(model, task, chosen, report["workers"], one["round"])
    return model


def compare_with_peer(training: Training) -> Row:
    """Our run, then the same in SpikingJelly. Both read the images and calibrate.

    Ours evaluates the model of each round. The loop evaluates only the last, which shortens its time.
    """
    began_s = time.process_time()
    report = training.report()
    ours_s = time.process_time() - began_s
    task = training.task()
    scores = task.evaluate(peer_model(task, report))
    return {
        "accuracy": report["final"]["accuracy"],
        "peer_accuracy": scores["accuracy"],
        "round_s": ours_s / len(report["rounds"]),
        "time_over_peer": ours_s / (time.process_time() - began_s - ours_s),
    }


def time_steps_with_peer(training: Training) -> Row:
    """Median CPU time of three training steps, in turn with SpikingJelly's, after one that warms up."""
    task = training.task()
    ours = task.build_model()
    task.calibrate(ours)
    peer, group = (
        spikingjelly_loop.PeerNetwork(ours.layers),
        CoreGroup(ours, Chip.load("core20_28nm"), precision=task.precision),
    )
    optimizer, peer_optimizer = task.optimizer(ours), task.optimizer(peer)
    ours_s, ratios = [], []
    for epoch in range(4):
        batch, began_s = next(task.train_batches(0, 1, 1, epoch)), time.process_time()
        group.train_step(batch.inputs, batch.targets, task.loss, optimizer)
        ours_s.append(time.process_time() - began_s)
        spikingjelly_loop.train_step(peer, task, batch, peer_optimizer)
        ratios.append(ours_s[-1] / (time.process_time() - began_s - ours_s[-1]))
    return {"step_s": statistics.median(ours_s[1:]), "time_over_peer": statistics.median(ratios[1:])}


def measure_worker(training: Training, local_steps: int = 0, scores: Sequence[str] = ()) -> Row:
    """Peak memory and CPU time of a real worker's process that has all images, in one round, and the named scores."""
    run = default_spec()
    run.workload, run.preset, run.workers, run.rounds = training.workload, training.preset, 1, 1
    run.local_steps, run.round_timeout_s = local_steps, _DAY_S
    run.settings.update({name: str(value) for name, value in training.settings.items()})
    allowed = [f"--allow={run.settings['folder']}"] if "folder" in run.settings else []
    with tempfile.TemporaryDirectory() as folder, start_boards(Path(folder), {}, 1, allowed) as boards:
        report = boards.train(run).report
        worker_s, peak_mib = read_usage(boards.processes[1].pid)
    return {"peak_mib": peak_mib, "worker_s": worker_s, **{name: report["final"][name] for name in scores}}
