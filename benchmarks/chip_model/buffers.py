"""Draws the manual's picture of energy against buffer size, and prints its values. All are modelled."""

from __future__ import annotations

from pathlib import Path
from typing import Literal

import torch
from matplotlib.figure import Figure

from neuro_engine.calibration import calibrate
from neuro_engine.chip import Chip, stream_activations
from neuro_engine.core_group import CoreGroup
from neuro_engine.cost import cost
from neuro_engine.models import BuildOptions, build_classifier
from neuro_engine.trace import Trace

CHIP, BATCH = Chip.load("core20_28nm"), 32
SIZES_KIB = [2 ** (step / 8) for step in range(16, 81)]


def count_step(neuron: Literal["lif", "relu"], steps: int) -> Trace:
    """One step of Adam for the untrained network `conv3`, on random images."""
    torch.manual_seed(0)
    network = build_classifier("conv3", 10, options=BuildOptions(neuron=neuron))
    images, labels = torch.randn(BATCH, 3, 32, 32).expand(steps, -1, -1, -1, -1), torch.arange(BATCH) % 10
    calibrate(network, images)
    optimizer = torch.optim.Adam(network.parameters())
    trace = CoreGroup(network, CHIP).train_step(images, labels, torch.nn.functional.cross_entropy, optimizer).trace
    assert trace is not None
    return trace


def main() -> None:
    """Write `docs/pictures/buffer-energy.svg`."""
    figure = Figure((7, 3.6), layout="constrained")
    chart = figure.subplots()
    chips = [CHIP.override({"memory.state_buffer_bytes": round(1024 * size)}) for size in SIZES_KIB]
    for label, trace in (("spikes, 4 time steps", count_step("lif", 4)), ("ReLUs", count_step("relu", 1))):
        kept = [1e6 * cost(trace, chip).energy_j / BATCH for chip in chips]
        streamed = [1e6 * cost(trace, stream_activations(chip)).energy_j / BATCH for chip in chips]
        (line,) = chart.step(SIZES_KIB, kept, where="post", label=label)
        chart.plot(SIZES_KIB, streamed, ":", color=line.get_color(), label="the same, all through DRAM")
        for size, resident, stream in list(zip(SIZES_KIB, kept, streamed, strict=True))[::8]:
            print(f"{label}, {size:.0f} KiB: {resident:.1f} µJ, all through DRAM {stream:.1f} µJ")
    chart.set(xscale="log", xlabel="state buffer of a core, KiB", ylabel="µJ for an image (modelled)", ylim=0)
    chart.set_xticks(SIZES_KIB[::8], [f"{size:.0f}" for size in SIZES_KIB[::8]])
    chart.minorticks_off()
    figure.legend(loc="outside upper center", ncols=2, frameon=False)
    figure.savefig(Path(__file__).parents[2] / "docs/pictures/buffer-energy.svg", metadata={"Date": None})


if __name__ == "__main__":
    main()
