"""The energy of an example as papers count it, beside that on our chip: the same table for a meter and for a run."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from google.protobuf.json_format import MessageToDict

from neurofed import units
from neurofed.report.layer_costs import align_columns
from neurofed.report.parts import Table
from neurofed.v1.monitor_pb2 import Snapshot

_CHIP_DIFFERENCE: Final = (
    "the chip's figure differs because it includes neurons, buffers and DRAM, at the chip's own prices, while papers "
    "price only the synaptic operations, as 32-bit floats at 45 nm"
)
_NAMES_SHOWN: Final = 8
_TITLES: Final = ("forward pass of one example", "additions", "multiply-adds", "energy")


def summarize_operation_energy(snapshot: Snapshot) -> dict[str, Any] | None:
    """`operation_energy` of a report: the fields of `PredictionsCounted`. None if the run has counted none."""
    if not snapshot.HasField("predictions"):
        return None
    fields = MessageToDict(
        snapshot.predictions, always_print_fields_with_no_presence=True, preserving_proto_field_name=True
    )
    return {
        **dict.fromkeys(snapshot.predictions.DESCRIPTOR.fields_by_name),
        **fields,
        "examples": snapshot.predictions.examples,
    }


def format_operation_energy(figures: Mapping[str, Any], chip: str) -> list[str]:
    """The lines of the table, from the fields of an `OperationEnergy`."""
    return align_columns([[*_TITLES[:-1], "energy (modelled)"], *_format_cells(figures, chip)])


def build_operation_energy_table(figures: Mapping[str, Any], chip: str, provenance: str) -> Table:
    """The table for a page. `provenance` is that of the operations."""
    head = list(zip(_TITLES, ("", provenance, provenance, "modelled"), strict=True))
    return Table(head, _format_cells(figures, chip))


def explain_operation_energy(figures: Mapping[str, Any]) -> list[str]:
    """The sentences below the table."""
    from neuro_engine.cost.operation_energy import ADDITION_PJ, MULTIPLY_ADD_PJ

    notes = [f"papers price an addition and a multiply-add at {ADDITION_PJ} pJ and {MULTIPLY_ADD_PJ} pJ"]
    on_values, unknown = figures["rate_multiplying_layers"], figures["uninspected_layers"]
    on_counts = [name for name in figures["multiplying_layers"] if name not in (*on_values, *unknown)]
    if on_values:
        notes.append(f"layers that multiply in both conventions, because inputs are values: {_join(on_values)}")
    if on_counts:
        notes.append(
            "layers that multiply in the first convention and add in the second, because inputs are pooled, summed, "
            f"binned or integer spikes: {_join(on_counts)}"
        )
    if unknown:
        notes.append(
            "the second convention is missing, because it was not recorded whether the inputs of these multiplying "
            f"layers are numbers of spikes: {_join(unknown)}"
        )
    return [*notes, _CHIP_DIFFERENCE]


def _join(layers: Sequence[str]) -> str:
    more = f" and {len(layers) - _NAMES_SHOWN} more" if len(layers) > _NAMES_SHOWN else ""
    return ", ".join(layers[:_NAMES_SHOWN]) + more


def _format_cells(figures: Mapping[str, Any], chip: str) -> list[list[str]]:
    keys = "additions", "multiply_adds", "energy_j"
    rows = [
        ("as in papers where only single spikes add", *(figures[key] for key in keys)),
        ("as in papers where all spikes add: rate x steps x operations", *(figures.get(f"rate_{key}") for key in keys)),
        ("without spikes: the same layers, dense, in one time step", 0, *(figures[f"dense_{key}"] for key in keys[1:])),
        (f"as a prediction on {chip}", None, None, figures["chip_energy_j"]),
    ]
    return [[name, units.count(adds), units.count(macs), units.energy(joules)] for name, adds, macs, joules in rows]
