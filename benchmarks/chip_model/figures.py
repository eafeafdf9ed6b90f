"""Figures of the cost model itself: its speed, scaling to 20 cores, and DRAM traffic compared with a GPU's."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import asdict, replace

from support.results import Row

from neuro_engine.chip import Chip, stream_activations
from neuro_engine.chip.schema import MembranePolicy
from neuro_engine.cost import list_loads
from neuro_engine.cost.cycles import describe_step
from neuro_engine.cost.networks import network
from neuro_engine.cost.networks.catalogue import STEPS
from neuro_engine.cost.noc import NocParameters
from neuro_engine.cost.synthetic import synthetic_trace
from neuro_engine.mapping import CoreMapping, MappingSetup, greedy_mapping, search_mapping
from neuro_engine.mapping.closed_form import Work
from neuro_engine.schedule import Schedule, schedule
from neuro_engine.studies.claims import NETWORKS, NetworkCase, dram_points, efficiency_point, scaling_points
from neuro_engine.studies.profile import Profile, divide_batch, profile
from neuro_engine.studies.sweep import SweepAxis, grid, sweep

CHIP = stream_activations(Chip.load("core20_28nm"))  # as in `claims`; pipelines do not plan their buffers
CASES = (*NETWORKS, "sr", "nmnist")
"""The catalogue without the networks of `benchmarks.paper_chip`."""
SCALED_NETWORKS = {"vgg16": 15.0, "sew_resnet18": 12.0}
"""Networks, and the target for the speed-up of 20 cores."""
MICRO_BATCHES = (1, 2, 4, 8, 16)
AXES = (
    SweepAxis("cores.count", (1, 5, 10, 20, 40)),
    SweepAxis("lanes.bp_columns", (8, 16, 32, 48, 64)),
    SweepAxis("memory.weight_buffer_bytes", (2**17, 2**18, 2**19, 2**20, 2**21)),
    SweepAxis("dram.bandwidth_bytes_per_s", (12.8e9, 25.6e9, 51.2e9, 102.4e9)),
    SweepAxis("dataflow.bp", ("output_stationary", "weight_stationary")),
)
"""Values whose combinations are 1000 chips."""
_UNBOUNDED = 1e18
"""Bandwidth of a DRAM that never delays the cores, in bytes/s."""


def profile_cpu_s() -> float:
    """CPU time of the report of SEW-ResNet-18 with ImageNet's shapes on 20 cores, with nothing cached."""
    began_s = time.process_time()
    profile(network("sew_resnet18"), Chip.load(CHIP.name), NETWORKS["sew_resnet18"])
    return time.process_time() - began_s


def sweep_cpu_s(points: int | None) -> float:
    """CPU time of the costs of SEW-ResNet-18 on all chips of `AXES`, or on this number of them."""
    trace = synthetic_trace(network("sew_resnet18"), batch=NETWORKS["sew_resnet18"])
    began_s = time.process_time()
    sweep(trace, Chip.load(CHIP.name), grid(AXES, points))
    return time.process_time() - began_s


def scaling_rows(name: str) -> list[Row]:
    """Speed-up of 20 cores over one, with and without the DRAM: by the plan, and by two kinds of pipeline."""
    rows = []
    for waits in (True, False):
        alone, planned = scaling_points(CHIP, NetworkCase.of(name), waits, cores=(1, 20))
        chip = CHIP if waits else CHIP.override({"dram.bandwidth_bytes_per_s": _UNBOUNDED})
        case = NetworkCase.of(name).without_batch_norm()
        step = profile(case.shape, chip, case.batch)
        rows.append({"mapping": "plan", **asdict(planned), "dram_bytes": step.schedule.dram_bytes})
        for label, mapper in (("search", search_mapping), ("greedy", greedy_mapping)):
            samples, run = _run_pipeline(step, mapper)
            point = replace(planned, samples=samples, cycles=run.cycles, speedup=alone.cycles / run.cycles)
            point = replace(point, bubble=run.bubble, balance=run.balance)
            rows.append({"mapping": label, **asdict(point), "dram_bytes": run.dram_bytes})
    return rows


def _run_pipeline(step: Profile, mapper: Callable[[Work, MappingSetup], CoreMapping]) -> tuple[int, Schedule]:
    """The fastest size of micro-batches for a pipeline, and its schedule. It may read weights again for each."""
    whole = describe_step(list_loads(step.cost.layers), step.trace, step.chip)
    runs = {}
    for count in MICRO_BATCHES:
        work, setup = divide_batch(whole, count), MappingSetup.of(step.chip, count, STEPS)
        runs[step.batch // count] = schedule(work, mapper(work, setup), setup, NocParameters.of(step.chip))
    return min(runs.items(), key=lambda entry: entry[1].cycles)


def dram_rows(names: tuple[str, ...] = CASES) -> list[Row]:
    """DRAM traffic compared with each variant of a GPU's kernels. Time is part of the batch; membranes are stored."""
    return [
        {
            "network": point.network,
            "norm": point.norm,
            "batch": point.batch,
            "gpu_kernels": point.comparison.gpu.variant.value,
            "chip_bytes_modelled": point.comparison.chip_bytes,
            "gpu_bytes_modelled": point.comparison.gpu.bytes,
            "less": point.comparison.less,
            "band": "inside" if point.inside else "outside",
        }
        for name in names
        for case in NetworkCase.of(name).with_norms()
        for point in dram_points(CHIP, case)
        if point.policy is MembranePolicy.STORE16 and point.comparison.gpu.folded
    ]


def efficiency_rows(names: tuple[str, ...] = CASES) -> list[Row]:
    """The four efficiencies of each network, in TFLOPS/W. Modelled."""
    points = [efficiency_point(CHIP, case) for name in names for case in NetworkCase.of(name).with_norms()]
    return [
        {
            "network": point.network,
            "norm": point.norm,
            "batch": point.batch,
            **{f"{key}_tflops_per_w": value for key, value in asdict(point.efficiencies).items()},
        }
        for point in points
    ]
