"""Training steps on a GPU, next to other libraries with mixed precision and channels-last maps."""

from __future__ import annotations

import os
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

os.environ.setdefault("SJ_LIF_CUDA_IMPLEMENTATION", "triton")  # SpikingJelly reads it when it is imported

import torch
from support.results import must
from torch import Tensor

from benchmarks.gpu.parts import (
    Bench,
    PartResult,
    find_ratio,
    list_quartiles_ms,
    profile_step,
    set_up_torch,
    time_in_turns,
    wait,
)
from benchmarks.support.snn import peers, timing
from benchmarks.support.snn.nets import NETS, Net, batch
from benchmarks.support.snn.ours import OurTrainer, Variant
from workloads.training import device as process_device

Trainer = OurTrainer | peers.PeerTrainer
OURS, UNCOUNTED = Variant("batch", "fp16"), Variant("batch", "fp16", counting=False)
_SAMPLES = 4  # to calibrate our networks with, on the CPU


def _ours(variant: Variant, net: Net) -> OurTrainer:
    made = OurTrainer(variant, net, batch(replace(net, batch=_SAMPLES))[0])
    process_device.place(made.model)
    return made


def contestants(net: Net, device: torch.device) -> dict[str, Trainer]:
    """Our variants, and the libraries that are installed."""
    torch.manual_seed(0)
    found: dict[str, Trainer] = {str(variant): _ours(variant, net) for variant in (OURS, UNCOUNTED)}
    for library in peers.installed_libraries():
        found[library] = peers.PeerTrainer(library, net, device)
    return found


@dataclass(frozen=True)
class Job:
    """A part of the benchmark: the steps of one network.

    Attributes:
        net: the network with its batch.
        aims: how many times faster than others our step must be.
        memory: the highest peak memory relative to SpikingJelly's, or None.
    """

    net: Net
    aims: Mapping[str, float] = field(default_factory=dict)
    memory: float | None = None

    def __str__(self) -> str:
        return f"{self.net.name}, batch {self.net.batch}"

    def __call__(self, bench: Bench) -> PartResult:
        """Time the contestants in turn."""
        inputs, targets = (x.to(bench.device) for x in batch(self.net))
        trainers, peaks_mb = contestants(self.net, bench.device), {}
        for name, trainer in trainers.items():
            set_up_torch(name)
            peaks_mb[name] = _peak_mb(trainer, inputs, targets, bench.device)
        steps = {name: partial(trainer.step, inputs, targets) for name, trainer in trainers.items()}
        turns_s = time_in_turns(steps, bench, 4)
        rows = [
            {"net": str(self), "contestant": name, "peak_mb": peaks_mb[name], **list_quartiles_ms(turns_s[name])}
            for name in trainers
        ]
        with bench.alone():
            rows[0] |= profile_step(steps[str(OURS)], bench.device)
        return PartResult(rows, self._musts(turns_s, peaks_mb))

    def _musts(self, turns_s: Mapping[str, list[float]], peaks_mb: Mapping[str, float]) -> list[dict[str, Any]]:
        ours = str(OURS)
        found = [
            must(f"{self}: times faster than {other}", find_ratio(turns_s.get(other), turns_s[ours]), ">=", limit)
            for other, limit in self.aims.items()
        ]
        counting = find_ratio(turns_s[ours], turns_s[str(UNCOUNTED)])
        found.append(must(f"{self}: step with counting over step without", counting, "<=", 1.05))
        if self.memory is not None:
            peer_mb = peaks_mb.get("SpikingJelly")
            share = peaks_mb[ours] / peer_mb if peer_mb else None
            found.append(must(f"{self}: peak memory over SpikingJelly's", share, "<=", self.memory))
        return found


def _peak_mb(trainer: Trainer, inputs: Tensor, targets: Tensor, device: torch.device) -> float:
    """Peak memory of the steps that warm up, above what was in use after the first, in MB (10^6 bytes).

    The first step compiles kernels. The second captures our graphs, whose replays take no further memory.
    """
    trainer.step(inputs, targets)
    wait(device)
    if device.type != "cuda":
        return 0.0
    torch.cuda.reset_peak_memory_stats(device)
    before_bytes = torch.cuda.memory_allocated(device)
    for _ in range(timing.WARM_UP_STEPS):
        trainer.step(inputs, targets)
    return (torch.cuda.max_memory_allocated(device) - before_bytes) / 1e6


_RESNET = NETS[2]
JOBS = (
    Job(replace(_RESNET, batch=128), {"SpikingJelly": 1.3, "snnTorch": 3.0}, memory=0.7),
    Job(replace(_RESNET, batch=16), {"SpikingJelly": 2.0}),
)
