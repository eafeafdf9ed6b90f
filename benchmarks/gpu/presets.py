"""A worker's step of the presets on a GPU, next to their ReLU networks in torch, and next to one core of the CPU."""

from __future__ import annotations

from dataclasses import dataclass

import torch
from support.results import must

from benchmarks.gpu.parts import (
    Bench,
    PartResult,
    find_ratio,
    list_quartiles_ms,
    profile_step,
    time_call,
    time_in_turns,
)
from benchmarks.preset_step.cases import NETS, OURS, UNTUNED_SIZE, Contestants, Setup
from benchmarks.preset_step.peers import BFLOAT16, GRAPHED
from workloads.training import device as process_device

AIMS = {BFLOAT16: 2.0, GRAPHED: 0.7}
"""Our speed over that of each peer."""


@dataclass(frozen=True)
class PresetSteps:
    """A part of the benchmark: the steps of one preset.

    Attributes:
        net: its name in `benchmarks.preset_step`.
        has_aims: whether `AIMS` apply.
        is_untuned: True for another size than the preset's.
    """

    net: str
    has_aims: bool = True
    is_untuned: bool = False

    def __str__(self) -> str:
        return f"{self.net}, {UNTUNED_SIZE}" if self.is_untuned else self.net

    def __call__(self, bench: Bench) -> PartResult:
        """Time the contestants in turn. All take each batch from the host's memory."""
        on_cpu = self._prepare(bench, "cpu")[OURS].step
        on_cpu()
        steps = {name: one.step for name, one in self._prepare(bench, str(bench.device)).items()}
        turns_s = time_in_turns(steps, bench)
        with bench.alone():
            ours = profile_step(steps[OURS], bench.device)
            ours["one_cpu_core_ms"] = 1e3 * min(time_call(on_cpu, 1, bench.device) for _ in range(2))
        rows = [
            {"net": str(self), "contestant": name, **list_quartiles_ms(spent_s), **(ours if name == OURS else {})}
            for name, spent_s in turns_s.items()
        ]
        musts = [
            must(f"{self}: speed over {peer}", find_ratio(turns_s.get(peer), turns_s[OURS]), ">=", limit)
            for peer, limit in AIMS.items()
        ]
        return PartResult(rows, musts if self.has_aims else [])

    def _prepare(self, bench: Bench, device: str) -> Contestants:
        process_device.use(device)
        torch.manual_seed(0)
        net = NETS[self.net]
        return net.prepare(Setup(bench.work, net.untuned if self.is_untuned else {}, bench.quick))


PRESETS = (
    PresetSteps("gestures"),  # `fused` trains the same stream with the same batches
    PresetSteps("super-resolution, perceptual"),
    PresetSteps("resnet18-counts"),
    PresetSteps("super-resolution, perceptual", has_aims=False, is_untuned=True),
    PresetSteps("super-resolution, pretrained", has_aims=False),
    PresetSteps("super-resolution, fast", has_aims=False),
    PresetSteps("resnet18", has_aims=False),
)
