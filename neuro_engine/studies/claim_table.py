"""The table of claims: the claim, our figure, its definition, the deviation, and free constants.

No figure is rounded towards the claim. If a figure varies between networks, the table shows the whole range. If it is
outside the claimed band, the table says so. "Free constants" are values that we fitted or chose and that affect the
figure. The networks and the full definitions of the efficiencies are next to the table.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import groupby
from typing import Final

from neuro_engine.chip import Chip
from neuro_engine.cost.gpu import ERROR_BAND, Variant
from neuro_engine.cost.networks.shape import BATCH_NORMS
from neuro_engine.studies.claims import (
    DRAM_BAND,
    TFLOPS_PER_W,
    WORKERS,
    Claims,
    DramPoint,
    EfficiencyPoint,
    ScalingPoint,
)
from neuro_engine.studies.comparison import baselines
from neuro_engine.studies.paper import Basis, Figure

_EFFICIENCY: Final = f"{TFLOPS_PER_W} TFLOPS/W at FP16 in 28 nm"
_DRAM: Final = "55-85 % less DRAM access than an A100"
_SCALING: Final = "training on 20 cores"
_FEDERATION: Final = "federated learning of 5 workers"
_FIRST: Final = "first multi-core neuromorphic architecture supporting direct SNN training"
_NOTHING: Final = "the abstract claims no figure, so there is no deviation"


@dataclass(frozen=True, slots=True)
class ClaimRow:
    """One line of the table.

    Attributes:
        claim: the published statement.
        ours: our figure, or the range of our figures.
        definition: what the figure counts.
        deviation: difference from the claim or its band.
        constants: values that were fitted or chosen for it.
        provenance: where `ours` comes from.
        inside: whether all of `ours` is in the claimed band; None if there is no band.
    """

    claim: str
    ours: str
    definition: str
    deviation: str
    constants: str
    provenance: str = "modelled"
    inside: bool | None = None


def claim_rows(claims: Claims) -> tuple[ClaimRow, ...]:
    """The rows of the table, claim by claim."""
    first = ClaimRow(
        _FIRST, "not checked", "a statement about the work of others", "cannot be compared", "none", "not checked"
    )
    return (*_efficiency_rows(claims), *_dram_rows(claims), *_scaling_rows(claims), _federation_row(claims), first)


def figure_row(figure: Figure, chip: Chip) -> ClaimRow:
    """The row of a published figure."""
    if figure.error is None:
        return ClaimRow(figure.name, "none", figure.definition, "cannot be compared", "none", figure.basis.value)
    measured = figure.basis is Basis.MEASURED
    return ClaimRow(
        figure.name,
        f"{figure.ours:.{2 if measured else 1}f} %" if figure.unit == "%" else f"{figure.ours:.3g} {figure.unit}",
        figure.definition,
        f"{figure.error:+.1f} points" if figure.unit == "%" else f"{figure.error:+.0f} %",
        "none" if measured else f"of the chip: {describe_fitted(chip)}",
        "measured" if measured else "modelled",
        figure.error == 0 if len(figure.theirs) > 1 else None,
    )


def describe_fitted(chip: Chip) -> str:
    """The fitted constants of a chip, as text."""
    names = [key for key, source in chip.sources.items() if source.startswith("fitted")]
    return (
        f"{len(names)} fitted: {', '.join(f'{key} = {chip.values[key]:g}' for key in names)}"
        if names
        else "none fitted"
    )


def _efficiency_rows(claims: Claims) -> Iterator[ClaimRow]:
    constants = f"{describe_fitted(claims.chip)}; arrays and energies are chosen or quoted"
    peak = claims.efficiencies[0].efficiencies.peak_dense
    yield ClaimRow(
        _EFFICIENCY,
        f"{peak:.2f} TFLOPS/W",
        "peak_dense: a full BP array without zeros",
        f"{_format_deviation(peak)}; this is no evidence if a constant was fitted to the claim",
        constants,
    )
    for batch_norm in (True, False):
        points = [point for point in claims.efficiencies if (point.norm in BATCH_NORMS) is batch_norm]
        if points:
            for name in ("dense_equivalent", "executed", "system"):
                values = [getattr(point.efficiencies, name) for point in points]
                yield ClaimRow(
                    _EFFICIENCY,
                    f"{_format_range(values, '{:.2f}')} TFLOPS/W",
                    f"{name}: a training step, {_norm_label(batch_norm)}, {_list_networks(points)}",
                    " to ".join(dict.fromkeys((_format_deviation(min(values)), _format_deviation(max(values))))),
                    f"{constants}; sparsity {_list_origins(points)}",
                )


def _dram_rows(claims: Claims) -> Iterator[ClaimRow]:
    chip_policy = claims.chip.policy.membrane
    for batch_norm in (True, False):
        of_norm = [p for p in claims.dram if p.policy is chip_policy and (p.norm in BATCH_NORMS) is batch_norm]
        if of_norm:
            for variant, folded in baselines():
                points = [
                    p for p in of_norm if (p.comparison.gpu.variant, p.comparison.gpu.folded) == (variant, folded)
                ]
                yield _dram_row(points, variant, folded, batch_norm, chip_policy.value)


def _dram_row(points: list[DramPoint], variant: Variant, folded: bool, batch_norm: bool, policy: str) -> ClaimRow:
    inside = [point for point in points if point.inside]
    near = sum(point.inside_with_error for point in points) - len(inside)
    savings_percent = [100 * point.comparison.less for point in points]
    steps = "all time steps in one batch" if folded else "one time step after the other"
    return ClaimRow(
        _DRAM,
        f"{_format_range(savings_percent, '{:.0f}')} % less",
        f"bytes of a training step; A100 {variant.value}, {steps}; membranes {policy}; "
        f"{_norm_label(batch_norm)}, {_list_networks(points)}",
        _band_deviation(points, inside)
        + (f"; {near} more are inside within the error of the GPU's bytes" if near else ""),
        f"batch sizes are chosen; the A100's traffic is modelled, +-{100 * ERROR_BAND:.0f} %; "
        f"sparsity {_list_origins(points)}",
        inside=len(inside) == len(points),
    )


def _band_deviation(points: list[DramPoint], inside: list[DramPoint]) -> str:
    if len(inside) == len(points):
        return f"inside the band for all {len(points)}"
    low, high = (100 * bound for bound in DRAM_BAND)
    savings_percent = [100 * point.comparison.less for point in points if not point.inside]
    short, over = low - min(savings_percent), max(savings_percent) - high
    by = [f"up to {short:.0f} points below"] if short > 0 else []
    by += [f"up to {over:.0f} points above"] if over > 0 else []
    return f"outside for {len(savings_percent)} of {len(points)}, {', '.join(by)}; inside for {len(inside)}"


def _scaling_rows(claims: Claims) -> Iterator[ClaimRow]:
    for waits in (True, False):
        points = [point for point in claims.scaling if point.waits_for_dram is waits]
        counts = {cores: list(group) for cores, group in groupby(sorted(points, key=_cores), key=_cores)}
        largest = counts[max(counts)]
        steps = ", ".join(
            f"{cores}: {_format_range([p.speedup for p in group], '{:.1f}')} x" for cores, group in counts.items()
        )
        bubble, balance = (
            _format_range([getattr(p, name) for p in largest], "{:.2f}") for name in ("bubble", "balance")
        )
        yield ClaimRow(
            _SCALING,
            f"cores {steps}; on {max(counts)}: bubble {bubble}, balance {balance}",
            f"cycles of one core divided by those of n cores, simulated, each with its own plan; "
            f"{'cores wait for the DRAM' if waits else 'the DRAM is never too slow'}; "
            f"no batch norm, {_list_networks(largest)}",
            _NOTHING,
            "mesh, buffers and DRAM bandwidth are chosen" if waits else "mesh and buffers are chosen",
        )


def _cores(point: ScalingPoint) -> int:
    return point.cores


def _federation_row(claims: Claims) -> ClaimRow:
    sizes = {point.network: point.bytes_fp32 / 1e6 for point in claims.federation}
    return ClaimRow(
        _FEDERATION,
        "MB per round and worker: " + ", ".join(f"{name} {size:.1f}" for name, size in sizes.items()),
        "each parameter is sent once in each direction in FP32, without headers; the bytes and the emulated time of a "
        f"real run are in the report of `neurofed run --workers {WORKERS}`",
        _NOTHING,
        "none",
        "counted from the shapes",
    )


def _format_deviation(value: float) -> str:
    return f"{100 * (value / TFLOPS_PER_W - 1):+.0f} %"


def _format_range(values: Iterable[float], form: str) -> str:
    values = list(values)
    return " to ".join(dict.fromkeys((form.format(min(values)), form.format(max(values)))))


def _norm_label(batch_norm: bool) -> str:
    return "with batch norm" if batch_norm else "without batch norm"


def _list_networks(points: Iterable[EfficiencyPoint | DramPoint | ScalingPoint]) -> str:
    names = list(dict.fromkeys(point.network for point in points))
    return names[0] if len(names) == 1 else f"{len(names)} networks"


def _list_origins(points: Iterable[EfficiencyPoint | DramPoint]) -> str:
    return ", ".join(dict.fromkeys(point.sparsity for point in points))
