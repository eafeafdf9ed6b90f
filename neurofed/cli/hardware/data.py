"""A profile, a sweep and the claims as JSON data, for --json and for the tables."""

from __future__ import annotations

from dataclasses import asdict
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from neuro_engine.chip import Chip
    from neuro_engine.cost import LayerCost
    from neuro_engine.studies.claims import Claims, DramPoint
    from neuro_engine.studies.comparison import GpuComparison
    from neuro_engine.studies.paper import PaperComparison
    from neuro_engine.studies.profile import Profile
    from neuro_engine.studies.sweep import SweepAxis, SweepPoint

JsonObject = dict[str, Any]


def serialize_profile(profile: Profile) -> JsonObject:
    """One training step on one chip: seconds, joules and bytes of the whole step. All values are modelled."""
    from neuro_engine.chip import stream_activations
    from neuro_engine.cost.bit_planes import describe_adders
    from neuro_engine.cost.dram import dram_traffic
    from neuro_engine.studies.bottleneck import describe_bottleneck
    from neuro_engine.studies.comparison import compare, reference_costs

    step_cost, shape = profile.cost, profile.shape
    efficiencies = step_cost.efficiencies(profile.chip)
    streamed_bytes = sum(part.bytes for part in dram_traffic(profile.trace, stream_activations(profile.chip)).values())
    return {
        "network": shape.name,
        "work": _name_work(profile.is_prediction),
        "description": shape.description,
        "shapes_from": shape.source,
        "norm": shape.norm,
        "parameters": sum(map(shape.parameters, shape.layers)),
        "chip": profile.chip.name,
        "chip_fitted_or_given": _list_fitted_or_given(profile.chip),
        "chip_remark": describe_adders(profile.chip),
        "batch": profile.batch,
        "sparsity": {**profile.sparsity.table(), "origin": profile.sparsity.origin},
        "provenance": "modelled",
        "bottleneck": describe_bottleneck(profile),
        "layers": [_serialize_layer(name, engine.value, cost) for (name, engine), cost in step_cost.layers.items()],
        "energy_j": step_cost.energy_j,
        "energy_by_component_j": {
            component.value: joules for component, joules in step_cost.energy_by_component_j.items() if joules
        },
        "energy_by_engine_and_component_j": _group_energy_by_engine(profile),
        "dram_bytes": step_cost.dram_total_bytes,
        "streamed_dram_bytes": streamed_bytes,
        "dram_by_class": {tensor.value: size for tensor, size in sorted(step_cost.dram_bytes.items())},
        "cycles": profile.schedule.cycles,
        "seconds": profile.seconds,
        "efficiencies_tflops_per_w": asdict(efficiencies),
        "definitions": dict(efficiencies.DEFINITIONS),
        "schedule": _serialize_schedule(profile),
        "roofline": _serialize_roofline(profile),
        "gpu": [
            _serialize_comparison(comparison)
            for comparison in compare(reference_costs(shape, profile.batch), streamed_bytes)
            if not profile.is_prediction  # the GPU's model is one of training
        ],
    }


def _name_work(is_prediction: bool) -> str:
    return "prediction" if is_prediction else "training step"


def _list_fitted_or_given(chip: Chip) -> JsonObject:
    """Parameters of a chip that were fitted to a claim or changed with --set."""
    sources = {key: source for key, source in chip.sources.items() if source.startswith(("fitted", "given"))}
    return {key: {"value": chip.values[key], "source": source} for key, source in sources.items()}


def _serialize_roofline(profile: Profile) -> JsonObject:
    """Speed of each layer and engine, and the limits of chip and DRAM, if all cores worked on that layer."""
    from neuro_engine.trace import Engine

    chip = profile.chip
    cores_hz = chip.cores.count * chip.clock.frequency_hz
    bandwidth = chip.dram.bandwidth_bytes_per_s * chip.dram.efficiency
    points = []
    for (name, engine), part in profile.cost.layers.items():
        flop = (2 if part.multiplies or engine is Engine.BP else 1) * part.executed_ops
        if engine is Engine.UPDATE or not flop or not part.dram_bytes:
            continue
        seconds = max(part.cycles / cores_hz, part.dram_bytes / bandwidth)
        points.append(
            {
                "layer": name,
                "engine": engine.value,
                "flop_per_byte": flop / part.dram_bytes,
                "flop_per_s": flop / seconds,
            }
        )
    rows, columns = chip.lanes.array(Engine.BP)
    return {"peak_flop_per_s": 2 * rows * columns * cores_hz, "dram_bytes_per_s": bandwidth, "points": points}


def serialize_sweep(
    axes: tuple[SweepAxis, ...],
    points: tuple[SweepPoint, ...],
    front: tuple[SweepPoint, ...],
    is_prediction: bool = False,
) -> JsonObject:
    """All points, and the Pareto front."""
    provenance = "modelled: the plan of `profile`, its time by a formula, no energy of the mesh, no area"
    if any(axis.key.endswith("_buffer_bytes") for axis in axes):
        provenance += ". Area and idle leakage are not modelled, so more memory looks free"
    return {
        "work": _name_work(is_prediction),
        "axes": {axis.key: list(axis.values) for axis in axes},
        "points": [point.row() for point in points],
        "pareto": [point.row() for point in front],
        "provenance": provenance,
    }


def serialize_figures(comparison: PaperComparison) -> JsonObject:
    """A row for each published figure, and the values behind them. It has all keys of `serialize_claims`."""
    from neuro_engine.studies.claim_table import figure_row

    rows = [
        {
            **asdict(figure_row(figure, comparison.points.chip)),
            "unit": figure.unit,
            "theirs": figure.theirs,
            "value": figure.ours,
            "error": figure.error,
            "basis": figure.basis.value,
        }
        for figure in comparison.figures
    ]
    return _serialize_points(comparison.points, rows)


def serialize_claims(claims: Claims) -> JsonObject:
    """The abstract's claims under all definitions, and the values behind them."""
    from neuro_engine.studies.claim_table import claim_rows

    return _serialize_points(claims, [asdict(row) for row in claim_rows(claims)])


def _serialize_points(claims: Claims, rows: list[JsonObject]) -> JsonObject:
    from neuro_engine.cost import Efficiencies
    from neuro_engine.studies.claims import DRAM_BAND, TFLOPS_PER_W

    return {
        "chip": claims.chip.name,
        "chip_fitted_or_given": _list_fitted_or_given(claims.chip),
        "claimed": {
            "tflops_per_w": TFLOPS_PER_W,
            "dram_less": DRAM_BAND,
            "source": "quoted: arXiv:2412.05302, abstract",
        },
        "rows": rows,
        "efficiencies": [asdict(point) for point in claims.efficiencies],
        "definitions": dict(Efficiencies.DEFINITIONS),
        "dram": [_serialize_dram_point(point) for point in claims.dram],
        "scaling": [asdict(point) for point in claims.scaling],
        "federation": [
            {**asdict(p), "bytes_a_round_fp32": p.bytes_fp32, "bytes_a_round_fp16": p.bytes_fp16}
            for p in claims.federation
        ],
        "provenance": "modelled, but for the bytes of the federation, which are counted from the shapes",
    }


def _serialize_dram_point(point: DramPoint) -> JsonObject:
    return {
        "network": point.network,
        "norm": point.norm,
        "batch": point.batch,
        "sparsity": point.sparsity,
        "policy": point.policy,
        "inside": point.inside,
        "inside_with_error": point.inside_with_error,
        "chip_bytes": point.comparison.chip_bytes,
        **_serialize_comparison(point.comparison),
    }


def _serialize_comparison(comparison: GpuComparison) -> JsonObject:
    return {
        "gpu": comparison.gpu.gpu.name,
        "variant": comparison.gpu.variant.value,
        "time_folded": comparison.gpu.folded,
        "dram_bytes": comparison.gpu.bytes,
        "dram_bytes_band": comparison.gpu.band_bytes,
        "seconds": comparison.gpu.seconds,
        "chip_saves": comparison.less,
        "chip_saves_band": comparison.less_band,
    }


def _serialize_layer(name: str, engine: str, layer_cost: LayerCost) -> JsonObject:
    return {
        "layer": name,
        "engine": engine,
        "cycles": layer_cost.cycles,
        "utilisation": layer_cost.utilisation,
        "imbalance": layer_cost.imbalance,
        "dense_ops": layer_cost.dense_ops,
        "executed_ops": layer_cost.executed_ops,
        "energy_j": layer_cost.energy_j,
        "dram_bytes": layer_cost.dram_bytes,
    }


def _group_energy_by_engine(profile: Profile) -> dict[str, dict[str, float]]:
    table: dict[str, dict[str, float]] = {}
    for (engine, component), pj in profile.cost.energy_pj.items():
        table.setdefault(engine.value, {})[component.value] = pj * 1e-12
    for parts in table.values():
        parts.setdefault("dram", 0.0)  # also for an engine whose tensors all stay on the chip
    return table


def _serialize_schedule(profile: Profile) -> JsonObject:
    schedule = profile.schedule
    return {
        "micro_batch_samples": profile.samples,
        "kept_layers": list(profile.kept_layers),
        "buffer_peak_bytes": max(schedule.buffer_peaks, default=0),
        "bubble": schedule.bubble,
        "balance": schedule.balance,
        "stall_engine_cycles": {cause.value: cycles for cause, cycles in schedule.stalls.items()},
        "dram_bytes": schedule.dram_bytes,
        "dram_busy": schedule.dram_busy / schedule.cycles if schedule.cycles else 0.0,
        "stages": [
            {
                "layers": list(stage.layers),
                "cores": stage.cores,
                "replicas": stage.replicas,
                "splits": [split._asdict() for split in stage.splits],
            }
            for stage in profile.mapping.stages
        ],
    }
