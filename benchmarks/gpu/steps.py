"""Training steps on a GPU, next to other libraries with mixed precision and channels-last maps."""

from __future__ import annotations

import os
import statistics
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any

os.environ.setdefault("SJ_LIF_CUDA_IMPLEMENTATION", "triton")  # SpikingJelly reads it when it is imported

import torch
from support.results import must
from torch import Tensor

from benchmarks.gpu.parts import PartResult, time_call, wait
from benchmarks.support.snn import peers, timing
from benchmarks.support.snn.nets import NETS, Net, batch
from benchmarks.support.snn.ours import OurTrainer, Variant

Trainer = OurTrainer | peers.PeerTrainer
OURS, WEIGHT, UNCOUNTED = Variant("batch", "fp16"), Variant("weight", "fp16"), Variant("batch", "fp16", counting=False)
COMPILED = "compiled plain torch"
_SAMPLES = 4  # to calibrate our networks with, on the CPU


def _ours(variant: Variant, net: Net, device: torch.device) -> OurTrainer:
    made = OurTrainer(variant, net, batch(replace(net, batch=_SAMPLES))[0])
    made.model.to(device)
    return made


def contestants(net: Net, device: torch.device, *, compiled: bool) -> dict[str, Trainer]:
    """Our variants, and the libraries that are installed."""
    torch.manual_seed(0)
    found: dict[str, Trainer] = {str(variant): _ours(variant, net, device) for variant in (OURS, WEIGHT, UNCOUNTED)}
    for library in peers.installed_libraries():
        found[library] = peers.PeerTrainer(library, net, device)
    if compiled:
        found[COMPILED] = peers.PeerTrainer(peers.PLAIN, net, device, compiled=True)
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

    def __call__(self, device: torch.device, quick: bool) -> PartResult:
        """Time the contestants in turn."""
        inputs, targets = (x.to(device) for x in batch(self.net))
        trainers = contestants(self.net, device, compiled=COMPILED in self.aims)
        peaks_mb = {name: _peak_mb(trainer, inputs, targets, device) for name, trainer in trainers.items()}
        rounds_s: dict[str, list[float]] = {name: [] for name in trainers}
        for _ in range(2 if quick else 9):
            for name, trainer in trainers.items():
                rounds_s[name].append(time_call(lambda t=trainer: t.step(inputs, targets), 5, device))  # type: ignore[misc]
        rows = [
            {"net": str(self), "contestant": name, "peak_mb": peaks_mb[name], **_quartiles_ms(rounds_s[name])}
            for name in trainers
        ]
        return PartResult(rows, self._musts(rounds_s, peaks_mb))

    def _musts(self, rounds_s: Mapping[str, list[float]], peaks_mb: Mapping[str, float]) -> list[dict[str, Any]]:
        ours = str(OURS)
        found = [
            must(f"{self}: times faster than {other}", _ratio(rounds_s.get(other), rounds_s[ours]), ">=", limit)
            for other, limit in self.aims.items()
        ]
        counting = _ratio(rounds_s[ours], rounds_s[str(UNCOUNTED)])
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


def _quartiles_ms(rounds_s: list[float]) -> dict[str, float]:
    names = "lower_quartile_ms", "median_ms", "upper_quartile_ms"
    return {name: 1e3 * value for name, value in zip(names, timing.quartiles(rounds_s), strict=True)}


def _ratio(slower_s: list[float] | None, faster_s: list[float]) -> float | None:
    """The median ratio over the rounds, or None for a contestant that is not installed."""
    return statistics.median(s / f for s, f in zip(slower_s, faster_s, strict=True)) if slower_s else None


_RESNET, _DVS = NETS[2], NETS[1]
JOBS = (
    Job(replace(_RESNET, batch=128), {"SpikingJelly": 1.2, COMPILED: 1.1, "snnTorch": 3.0}, memory=0.7),
    Job(replace(_DVS, batch=16), {"SpikingJelly": 1.4, "snnTorch": 5.0}),
    Job(replace(_RESNET, batch=16), {"SpikingJelly": 1.5}),
)
