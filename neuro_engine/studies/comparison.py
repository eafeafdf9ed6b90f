"""Compares a chip's DRAM traffic with that of a GPU, for several ways in which the GPU could run the network.

How the GPU's kernels are written changes "x % less than a GPU" by a factor of several. Every figure therefore names the
kernel variant, and whether time is part of the batch.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from neuro_engine.cost.gpu import GpuCost, Variant, gpu_cost
from neuro_engine.cost.networks import NetworkShape


@dataclass(frozen=True, slots=True)
class GpuComparison:
    """A training step on a chip and on a GPU, both modelled.

    Attributes:
        gpu: the cost of the same step on the GPU.
        chip_bytes: bytes that the chip moves to and from its DRAM.
    """

    gpu: GpuCost
    chip_bytes: float

    @property
    def less(self) -> float:
        """Fraction by which the chip moves fewer bytes; negative if it moves more."""
        return 1 - self.chip_bytes / self.gpu.bytes

    @property
    def less_band(self) -> tuple[float, float]:
        """Lowest and highest value of `less` within the error of the GPU's bytes."""
        low, high = self.gpu.band_bytes
        return 1 - self.chip_bytes / low, 1 - self.chip_bytes / high


def baselines() -> Iterator[tuple[Variant, bool]]:
    """The variants, each with time as part of the batch (True) and step by step (False)."""
    return ((variant, folded) for variant in Variant for folded in (True, False))


def reference_costs(shape: NetworkShape, batch: int, gpu: str = "a100_40gb") -> tuple[GpuCost, ...]:
    """The cost of a training step on the GPU, for each of `baselines`.

    Raises:
        ValueError: as `gpu_cost`.
    """
    return tuple(gpu_cost(shape, batch, variant, folded=folded, gpu=gpu) for variant, folded in baselines())


def compare(gpu_costs: tuple[GpuCost, ...], chip_bytes: float) -> tuple[GpuComparison, ...]:
    """Compare the chip's bytes with each result of `reference_costs`."""
    return tuple(GpuComparison(gpu_step, chip_bytes) for gpu_step in gpu_costs)
