"""Our figures for the claims in the abstract of arXiv:2412.05302, under every definition that the model has.

They show how much a claim depends on its definition. `neuro_engine.studies.claim_table` makes a table of them.
`neuro_engine.studies.paper` has one definition for each published figure.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from types import MappingProxyType
from typing import Final

from neuro_engine.chip import Chip, stream_activations
from neuro_engine.chip.schema import MembranePolicy
from neuro_engine.cost import Efficiencies, cost
from neuro_engine.cost.networks import NetworkShape, network
from neuro_engine.cost.sparsity import Sparsity
from neuro_engine.cost.synthetic import synthetic_trace
from neuro_engine.studies.comparison import GpuComparison, compare, reference_costs
from neuro_engine.studies.profile import Profile, check_fits, profile

TFLOPS_PER_W: Final = 1.05
"""Quoted: at FP16 in 28 nm."""
DRAM_BAND: Final = (0.55, 0.85)
"""Quoted: "55~85 %" less DRAM access than an A100."""
CORES: Final = (1, 2, 5, 10, 20)
WORKERS: Final = 5
NETWORKS: Final[Mapping[str, int]] = MappingProxyType(
    {"vgg11": 128, "vgg16": 128, "resnet18": 128, "sew_resnet18": 16, "sew_resnet34": 16, "dvs_gesture": 16}
)
"""Networks of the catalogue, with common batch sizes."""

_UNBOUNDED: Final = 1e18
"""Bandwidth in bytes/s of a DRAM that no task waits for."""


@dataclass(frozen=True, slots=True)
class NetworkCase:
    """A network for which the claims are computed.

    Attributes:
        shape: the network.
        batch: number of samples in a training step.
        sparsity: measured sparsity with the network's own norm; None for `Sparsity.assumed`.
    """

    shape: NetworkShape
    batch: int
    sparsity: Sparsity | None = None

    @classmethod
    def of(cls, name: str) -> NetworkCase:
        """A network of the catalogue, with its batch size from `NETWORKS`."""
        return cls(network(name), NETWORKS.get(name, 16))

    def with_norms(self) -> tuple[NetworkCase, ...]:
        """This case and, if it has a batch norm, the same with weight norms, which keep zeros in BP."""
        return (self, self.without_batch_norm()) if self.shape.normalised_by_batch else (self,)

    def without_batch_norm(self) -> NetworkCase:
        """The same case with weight norms. Sparsity that was measured with the other norm is dropped."""
        return NetworkCase(replace(self.shape, norm="weight"), self.batch) if self.shape.normalised_by_batch else self


@dataclass(frozen=True, slots=True)
class EfficiencyPoint:
    """The four efficiencies of a training step."""

    network: str
    norm: str
    batch: int
    sparsity: str
    efficiencies: Efficiencies

    @classmethod
    def of(cls, step: Profile) -> EfficiencyPoint:
        """The efficiencies of a profiled step."""
        return cls(
            step.shape.name, step.shape.norm, step.batch, step.sparsity.origin, step.cost.efficiencies(step.chip)
        )


@dataclass(frozen=True, slots=True)
class DramPoint:
    """DRAM traffic of a training step with one membrane policy, compared with one variant of the GPU."""

    network: str
    norm: str
    batch: int
    sparsity: str
    policy: MembranePolicy
    comparison: GpuComparison

    @property
    def inside(self) -> bool:
        """Whether the reduction is in the claimed band."""
        return DRAM_BAND[0] <= self.comparison.less <= DRAM_BAND[1]

    @property
    def inside_with_error(self) -> bool:
        """Whether the reduction could be in the claimed band, within the error of the GPU's bytes."""
        low, high = self.comparison.less_band
        return low <= DRAM_BAND[1] and high >= DRAM_BAND[0]


@dataclass(frozen=True, slots=True)
class ScalingPoint:
    """A training step on a number of cores, with its own plan for that number.

    Attributes:
        network: the network.
        norm: its norm.
        batch: number of samples in the step.
        waits_for_dram: False if the DRAM is assumed to be infinitely fast.
        cores: cores of the chip.
        samples: number of samples in a micro-batch.
        cycles: cycles of the simulated schedule.
        speedup: cycles on one core, with its own plan, divided by `cycles`.
        bubble: fraction of the cycles in which the busiest engine does not work.
        balance: mean work of the cores' busiest engines, as a fraction of the busiest core's.
    """

    network: str
    norm: str
    batch: int
    waits_for_dram: bool
    cores: int
    samples: int
    cycles: float
    speedup: float
    bubble: float
    balance: float


@dataclass(frozen=True, slots=True)
class FederationPoint:
    """Bytes that one worker of a federation exchanges in one round, in both directions together."""

    network: str
    parameters: int

    @classmethod
    def of(cls, shape: NetworkShape) -> FederationPoint:
        """The bytes for a network."""
        return cls(shape.name, sum(map(shape.parameters, shape.layers)))

    @property
    def bytes_fp32(self) -> int:
        """Each parameter is sent down and up in FP32, as with the codec `dense`."""
        return 2 * 4 * self.parameters

    @property
    def bytes_fp16(self) -> int:
        """The same in FP16."""
        return 2 * 2 * self.parameters


@dataclass(frozen=True, slots=True)
class Claims:
    """All figures for one chip."""

    chip: Chip
    efficiencies: tuple[EfficiencyPoint, ...]
    dram: tuple[DramPoint, ...]
    scaling: tuple[ScalingPoint, ...]
    federation: tuple[FederationPoint, ...]


def compute_claims(chip: Chip, cases: Iterable[NetworkCase]) -> Claims:
    """Compute our figures for every claim. Activations go through DRAM, as on the chips that model the paper.

    Args:
        chip: the chip.
        cases: at least one network.

    Raises:
        ValueError: if there is no network, or a layer fits no core.
    """
    chip = stream_activations(chip)
    efficiencies: list[EfficiencyPoint] = []
    dram: list[DramPoint] = []
    scaling: list[ScalingPoint] = []
    federation: list[FederationPoint] = []
    for case in cases:
        for variant in case.with_norms():
            efficiencies.append(efficiency_point(chip, variant))
            dram += dram_points(chip, variant)
        for waits in (True, False):
            scaling += scaling_points(chip, case, waits)
        federation.append(FederationPoint.of(case.shape))
    if not federation:
        raise ValueError("no network was given; name at least one")
    return Claims(chip, tuple(efficiencies), tuple(dram), tuple(scaling), tuple(federation))


def efficiency_point(chip: Chip, case: NetworkCase) -> EfficiencyPoint:
    """The efficiencies of a case. The energy includes the transfers of its schedule over the mesh."""
    return EfficiencyPoint.of(profile(case.shape, chip, case.batch, case.sparsity))


def dram_points(chip: Chip, case: NetworkCase) -> tuple[DramPoint, ...]:
    """The DRAM traffic of a case, for each membrane policy and GPU variant. Weights are read once per batch."""
    shape, sparsity = case.shape, case.sparsity or Sparsity.assumed(case.shape)
    check_fits(shape, chip)
    chip = stream_activations(chip)
    trace, gpu_costs = synthetic_trace(shape, sparsity, case.batch), reference_costs(shape, case.batch)
    moved = {
        policy: cost(trace, chip.override({"policy.membrane": policy.value})).dram_total_bytes
        for policy in MembranePolicy
    }
    return tuple(
        DramPoint(shape.name, shape.norm, case.batch, sparsity.origin, policy, comparison)
        for policy, size in moved.items()
        for comparison in compare(gpu_costs, size)
    )


def scaling_points(
    chip: Chip, case: NetworkCase, waits_for_dram: bool, cores: Sequence[int] = CORES
) -> tuple[ScalingPoint, ...]:
    """As `scale_cores`, but without batch norms, which allow no micro-batches."""
    return scale_cores(chip, case.without_batch_norm(), waits_for_dram, cores)


def scale_cores(chip: Chip, case: NetworkCase, waits_for_dram: bool, cores: Sequence[int]) -> tuple[ScalingPoint, ...]:
    """A case on several numbers of cores, each with its own plan. Mesh and DRAM stay."""
    if not waits_for_dram:
        chip = chip.override({"dram.bandwidth_bytes_per_s": _UNBOUNDED}, "assumed: never waited for")
    shape, runs = case.shape, {}
    for count in dict.fromkeys((1, *cores)):
        step = profile(shape, chip.override({"cores.count": count}), case.batch, case.sparsity)
        runs[count] = step.samples, step.schedule
    base_cycles = runs[1][1].cycles
    return tuple(
        ScalingPoint(
            shape.name, shape.norm, case.batch, waits_for_dram, count, samples, run.cycles,
            base_cycles / run.cycles if run.cycles else 1.0, run.bubble, run.balance,
        )
        for count, (samples, run) in runs.items()
        if count in cores
    )  # fmt: skip
