"""A program that times training steps on request. It runs with this checkout's code, or with that of version 0.8.

Its arguments are a folder for data, the build of the kernels, and `quick` or `full`. A line of its input is
`prepare NETWORK` or `steps COUNT`. It answers each with the CPU seconds that it took.
"""

from __future__ import annotations

import gc
import itertools
import os
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from unittest.mock import patch

os.environ.setdefault("OMP_WAIT_POLICY", "passive")  # before torch loads, as in a worker

import torch
import torch.nn.functional as F

# Only names that version 0.8 has, too
from benchmarks import preset_step, train_step
from benchmarks.pictures.step import prepare_steps
from benchmarks.support.snn.cases import SpeedCase, build_case
from neuro_engine.chip import Chip
from neuro_engine.core_group import CoreGroup
from neuro_engine.kernels import build
from neuro_engine.threads import use_threads
from neuro_engine.trace import Trace
from worker.memory import reuse_heap
from workloads import registry
from workloads.task import as_task
from workloads.training.optimizers import spare_compiler

StepFunction = Callable[[], object]
_BATCHES = 8
_LR = 1e-5
"""So low that the firing rates stay as they are."""
_DEMO_WORKERS = 5


def build_signs() -> SpeedCase:
    """The network of `traffic-signs`, with the preset's batch of 32."""
    case = build_case("traffic-signs")
    images = torch.cat([case.inputs[0], case.inputs[0].flip(2)])
    return SpeedCase(case.network, images.expand(len(case.inputs), *images.shape), case.targets.repeat(2))


def _prepare_shifted(case: SpeedCase) -> StepFunction:
    """A worker's step on shifted copies of a batch. With one batch, the processor would learn its branches."""
    distinct_steps = case.inputs[:1] if case.inputs.stride(0) == 0 else case.inputs
    shifted = [distinct_steps.roll((k, 3 * k), (-2, -1)).expand(case.inputs.shape) for k in range(_BATCHES)]
    group, of_round = CoreGroup(case.network, Chip.load("core20_28nm")), Trace()
    upcoming, optimizer = itertools.cycle(shifted), torch.optim.Adam(case.network.parameters(), _LR, fused=True)

    def step() -> None:
        nonlocal of_round
        of_round += group.train_step(next(upcoming), case.targets, F.cross_entropy, optimizer).trace or Trace()

    return step


def _prepare_demo() -> StepFunction:
    workload = registry.load("video-classification")
    task = as_task(workload.prepare(workload.settings("small", {}), 0))
    return preset_step._prepare_worker_step(task, _DEMO_WORKERS)[0]


def list_networks(work: Path, *, quick: bool) -> dict[str, Callable[[], StepFunction]]:
    """By name, the functions that prepare a step."""
    ours = preset_step.OURS

    def prepare_upscaling(preset: str) -> StepFunction:
        return prepare_steps(preset, work, quick=quick)[0]

    return {
        "demo": _prepare_demo,
        "events": lambda: _prepare_shifted(build_case("events")),
        "traffic-signs": lambda: _prepare_shifted(build_signs()),
        "resnet18": lambda: preset_step.prepare_deep(work, "resnet18")[ours],
        "resnet18-counts": lambda: preset_step.prepare_deep(work, "resnet18-counts")[ours],
        "fine-tuned": lambda: preset_step.prepare_fine_tuned(work, quick=quick)[ours],
        "gestures": lambda: preset_step.prepare_gestures(work)[ours],
        "super-resolution, pretrained": partial(prepare_upscaling, "pretrained"),
        "super-resolution, perceptual": partial(prepare_upscaling, "perceptual"),
        "depthwise": lambda: train_step.make_our_step(build_case("depthwise")),
    }


def main() -> None:
    """Answer the lines of the input."""
    work, level, size = sys.argv[1:]
    use_threads(1)
    reuse_heap()
    spare_compiler()
    networks = list_networks(Path(work), quick=size == "quick")
    with patch.object(build, "level", lambda: level):
        for line in sys.stdin:
            word, _, argument = line.strip().partition(" ")
            began_s = time.process_time()
            if word == "prepare":
                step = networks[argument]()
                step()
                gc.collect()
                gc.freeze()  # as in a worker
            else:
                for _ in range(int(argument)):
                    step()
            print(time.process_time() - began_s, flush=True)


if __name__ == "__main__":
    main()
