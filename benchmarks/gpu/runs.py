"""Whole runs on a GPU, as users start them."""

from __future__ import annotations

import json
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, cast

import torch
import torch.nn.functional as F
from support.esrgan_source import find_weights
from support.results import must
from torch import nn

import neurofed
from benchmarks.binary_resnet.runs import deal_images, unpack_cifar10
from benchmarks.fine_tuning.runs import score_model
from benchmarks.gpu import fedavg
from benchmarks.gpu.parts import Bench, PartResult, set_up_torch, time_call, time_in_turns
from benchmarks.preset_step.cases import NETS, OURS, Setup
from benchmarks.simulate import workload as small
from benchmarks.support.snn import peers
from neuro_engine.network import SpikingNetwork
from neurofed import metrics
from workloads.training import device as process_device

_CLIENTS, _PROCESSES = 100, (1, 8)
_PAPER_ACCURACY = 0.855
_LONG_RUN = {"size": "64", "batch_size": "64"}
_LONG_ROUNDS = 30


def run_command(bench: Bench, *arguments: object, environment: Mapping[str, str] = os.environ) -> dict[str, Any]:
    """The report of a command that trains, with its wall time from start to end as `command_s`."""
    command = [sys.executable, "-m", "neurofed", *map(str, arguments), f"--out={bench.work / 'runs'}", "--json"]
    began_s = time.perf_counter()
    done = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True, env=environment)
    return {**json.loads(done.stdout), "command_s": time.perf_counter() - began_s}


def _measure_later_rounds(report: Mapping[str, Any]) -> float:
    """The median seconds of a round. The first one compiles and captures."""
    return float(statistics.median(row["wall_s"] for row in report["rounds"][1:]))


def _prepare_gestures(work: Path) -> list[str]:
    from benchmarks.real_video import clip_sets  # needs the extra video

    parts = clip_sets.give_each_person_a_worker(clip_sets.unpack(clip_sets.GESTURES, work), work / "people")
    return ["--workload=tclsta", "--preset=fine-tuned", f"--data={parts}"]


def _prepare_camera_pairs(work: Path) -> list[str]:
    from benchmarks.pictures.perceptual import write_parts

    write_parts(work / "parts")
    backbone = f"--set=workload.backbone={find_weights(work, quick=False)}"
    return ["--workload=super-resolution", "--preset=perceptual", f"--data={work / 'parts'}", backbone]


@dataclass(frozen=True)
class WholeRun:
    """A part of the benchmark: five real workers train a preset of the README on the GPU, and on one core each.

    The peers are FedAvg loops with the ReLU network `net` of `benchmarks.preset_step`. They make as many steps as the
    workers, but their batches are ready, and they neither send nor score a model.
    """

    name: str
    net: str
    prepare: Callable[[Path], list[str]]
    metric: str

    def __call__(self, bench: Bench) -> PartResult:
        """A short run first fills the caches of examples and of compiled kernels."""
        options = ["run", *self.prepare(bench.work), "--seed=0"]
        gpu = str(bench.device)
        reports = {gpu: run_command(bench, *options, "--rounds=2", f"--device={gpu}")}
        if not bench.quick:
            with bench.alone():
                reports = {name: run_command(bench, *options, f"--device={name}") for name in ("cpu", gpu)}
        rows = [self._describe(report, name) for name, report in reports.items()]
        return PartResult([*rows, *self._time_peers(bench, reports[gpu])], [])

    def _time_peers(self, bench: Bench, report: Mapping[str, Any]) -> list[dict[str, Any]]:
        steps = [int(worker["metrics"][metrics.STEPS]) for worker in report["rounds"][-1]["workers"]]
        contestants = NETS[self.net].prepare(Setup(bench.work, {}, bench.quick))
        loops = {name: partial(fedavg.run_peer_round, one, steps) for name, one in contestants.items() if name != OURS}
        rounds_s = {name: statistics.median(turns_s) for name, turns_s in time_in_turns(loops, bench, 1).items()}
        ours_s = _measure_later_rounds(report)
        return [
            {"run": self.name, "contestant": name, "steps": sum(steps), "round_s": s, "our_speed": s / ours_s}
            for name, s in rounds_s.items()
        ]

    def _describe(self, report: Mapping[str, Any], device: str) -> dict[str, Any]:
        return {
            "run": self.name,
            "device": device,
            "command_s": report["command_s"],
            "rounds": len(report["rounds"]),
            "round_s": _measure_later_rounds(report),
            "metric": self.metric,
            "first_score": report["initial"]["metrics"][self.metric],
            "last_score": report["rounds"][-1]["metrics"][self.metric],
        }


WHOLE_RUNS = (
    WholeRun("gestures", "gestures", _prepare_gestures, metrics.ACCURACY),
    WholeRun("perceptual", "super-resolution, perceptual", _prepare_camera_pairs, metrics.TEXTURE),
)


class _SpikingJellyLoop:
    """FedAvg of the small network, as a user of SpikingJelly would write it. All data are on the GPU."""

    def __init__(self, clients: int, device: torch.device) -> None:
        self._adapter = adapter = peers.ADAPTERS["SpikingJelly"]()
        conv, flatten = adapter.layers.Conv2d(3, 8, 3, 4), adapter.layers.Flatten()
        self._model = nn.Sequential(conv, adapter.neuron(), flatten, adapter.layers.Linear(512, small.CLASSES))
        self._parameters: list[torch.Tensor] = list(self._model.to(device).parameters())
        self._optimizer = torch.optim.SGD(self._parameters, small.LR)
        self._data = [[x.to(device) for x in small.block(client)] for client in range(clients)]

    def run_round(self) -> None:
        fedavg.run_round(self._parameters, [partial(self._train, *block) for block in self._data])

    def _train(self, inputs: torch.Tensor, targets: torch.Tensor) -> None:
        for x, y in zip(inputs.split(small.BATCH, 1), targets.split(small.BATCH), strict=True):
            self._optimizer.zero_grad()
            F.cross_entropy(self._adapter.run(self._model, x), y).backward()
            self._optimizer.step()


def simulate_small_clients(bench: Bench) -> PartResult:
    """A round of many small clients in one process and in several, next to a loop with SpikingJelly."""
    small.install(bench.work / "package")
    path = os.pathsep.join(filter(None, (str(bench.work / "package"), os.environ.get("PYTHONPATH"))))
    clients = 8 if bench.quick else _CLIENTS
    options = ["simulate", f"--workload={small.NAME}", "--preset=small", f"--clients={clients}", "--rounds=4"]

    def simulate(processes: int) -> dict[str, Any]:
        asked = f"--processes={processes}", f"--device={bench.device}"
        return run_command(bench, *options, *asked, environment=os.environ | {"PYTHONPATH": path})

    set_up_torch("SpikingJelly")
    loop = _SpikingJellyLoop(clients, bench.device)
    loop.run_round()
    reports, loop_s = {}, []
    with bench.alone():
        for processes in _PROCESSES:
            reports[processes] = simulate(processes)
            loop_s.append(time_call(loop.run_round, 1, bench.device))
    rounds_s = {f"NeuroFed, --processes {n}": _measure_later_rounds(report) for n, report in reports.items()}
    speed = min(loop_s) / min(rounds_s.values())
    rounds_s["SpikingJelly"] = min(loop_s)
    models = {report["final"]["model_sha256"] for report in reports.values()}
    rows = [{"run": f"{clients} small clients", "contestant": name, "round_s": s} for name, s in rounds_s.items()]
    musts = [
        must("small clients: speed over a FedAvg loop with SpikingJelly", speed, ">=", 3.0),
        must("small clients: different models for different numbers of processes", len(models) - 1, "==", 0),
    ]
    return PartResult(rows, musts)


def train_binary_resnet(bench: Bench) -> PartResult:
    """`resnet18` on CIFAR-10, with five workers. Their held-out images choose the round, and only that is tested."""
    photos = unpack_cifar10(bench.work)
    parts = deal_images(photos, 50 if bench.quick else 1)
    report = run_command(
        bench, "simulate", "--workload=image-classification", "--preset=resnet18", f"--data={parts}", "--seed=0",
        f"--rounds={2 if bench.quick else _LONG_ROUNDS}", "--strategy=fedavgm", "--set=strategy.momentum=0.6",
        *(f"--set=workload.{key}={value}" for key, value in _LONG_RUN.items()),
        "--clients=5", "--processes=5", f"--device={bench.device}",
    )  # fmt: skip
    run = neurofed.open_run(bench.work / "runs" / report["run_id"])
    model = cast(SpikingNetwork, run.model("best"))
    process_device.place(model)
    accuracy = score_model(run.task(), model, photos.list_test())
    row = {
        "run": "resnet18 on CIFAR-10 (JPEG)",
        "settings": _LONG_RUN,
        "command_s": report["command_s"],
        "held_out_by_round": [one["accuracy"] for one in report["rounds"]],
        "chosen_round": report["best"]["round"],
        "accuracy": accuracy,
        "training_j_modelled": report["final"]["energy_j"],
    }
    return PartResult([row], [must("resnet18 with binary spikes, test accuracy", accuracy, ">=", _PAPER_ACCURACY)])
