"""The energy of an example as papers count it, beside that on our chip: the same table for a meter and for a run."""

from __future__ import annotations

from collections.abc import Mapping
from html import escape
from typing import Final

from neurofed import units
from neurofed.report.layer_costs import align_columns
from neurofed.report.tables import render_table

CHIP_DIFFERENCE: Final = (
    "the chip's figure differs because it includes neurons, buffers and DRAM, at the chip's own prices, while papers "
    "price only the synaptic operations, as 32-bit floats at 45 nm"
)
_TITLES: Final = ("forward pass of one example", "additions", "multiply-adds", "energy")


def format_operation_energy(figures: Mapping[str, float | None], chip: str) -> list[str]:
    """The lines of the table, from the fields of an `OperationEnergy`."""
    return align_columns([[*_TITLES[:-1], "energy (modelled)"], *_format_cells(figures, chip)])


def render_operation_energy(figures: Mapping[str, float | None], chip: str, provenance: str) -> str:
    """The table as HTML. `provenance` is that of the operations."""
    head = list(zip(_TITLES, ("", provenance, provenance, "modelled"), strict=True))
    return render_table(head, [list(map(escape, row)) for row in _format_cells(figures, chip)])


def _format_cells(figures: Mapping[str, float | None], chip: str) -> list[list[str]]:
    from neuro_engine.cost.operation_energy import ADDITION_PJ, MULTIPLY_ADD_PJ

    prices = f"as in papers, at {ADDITION_PJ} pJ and {MULTIPLY_ADD_PJ} pJ"
    rows: list[tuple[str, float | None, float | None, float | None]] = [
        (prices, figures["additions"], figures["multiply_adds"], figures["energy_j"]),
        ("the same layers, dense, in one time step", 0, figures["dense_multiply_adds"], figures["dense_energy_j"]),
        (f"as a prediction on {chip}", None, None, figures["chip_energy_j"]),
    ]
    return [[name, units.count(adds), units.count(macs), units.energy(joules)] for name, adds, macs, joules in rows]
