"""The chip of arXiv:2412.05302: our cost model beside SpikingJelly's port of the authors' simulator, and the paper.

Both models get the same layers, dense, without DRAM, mesh and optimizer. All energies are modelled. The paper's figures
are quoted from a review. The port needs the extra `interop`.
"""

from __future__ import annotations

import json
import resource
import subprocess
import sys
import warnings
from collections import Counter
from collections.abc import Sequence
from importlib.util import find_spec
from typing import Any

from support.results import finish, must, parse_arguments

from neuro_engine.chip import Chip
from neuro_engine.cost import Component, cost
from neuro_engine.cost.gpu import Variant, gpu_cost
from neuro_engine.cost.networks import NetworkShape, Window, network
from neuro_engine.cost.synthetic import synthetic_trace
from neuro_engine.studies import paper
from neuro_engine.studies.profile import needed_fractions, profile
from neuro_engine.trace import Engine, TensorClass

Rows = list[dict[str, Any]]

NETWORKS = ("spiking_resnet18", "spiking_resnet50", "spiking_vgg9")
"""Nothing was fitted to these. They are the networks of the paper's analysis of energy."""
TIMED_NETWORKS = ("spiking_resnet18", "spiking_resnet50", "spiking_vgg16")
BATCH = 2
ENGINES = (Engine.FP, Engine.BP, Engine.WG)
LOWEST_RATIO, HIGHEST_RATIO = 0.85, 1.15
CORES = range(4, 33)
SEED = 0


def main() -> None:
    """Run the benchmark."""
    options = parse_arguments(__doc__)
    has_port = find_spec("spikingjelly") is not None
    rows: Rows = []
    musts: Rows = []
    for name in NETWORKS[-1:] if options.quick else NETWORKS:
        energies = compare_energy(network(name)) if has_port else []
        ratios = {row["engine"]: row["ratio"] for row in energies}
        rows += energies
        for engine in ENGINES:
            label, ratio = f"{name}, dense energy of {engine.upper()} over the port's", ratios.get(engine)
            musts += [must(label, ratio, ">=", LOWEST_RATIO), must(label, ratio, "<=", HIGHEST_RATIO)]
    sensitivity = [vary_assumptions(name) for name in (TIMED_NETWORKS[:1] if options.quick else TIMED_NETWORKS)]
    times = [compare_times(name, CORES[::28] if options.quick else CORES) for name in TIMED_NETWORKS]
    label = "time by the quick formula over that of the schedule"
    musts.append(must(f"{label}, least", min(row["least_ratio"] for row in times), ">=", LOWEST_RATIO))
    musts.append(must(f"{label}, most", max(row["most_ratio"] for row in times), "<=", HIGHEST_RATIO))
    figures, cpu_s = run_claims()
    compared = [row for row in figures if row["error"] is not None and row["basis"] != "measured"]
    wanted = [row for row in compared if row["figure"].startswith(("speed", "DRAM", "energy saved"))]
    musts.append(must("speeds, savings and scaling that are reported with their error", len(wanted), "==", 10))
    musts.append(must("neurofed claims, CPU s", cpu_s, "<=", 20.0))
    rows += compared + sensitivity + times
    finish("paper_chip", options, [SEED], rows, musts, ["spikingjelly"] if has_port else [])


def compare_energy(shape: NetworkShape) -> Rows:
    """The energy of each engine in one dense training step, ours and the port's."""
    chip = Chip.load(paper.CHIP).override({f"skipping.{engine}": "dense" for engine in ENGINES})
    ours = cost(synthetic_trace(shape, batch=BATCH), chip)
    dram_pj = {engine: ours.energy_pj.get((engine, Component.DRAM), 0.0) for engine in ENGINES}
    port: Counter[str] = Counter()
    for layer in shape.layers:
        port.update(run_port(shape, layer))
    rows = []
    for engine in ENGINES:
        parts = {operation: pj for operation, pj in port.items() if _find_engine(operation) is engine}
        ours_pj, port_pj = ours.energy_by_engine_j[engine] * 1e12 - dram_pj[engine], sum(parts.values())
        norm_pj = sum(pj for operation, pj in parts.items() if operation.startswith("bn."))
        rows.append(
            {
                "network": shape.name,
                "engine": engine.value,
                "ours_mj": ours_pj * 1e-9,
                "port_mj": port_pj * 1e-9,
                "ratio": ours_pj / port_pj,
                "ratio_without_batch_norm": ours_pj / (port_pj - norm_pj),
            }
        )
    return rows


def run_port(shape: NetworkShape, name: str) -> dict[str, float]:
    """The port's energy in pJ, by operation, for a training step of one layer with its norm and neurons."""
    import torch
    from spikingjelly.activation_based import functional, layer, neuron, op_counter

    torch.manual_seed(SEED)
    geometry = shape.layers[name]
    window = Window.of(geometry)
    modules = [
        layer.Conv2d(
            geometry.in_channels, geometry.out_channels, geometry.kernel, window.stride, window.padding, bias=False
        )
    ]
    if name not in shape.readouts:
        modules += [layer.BatchNorm2d(geometry.out_channels), neuron.IFNode(detach_reset=True)]
    model = torch.nn.Sequential(*modules)
    functional.set_step_mode(model, "m")
    inputs = torch.rand(geometry.steps, BATCH, geometry.in_channels, *geometry.in_size)
    if name not in shape.values:  # the port recognises spikes by their values
        inputs = inputs.round()
    inputs.requires_grad_(bool(shape.sources(name)))
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "Full backward hook")  # the first layer's input needs no gradient
        report = op_counter.estimate_neuromc_runtime_energy(
            model, inputs, target=torch.zeros(BATCH), loss_fn=lambda outputs, _: outputs.sum()
        )
    return dict(report.energy_by_op)


def compare_times(name: str, cores: Sequence[int]) -> dict[str, Any]:
    """The time of runs and sweeps over that of the schedule in `profile`, on these numbers of cores."""
    ratios = []
    for count in cores:
        step = profile(
            network(name), Chip.load(paper.CHIP).override({"cores.count": count}), paper.BATCH, paper.SPARSITY
        )
        quick = cost(step.trace, step.chip, needed=needed_fractions(step.shape, step.sparsity))
        ratios.append(quick.cycles / step.schedule.cycles)
    return {
        "network": name,
        "cores": f"{cores[0]} to {cores[-1]}",
        "least_ratio": min(ratios),
        "most_ratio": max(ratios),
    }


def vary_assumptions(name: str) -> dict[str, Any]:
    """What the speed and the DRAM saving of a network depend on. This explains errors; it is no prediction."""
    shape, chip, sparsity = network(name), Chip.load(paper.CHIP), paper.load_densities(name)
    slow, fast = (
        profile(shape, chip.override({"dram.bandwidth_bytes_per_s": bandwidth}), paper.BATCH, sparsity)
        for bandwidth in (25.6e9, 1e18)
    )
    step = fast.cost
    cycles_per_image = max(step.engine_cycles.values()) / paper.BATCH
    return {
        "network": name,
        "images_per_s_at_25_gb_per_s": paper.BATCH / slow.seconds,
        "images_per_s_unlimited_dram": paper.BATCH / fast.seconds,
        "images_per_s_no_idle_core": chip.cores.count * chip.clock.frequency_hz / cycles_per_image,
        "batch_norm_share_of_dram": step.dram_bytes[TensorClass.CURRENT] / step.dram_total_bytes,
        "dram_saved_fused_kernels": 1 - step.dram_total_bytes / gpu_cost(shape, paper.BATCH, Variant.FUSED).bytes,
    }


def run_claims() -> tuple[Rows, float]:
    """The modelled figures of `neurofed claims`, and the CPU time of the whole command."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    command = [sys.executable, "-m", "neurofed", "claims", "--json"]
    output = subprocess.run(command, capture_output=True, check=True, text=True).stdout
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    rows = [
        {
            "figure": row["claim"],
            "unit": row["unit"],
            "theirs_quoted": row["theirs"],
            "ours_modelled": row["value"],
            "error": row["error"],
            "deviation": row["deviation"],
            "basis": row["basis"],
        }
        for row in json.loads(output)["rows"]
        if row["provenance"] == "modelled"
    ]
    return rows, after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def _find_engine(operation: str) -> Engine:
    if operation.endswith("grad_weight"):
        return Engine.WG
    return Engine.FP if "forward" in operation else Engine.BP


if __name__ == "__main__":
    main()
