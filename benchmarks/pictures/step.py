"""A training step of super-resolution, and that of its source in plain torch, with the same loss and optimizer."""

from __future__ import annotations

import itertools
from collections import deque
from collections.abc import Callable
from pathlib import Path

import torch
from support import esrgan_source, imdn_source
from torch import Tensor

from neuro_engine.chip import Chip
from neuro_engine.core_group import CoreGroup
from neuro_engine.trace import Trace
from neurofed.options.spec import DEFAULT_CHIP
from worker.trainer import train_batch
from workloads.super_resolution import WORKLOAD
from workloads.super_resolution.common.muon import Muon
from workloads.super_resolution.esrgan.conversion import iter_source_outputs
from workloads.super_resolution.esrgan.source import average_files, read_files
from workloads.super_resolution.integer.conversion import iter_source_currents
from workloads.super_resolution.integer.source import load_tensors
from workloads.super_resolution.photos.latent import BLOCK
from workloads.task import as_task

_LR = 1e-6
_BATCHES = 8


def prepare_steps(preset: str, work: Path, *, quick: bool) -> tuple[Callable[[], object], Callable[[], object]]:
    """Our step of `pretrained` or `perceptual`, and torch's. The source is channels-last."""
    is_imdn = preset == "pretrained"
    path = (imdn_source if is_imdn else esrgan_source).find_weights(work, quick=quick)
    changed = {"backbone": str(path), "lr": str(_LR), **({"data": "leaves"} if quick else {})}
    task = as_task(WORKLOAD.prepare(WORKLOAD.settings(preset, changed), 0))
    model = task.build_model()
    group, training = CoreGroup(model.train(), Chip.load(DEFAULT_CHIP)), task.start_round(model, 0, 1, 1)
    batches = list(itertools.islice(training.batches, _BATCHES))
    ours_next, theirs_next = itertools.cycle(batches), itertools.cycle(batches)
    tensors = load_tensors(path.read_bytes(), path.name) if is_imdn else average_files(read_files(path))
    source = {name: put_channels_last(x.clone()).requires_grad_() for name, x in tensors.items()}
    optimizer = Muon(source.values(), _LR, 0.0)
    of_round = Trace()

    def step_ours() -> None:
        nonlocal of_round
        of_round += train_batch(group, training, next(ours_next)).trace or Trace()

    def step_theirs() -> None:
        batch = next(theirs_next)
        image = put_channels_last((batch.inputs[0] + 1) / 2)
        if is_imdn:
            _, result = deque(iter_source_currents(source, image), 1).pop()
        else:
            result = deque(iter_source_outputs(source, image), 1).pop() + image.repeat_interleave(BLOCK**2, 1)
        optimizer.zero_grad()
        training.loss(2 * result - 1, batch.targets).backward()
        optimizer.step()

    return step_ours, step_theirs


def put_channels_last(x: Tensor) -> Tensor:
    """Maps and filters in the layout that is fastest in torch. Other tensors stay."""
    return x.contiguous(memory_format=torch.channels_last) if x.dim() == 4 else x
