"""The cost of a network's layers as a table, for a terminal and for a notebook."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from neurofed import units
from neurofed.report.parts import Table

if TYPE_CHECKING:
    from neuro_engine.cost import Cost
    from neuro_engine.trace import Trace

_Columns = Mapping[str, tuple[str, str, Callable[[Any], str]]]
_COLUMNS: _Columns = {
    "layer": ("layer", "", str),
    "spike_rate": ("firing rate", "counted", units.percent),
    "mean_spikes": (
        "spikes per step",
        "counted",
        lambda spikes: units.count(None) if spikes is None else f"{spikes:.3g}",
    ),
    "dense_ops": ("dense operations", "counted", units.count),
    "executed_ops": ("executed operations", "counted", units.count),
    "energy_j": ("energy", "modelled", units.energy),
    "dram_bytes": ("DRAM", "modelled", units.data),
}


def list_layer_costs(trace: Trace, cost: Cost) -> list[dict[str, Any]]:
    """A row for each layer of a trace. A layer that does not fire has the `spike_rate` None."""
    from neuro_engine.trace import Engine, TensorClass

    rows = []
    for name in trace.layers:
        parts = {engine: part for (layer, engine), part in cost.layers.items() if layer == name}
        synaptic = [part for engine, part in parts.items() if engine is not Engine.UPDATE]
        fires = TensorClass.SPIKES in trace.count(name, Engine.FP).writes
        rows.append(
            {
                "layer": name,
                "spike_rate": trace.spike_rate(name) if fires else None,
                "mean_spikes": trace.mean_spikes(name),
                "dense_ops": sum(part.dense_ops for part in synaptic),
                "executed_ops": sum(part.executed_ops for part in synaptic),
                "energy_j": sum(part.energy_j for part in parts.values()),
                "dram_bytes": sum(part.dram_bytes for part in parts.values()),
            }
        )
    return rows


def format_layer_costs(layers: Sequence[Mapping[str, Any]]) -> list[str]:
    """The lines of the table."""
    return align_columns([[title for title, _, _ in _choose_columns(layers).values()], *_format_cells(layers)])


def align_columns(rows: Sequence[Sequence[str]]) -> list[str]:
    """The lines of a table whose first column has names, and the others numbers."""
    first, *widths = (max(map(len, column)) for column in zip(*rows, strict=True))
    return ["  ".join([name.ljust(first), *map(str.rjust, cells, widths)]) for name, *cells in rows]


def build_layer_cost_table(layers: Sequence[Mapping[str, Any]]) -> Table:
    """The table for a page."""
    head = [(title, provenance) for title, provenance, _ in _choose_columns(layers).values()]
    return Table(head, _format_cells(layers), compact=True)


def _choose_columns(layers: Sequence[Mapping[str, Any]]) -> _Columns:
    """Only integer neurons have more spikes in a step than their firing rate says."""
    has_several = any((layer.get("mean_spikes") or 0) > (layer["spike_rate"] or 0) for layer in layers)
    return {key: column for key, column in _COLUMNS.items() if has_several or key != "mean_spikes"}


def _format_cells(layers: Sequence[Mapping[str, Any]]) -> list[list[str]]:
    columns = _choose_columns(layers)
    return [[show(layer[key]) for key, (_, _, show) in columns.items()] for layer in layers]
