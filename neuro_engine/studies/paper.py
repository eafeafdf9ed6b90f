"""The published figures of arXiv:2412.05302 (Nature Communications 17, 4403, 2026), each beside ours.

Theirs are quoted from a public review of the paper. It gives no time steps, sparsity, DRAM bandwidth or GPU kernels.
The assumptions below, the chip `core32_28nm` and the catalogue's networks `spiking_*` fill these gaps. They were fixed
before our figures were computed. Do not change them to reduce an error: the figure would no longer be a prediction.

One constant is fitted: the catalogue's 4 time steps, to the speed of VGG-16. The fit was made with a schedule that did
not wait for batch norms, and was not repeated.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from pathlib import Path
from typing import Final

from neuro_engine.chip import Chip, stream_activations
from neuro_engine.chip.schema import Engines
from neuro_engine.cost import cost
from neuro_engine.cost.energy import EnergyTable
from neuro_engine.cost.gpu import Variant, gpu_cost
from neuro_engine.cost.networks import NetworkShape, network
from neuro_engine.cost.sparsity import GRADIENT_DENSITY, SPIKE_RATE, Sparsity
from neuro_engine.cost.synthetic import synthetic_trace
from neuro_engine.nesting import parse_json
from neuro_engine.studies.claims import (
    TFLOPS_PER_W,
    Claims,
    EfficiencyPoint,
    FederationPoint,
    NetworkCase,
    dram_points,
    scale_cores,
)
from neuro_engine.studies.comparison import GpuComparison
from neuro_engine.studies.profile import Profile, needed_fractions, profile
from neuro_engine.trace import Engine

CHIP: Final = "core32_28nm"
BATCH: Final = 16
"""The smallest of the paper's batches. Its speeds are means over 16, 32, 64 and 128."""
SPARSITY: Final = Sparsity(SPIKE_RATE, gradient_density=1.0, surrogate_density=GRADIENT_DENSITY)
"""The model's usual rates. Batch norm makes gradients dense, so BP saves only where the surrogate gradient is zero."""
GPU_KERNELS: Final = Variant.EAGER
"""The paper trains "in PyTorch". We take that as uncompiled neurons, with all time steps in one batch."""
SCALED_CORES: Final = (16, 64)
_FLOP_PER_OPERATION: Final = {Engine.FP: 1, Engine.BP: 2, Engine.WG: 1}
"""An addition is one FLOP, a multiply-accumulate two. Inferred from the published 16 TFLOPS."""


class Basis(StrEnum):
    """How much our figure owes to theirs."""

    FITTED = "fitted"
    """A constant was set so that the two agree. Agreement is no evidence."""
    ASSUMED = "assumed"
    """Ours follows mostly from an assumption. Agreement is weak evidence."""
    PREDICTED = "predicted"
    """Theirs had no part in ours."""
    MEASURED = "measured"
    """Ours is from a training run on the same task."""
    NOT_MODELLED = "not modelled"
    NOT_RUN = "not run"


@dataclass(frozen=True, slots=True)
class Figure:
    """A published figure and ours.

    Attributes:
        name: what it is.
        unit: its unit.
        theirs: the published value, or the two ends of a published range.
        ours: our value; None if we have none.
        basis: how much ours owes to theirs.
        definition: what ours counts, or why there is none.
    """

    name: str
    unit: str
    theirs: tuple[float, ...]
    ours: float | None
    basis: Basis
    definition: str

    @property
    def error(self) -> float | None:
        """Ours less the nearest published value: in points if the unit is %, otherwise in % of theirs."""
        if self.ours is None:
            return None
        nearest = min(max(self.ours, self.theirs[0]), self.theirs[-1])
        return self.ours - nearest if self.unit == "%" else 100 * (self.ours / nearest - 1)


_OTHER: Final = "not the paper's experiment, whose data and network we do not know"
ACCURACIES: Final = (
    Figure(
        "accuracy, 5 workers, traffic signs",
        "%",
        (94.75,),
        96.80,
        Basis.MEASURED,
        f"GTSRB, mean of three seeds; {_OTHER}",
    ),
    Figure("accuracy, 5 workers, DVS128 Gesture", "%", (84.03,), None, Basis.NOT_RUN, "needs the data set"),
    Figure(
        "accuracy with new classes, traffic signs",
        "%",
        (92.98,),
        96.08,
        Basis.MEASURED,
        f"GTSRB, 32 classes and then 43; {_OTHER}",
    ),
    Figure("accuracy with new classes, vehicles", "%", (91.3,), None, Basis.NOT_RUN, "the data set is not named"),
    Figure("accuracy with new classes, DVS128 Gesture", "%", (85.47,), None, Basis.NOT_RUN, "needs the data set"),
    Figure("accuracy of ResNet-18, MNIST", "%", (99.23,), None, Basis.NOT_RUN, "needs a training run"),
    Figure(
        "accuracy of ResNet-18, CIFAR-10",
        "%",
        (85.5,),
        78.48,
        Basis.MEASURED,
        "the paper's method: five workers, 23 epochs from ImageNet's weights, one seed; theirs is central",
    ),
    Figure(
        "accuracy with integer spikes, CIFAR-10",
        "%",
        (85.5,),
        86.47,
        Basis.MEASURED,
        "not the paper's method: resnet18-counts, 6 epochs at 64 pixels, one seed; their size and epochs are unknown",
    ),
    Figure("accuracy of ResNet-18, CIFAR-100", "%", (63.89,), None, Basis.NOT_RUN, "needs a training run"),
)
"""Figures of training runs. Ours are from the benchmarks `paper_federation` and `binary_resnet`."""
_NOT_MODELLED: Final = (
    Figure("area", "mm2", (218.63,), None, Basis.NOT_MODELLED, "the model has no area"),
    Figure("speed over an AGX Orin's", "x", (1.9, 3.3), None, Basis.NOT_MODELLED, "the model has no Orin"),
    Figure("DRAM capacity saved", "%", (42.0, 75.0), None, Basis.NOT_MODELLED, "the model counts only traffic"),
)

_LABELS: Final = {
    "spiking_resnet18": "ResNet-18",
    "spiking_resnet50": "ResNet-50",
    "spiking_vgg16": "VGG-16",
    "spiking_vgg9": "VGG-9",
}
_IMAGES_PER_S: Final = {"spiking_resnet18": 233.8, "spiking_resnet50": 115.8, "spiking_vgg16": 44.8}
_DRAM_SAVED: Final = {"spiking_resnet18": (57.0,), "spiking_resnet50": (83.0, 86.0), "spiking_vgg16": (83.0, 86.0)}
_SAVED_BY_SPARSITY: Final = {"spiking_resnet18": 61.09, "spiking_resnet50": 46.81, "spiking_vgg9": 51.69}
_FITTED_NETWORK, _SCALED_NETWORK = "spiking_vgg16", "spiking_resnet18"


@dataclass(frozen=True, slots=True)
class PaperComparison:
    """One figure for each published one, and the modelled values behind them."""

    figures: tuple[Figure, ...]
    points: Claims


def compare_with_paper(chip: Chip) -> PaperComparison:
    """Compute our figures on a chip. Activations go through DRAM, as on the chips that model the paper.

    Raises:
        ValueError: if a layer fits no core.
    """
    chip = stream_activations(chip)
    cases = {name: NetworkCase(network(name), BATCH, load_densities(name)) for name in _IMAGES_PER_S}
    steps = [profile(case.shape, chip, BATCH, case.sparsity) for case in cases.values()]
    few, many = scale_cores(chip, cases[_SCALED_NETWORK], waits_for_dram=True, cores=SCALED_CORES)
    scaling = Figure(
        f"speed-up, {few.cores} to {many.cores} cores", "x", (many.cores / few.cores,), few.cycles / many.cycles,
        Basis.ASSUMED, 'ResNet-18, same mesh and DRAM; theirs is "nearly linear", which guided the DRAM\'s bandwidth',
    )  # fmt: skip
    figures = (
        *_peak_figures(chip),
        *_step_figures(steps),
        scaling,
        *list_savings_by_sparsity(chip),
        *_NOT_MODELLED,
        *ACCURACIES,
    )
    points = Claims(
        chip,
        tuple(map(EfficiencyPoint.of, steps)),
        tuple(point for case in cases.values() for point in dram_points(chip, case)),
        (few, many),
        tuple(FederationPoint.of(case.shape) for case in cases.values()),
    )
    return PaperComparison(figures, points)


def find_densities(name: str) -> Path:
    """The file with the densities of a trained network. `benchmarks.paper_densities` writes it; it may not exist."""
    return Path(__file__).with_name(f"{name}.densities.json")


def load_densities(name: str) -> Sparsity:
    """The stored densities of a network, or else the assumed ones."""
    if not (file := find_densities(name)).is_file():
        return SPARSITY
    stored = parse_json(file.read_text(encoding="utf-8"))
    return Sparsity.from_table(stored["sparsity"], stored["origin"])


def peak_rates(chip: Chip) -> tuple[float, float]:
    """TFLOPS and watts of all arrays of a chip, if every lane works in every cycle and no operand is zero."""
    prices, overhead = EnergyTable(chip), chip.overhead
    cycles_per_s = chip.cores.count * chip.clock.frequency_hz / (3 if chip.cores.engines is Engines.SHARED else 1)
    flop = pj = 0.0
    for engine, flop_per_operation in _FLOP_PER_OPERATION.items():
        rows, columns = chip.lanes.array(engine)
        flop += rows * columns * flop_per_operation
        pj += rows * columns * sum(prices.operation_pj(engine, multiplies=False).values())
    pj *= (1 + overhead.control_fraction) * (1 + overhead.leakage_fraction)
    return flop * cycles_per_s * 1e-12, pj * cycles_per_s * 1e-12


def saving_by_sparsity(shape: NetworkShape, chip: Chip, sparsity: Sparsity) -> float:
    """The fraction that sparsity saves of the core's energy, without the energy that remains if everything is zero."""

    def energy_j(densities: Sparsity) -> float:
        trace = synthetic_trace(shape, densities, BATCH)
        return cost(trace, chip, needed=needed_fractions(shape, densities)).core_energy_j

    dense, silent = energy_j(Sparsity(1.0, 1.0, 1.0, 1.0)), energy_j(Sparsity(0.0, 0.0, 0.0, 0.0))
    return (dense - energy_j(sparsity)) / (dense - silent) if dense > silent else 0.0


def _peak_figures(chip: Chip) -> Iterator[Figure]:
    tflops, watts = peak_rates(chip)
    fitted = any(source.startswith("fitted") for source in chip.sources.values())
    basis = Basis.FITTED if fitted else Basis.PREDICTED
    yield Figure("peak", "TFLOPS", (16.0,), tflops, Basis.ASSUMED, "1 FLOP for a lane of FP or WG, 2 for one of BP")
    power = Figure("power", "W", (14.49,), watts, basis, "all three arrays and their buffers at the peak, no zeros")
    yield power
    yield replace(power, name="efficiency", unit="TFLOPS/W", theirs=(TFLOPS_PER_W,), ours=tflops / watts)


def _step_figures(steps: Sequence[Profile]) -> Iterator[Figure]:
    for step in steps:
        name = step.shape.name
        yield Figure(
            f"speed, {_LABELS[name]}", "images/s", (_IMAGES_PER_S[name],), step.batch / step.seconds,
            Basis.FITTED if name == _FITTED_NETWORK else Basis.PREDICTED,
            f"training at ImageNet size; batch norms wait for a batch of {BATCH}; 4 time steps, once fitted to VGG-16",
        )  # fmt: skip
    for step in steps:
        name, gpu = step.shape.name, gpu_cost(step.shape, step.batch, GPU_KERNELS)
        yield Figure(
            f"DRAM traffic saved, {_LABELS[name]}", "%", _DRAM_SAVED[name],
            100 * GpuComparison(gpu, step.cost.dram_total_bytes).less, Basis.PREDICTED,
            f"bytes of the same schedule, against a modelled A100 with {GPU_KERNELS.value} kernels",
        )  # fmt: skip


def list_savings_by_sparsity(chip: Chip) -> Iterator[Figure]:
    """The energy that sparsity saves in the paper's networks. Each figure says where its densities come from."""
    for name, theirs in _SAVED_BY_SPARSITY.items():
        sparsity = load_densities(name)
        basis, origin = Basis.PREDICTED, sparsity.origin
        if sparsity is SPARSITY:
            basis = Basis.ASSUMED
            origin = f"assumed: firing rate {SPIKE_RATE:g}, surrogate gradients {SPARSITY.surrogate_density:g} dense"
        yield Figure(
            f"energy saved by sparsity, {_LABELS[name]}", "%", (theirs,),
            100 * saving_by_sparsity(network(name), chip, sparsity), basis,
            f"of the core's energy that depends on sparsity; the densities are {origin}",
        )  # fmt: skip
