"""Bytes that the neurons' kernels move in a second, relative to a plain copy."""

from __future__ import annotations

from typing import Any

import torch
from support.results import must

from benchmarks.gpu.parts import Bench, PartResult, time_call
from neuro_engine.kernels.choice import kernels_of
from neuro_engine.neuron import LIF
from neuro_engine.surrogate import atan

SHAPES = {"32 steps of 64 x 65536 neurons": (32, (2048, 65536)), "4 steps of 128 maps 64x32x32": (4, (512, 64, 32, 32))}
"""Time steps, and the shape of the map with all of them."""
_TIMES = 50


def measure_kernels(bench: Bench) -> PartResult:
    """The kernels in both directions, on large maps."""
    for name, shape in SHAPES.items():
        measure(name, *shape, bench.device, 1)  # compiles
    with bench.alone():
        found = [measure(name, *shape, bench.device, 5 if bench.quick else _TIMES) for name, shape in SHAPES.items()]
    musts = [
        must(f"{row['neurons']}, {way.removesuffix('_over_copy')}: bandwidth over that of a copy", share, ">=", 0.8)
        for row in found
        for way, share in row.items()
        if way.endswith("_over_copy")
    ]
    return PartResult(found, musts)


def measure(name: str, steps: int, shape: tuple[int, ...], device: torch.device, times: int) -> dict[str, Any]:
    """Bandwidths for binary16 maps of a shape."""
    layout = torch.channels_last if len(shape) == 4 else torch.contiguous_format
    current = torch.randn(shape, device=device).half().contiguous(memory_format=layout)
    chosen = kernels_of(current)
    assert chosen is not None
    neurons = steps, LIF(), atan()
    spikes, membrane, _ = chosen.neuron_forward(current, *neurons, current.dtype)
    copied = torch.empty_like(current)
    pixels = current.numel() // shape[1]
    counts = 4 * pixels * -(-shape[1] // 1024)  # written for each 1024 channels at most
    works = {
        "copy": (4 * current.numel(), lambda: copied.copy_(current)),
        "forward": (
            6 * current.numel() + pixels * -(-shape[1] // 8) + counts,
            lambda: chosen.neuron_forward(current, *neurons, current.dtype),
        ),
        "backward": (6 * current.numel() + counts, lambda: chosen.neuron_backward(spikes, membrane, *neurons)),
    }
    if steps <= chosen.MAX_STEPS:
        factors = torch.ones(shape[1], device=device), torch.zeros(shape[1], device=device)
        works["backward_again"] = (
            6 * current.numel() + counts,
            lambda: chosen.neuron_backward_again(spikes, current, *factors, *neurons),
        )
    rates = {}
    for way, (moved_bytes, work) in works.items():
        time_call(work, 3, device)
        rates[way] = moved_bytes / time_call(work, times, device) / 1e9
    shares = {f"{way}_over_copy": rates[way] / rates["copy"] for way in works if way != "copy"}
    return {"neurons": name, **{f"{way}_gb_per_s": round(rate, 1) for way, rate in rates.items()}, **shares}
