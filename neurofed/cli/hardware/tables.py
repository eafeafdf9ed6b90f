"""Profiles, sweeps and claims as tables in the terminal, from the data of `hardware.data`."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Any, Final

from rich import box
from rich.table import Table
from rich.text import Text

from neurofed import units
from neurofed.cli.console import TextConsole
from neurofed.cli.hardware.data import JsonObject

_PIPE_WIDTH: Final = 120
"""Width in characters if the output is not a terminal."""
_MAX_FRONT_ROWS: Final = 20


def make_console() -> TextConsole:
    """The console for results."""
    console = TextConsole()
    return console if console.is_terminal else TextConsole(width=_PIPE_WIDTH)


def show_profile(data: JsonObject, console: TextConsole) -> None:
    """Print one training step on one chip: the layers, then the totals with their definitions."""
    console.print(Text(f"{data['network']} on {data['chip']}, one {data['work']} of {data['batch']} samples", "bold"))
    console.print(Text(f"{data['description']}; norm {data['norm']}; {units.count(data['parameters'])} parameters"))
    console.print(Text(f"sparsity {data['sparsity']['origin']}; all values below are modelled"))
    if data["chip_remark"]:
        console.print(Text(data["chip_remark"]))
    console.print(_tabulate_layers(data["layers"]))
    console.print(_tabulate_totals(data))
    console.print(_tabulate_efficiencies(data))
    console.print(_tabulate_mapping(data["schedule"]["stages"]))
    console.print(_tabulate_schedule(data))
    console.print(Text(_describe_buffers(data)))
    if data["gpu"]:
        console.print(_tabulate_gpu(data["gpu"], data["streamed_dram_bytes"]))
    console.print(Text(data["bottleneck"], "bold"))
    console.print(Text(_describe_costliest_layer(data["layers"]), "bold"))


def show_sweep(data: JsonObject, console: TextConsole) -> None:
    """Print the number of points and the Pareto front."""
    front, keys = data["pareto"], list(data["axes"])
    table = _make_table(f"Pareto front: {len(front)} of {len(data['points'])} points, a sample of a {data['work']}")
    for key in keys:
        table.add_column(key.replace(".", ".\n").replace("_", "_\n"), justify="right", no_wrap=True, vertical="bottom")
    _add_columns(table, "time", "energy", "DRAM", "TFLOPS/W\npeak\ndense", "dense\nequiv.", "executed", "system")
    for row in front[:_MAX_FRONT_ROWS]:
        efficiencies = [
            row[f"{name}_tflops_per_w"] for name in ("peak_dense", "dense_equivalent", "executed", "system")
        ]
        table.add_row(
            *(Text(_format_setting(row[key])) for key in keys),
            units.duration(row["seconds_per_sample"]),
            units.energy(row["energy_j_per_sample"]),
            units.data(row["dram_bytes_per_sample"]),
            *map(units.number, efficiencies),
        )
    console.print(table)
    if len(front) > _MAX_FRONT_ROWS:
        console.print(Text(f"… and {len(front) - _MAX_FRONT_ROWS} more: use --json or --out to see all", "dim"))
    console.print(Text(data["provenance"]))


def show_figures(data: JsonObject, console: TextConsole) -> None:
    """Print a row for each published figure, then the definitions."""
    table = _make_table(f"arXiv:2412.05302, quoted from a review, beside the model of {data['chip']}")
    table.add_column("figure", overflow="fold")
    _add_columns(table, "theirs", "ours", "error")
    table.add_column("ours is", no_wrap=True)
    definitions: dict[str, dict[str, None]] = {}
    for row in data["rows"]:
        theirs = f"{'-'.join(f'{value:g}' for value in row['theirs'])} {row['unit']}"
        ours = ("", "") if row["value"] is None else (row["ours"], row["deviation"])
        table.add_row(*map(Text, (row["claim"], theirs, *ours, row["basis"])))
        if row["value"] is not None:
            definitions.setdefault(row["definition"], {})[row["claim"].partition(",")[0]] = None
    console.print(table)
    for line in (*(f"{', '.join(names)}: {text}" for text, names in definitions.items()), *_describe_fitted(data)):
        console.print(Text(line))
    console.print(Text("Only a predicted figure tests the model. --definitions shows other definitions.", "dim"))


def show_claims(data: JsonObject, console: TextConsole) -> None:
    """Print the table of claims, then the values behind the ranges."""
    table = _make_table(f"Claims of arXiv:2412.05302 and {data['chip']}", lines=True)
    for header, ratio in (("claim", 3), ("ours", 3), ("definition", 4), ("deviation", 4), ("free constants", 4)):
        table.add_column(header, ratio=ratio, overflow="fold")
    for row in data["rows"]:
        style = {True: "green", False: "yellow", None: ""}[row["inside"]]
        our_value = f"{row['ours']} ({row['provenance']})"
        cells = row["claim"], our_value, row["definition"], row["deviation"], row["constants"]
        table.add_row(*(Text(cell, style if column == 3 else "") for column, cell in enumerate(cells)))
    console.print(table)
    console.print(_tabulate_network_efficiencies(data))
    console.print(_tabulate_dram_grid(data["dram"]))
    console.print(Text("yellow, o: outside 55-85 %; ~: outside, but inside within the error of the GPU's bytes"))
    console.print(Text("mask1 is right for rectangular surrogates alone; recompute runs FP twice", "dim"))
    console.print(_tabulate_scaling(data["scaling"]))


def _describe_costliest_layer(rows: Sequence[Mapping[str, Any]]) -> str:
    energies_j = defaultdict[str, float](float)
    for row in rows:
        energies_j[row["layer"]] += row["energy_j"]
    layer = max(energies_j, key=energies_j.__getitem__)
    total_j = sum(energies_j.values())
    return f"costliest layer: {layer}, with {units.energy(energies_j[layer])} of all layers' {units.energy(total_j)}"


def _tabulate_layers(rows: Sequence[Mapping[str, Any]]) -> Table:
    table = _make_table("Layers and engines")
    table.add_column("layer", overflow="fold")
    table.add_column("engine")
    _add_columns(
        table, "core-cycles", "utili-\nsation", "imba-\nlance", "dense\nops", "executed\nops", "energy", "DRAM"
    )
    previous_layer = ""
    for row in rows:
        table.add_row(
            Text(row["layer"] if row["layer"] != previous_layer else ""),
            row["engine"].upper(),
            units.count(row["cycles"]),
            units.percent(row["utilisation"]),
            units.number(row["imbalance"]),
            units.count(row["dense_ops"]),
            units.count(row["executed_ops"]),
            units.energy(row["energy_j"]),
            units.data(row["dram_bytes"]),
        )
        previous_layer = row["layer"]
    return table


def _tabulate_totals(data: JsonObject) -> Table:
    batch = data["batch"]
    table = _make_table("Totals")
    table.add_column("")
    _add_columns(table, "step", "sample")
    rows = [
        ("time by the schedule", units.duration, data["seconds"]),
        ("energy, DRAM included", units.energy, data["energy_j"]),
        ("DRAM traffic", units.data, data["dram_bytes"]),
    ]
    for name, show, value in rows:
        table.add_row(name, show(value), show(value / batch))
    for name, joules in sorted(data["energy_by_component_j"].items(), key=lambda item: -item[1]):
        table.add_row(f"  energy: {name}", units.energy(joules), units.energy(joules / batch))
    return table


def _tabulate_efficiencies(data: JsonObject) -> Table:
    table = _make_table("Efficiency by four definitions")
    table.add_column("name")
    table.add_column("TFLOPS/W", justify="right")
    table.add_column("definition", overflow="fold")
    for name, value in data["efficiencies_tflops_per_w"].items():
        table.add_row(name, units.number(value), Text(data["definitions"][name]))
    for text in _describe_fitted(data):
        table.add_row("", "", Text(text, "dim"))
    return table


def _tabulate_network_efficiencies(data: JsonObject) -> Table:
    """The efficiencies of every network, and their definitions."""
    table = _make_table("Efficiencies in TFLOPS/W")
    for header in ("network", "norm"):
        table.add_column(header, overflow="fold")
    _add_columns(table, "N", *data["definitions"])
    table.add_column("sparsity", overflow="fold")
    for point in data["efficiencies"]:
        values = map(units.number, point["efficiencies"].values())
        table.add_row(Text(point["network"]), point["norm"], str(point["batch"]), *values, Text(point["sparsity"]))
    lines = [*(f"{name}: {text}" for name, text in data["definitions"].items()), *_describe_fitted(data)]
    table.caption, table.caption_justify = Text("\n".join(lines)), "left"
    return table


def _describe_fitted(data: JsonObject) -> list[str]:
    return [f"{key} = {entry['value']} ({entry['source']})" for key, entry in data["chip_fitted_or_given"].items()]


def _format_setting(value: object) -> str:
    return f"{value:g}" if isinstance(value, float) else str(value)


def _tabulate_mapping(stages: Sequence[Mapping[str, Any]]) -> Table:
    (stage,) = stages
    table = _make_table(f"Mapping: {stage['replicas']} x {stage['cores']} cores")
    _add_columns(table, "cores", "parts by\nchannels", "parts by\nrows")
    table.add_column("layers", overflow="fold", vertical="bottom")
    layers: dict[tuple[int, int], list[str]] = {}
    for layer, split in zip(stage["layers"], stage["splits"], strict=True):
        layers.setdefault((split["channels"], split["rows"]), []).append(layer)
    for (channels, rows), names in layers.items():
        table.add_row(str(channels * rows), str(channels), str(rows), Text(" ".join(names)))
    return table


def _tabulate_schedule(data: JsonObject) -> Table:
    row = data["schedule"]
    stalls = row["stall_engine_cycles"]
    table = _make_table("Schedule, and the share of each cause of waiting")
    _add_columns(table, "cycles", "micro-\nbatch", "bubble", "balance", "DRAM\nbusy")
    _add_columns(table, *(f"waits:\n{cause}" for cause in stalls))
    waits = sum(stalls.values()) or 1.0
    table.add_row(
        units.count(data["cycles"]),
        str(row["micro_batch_samples"]),
        units.percent(row["bubble"]),
        units.percent(row["balance"]),
        units.percent(row["dram_busy"]),
        *(units.percent(cycles / waits) for cycles in stalls.values()),
    )
    return table


def _describe_buffers(data: JsonObject) -> str:
    row = data["schedule"]
    if not row["kept_layers"]:
        return "All activations go through DRAM."
    layers = {layer["layer"] for layer in data["layers"]}
    return (
        f"The activations of {len(row['kept_layers'])} of {len(layers)} layers stay on the chip. "
        f"The fullest state buffer holds {units.data(row['buffer_peak_bytes'])}."
    )


def _tabulate_gpu(rows: Sequence[Mapping[str, Any]], chip_bytes: float) -> Table:
    table = _make_table(f"DRAM beside an {rows[0]['gpu']}: chip {units.data(chip_bytes)} if it keeps no activations")
    table.add_column("kernels")
    table.add_column("time steps")
    _add_columns(table, "DRAM", "error band", "time", "chip moves less", "within the band")
    for row in rows:
        table.add_row(
            row["variant"],
            "folded" if row["time_folded"] else "one by one",
            units.data(row["dram_bytes"]),
            " to ".join(map(units.data, row["dram_bytes_band"])),
            units.duration(row["seconds"]),
            units.percent(row["chip_saves"]),
            " to ".join(map(units.percent, row["chip_saves_band"])),
        )
    return table


def _tabulate_dram_grid(points: Sequence[Mapping[str, Any]]) -> Table:
    """A row for each network, norm and policy, a column for each baseline."""
    grid: dict[tuple[str, str, int, str], list[Mapping[str, Any]]] = {}
    for point in points:
        key = point["network"], point["norm"], point["batch"], point["policy"]
        grid.setdefault(key, []).append(point)
    table = _make_table("DRAM traffic saved against an A100, in %")
    for header in ("network", "norm", "N", "membranes"):
        table.add_column(header, overflow="fold")
    first = next(iter(grid.values()))
    _add_columns(table, *(f"{p['variant']}\n{'folded' if p['time_folded'] else 'by step'}" for p in first))
    for (network, norm, batch, policy), row in grid.items():
        table.add_row(Text(network), norm, str(batch), policy, *map(_format_saving, row))
    return table


def _format_saving(point: Mapping[str, Any]) -> Text:
    if point["inside"]:
        mark = " "
    elif point["inside_with_error"]:
        mark = "~"
    else:
        mark = "o"
    return Text(f"{100 * point['chip_saves']:.0f} {mark}", "green" if point["inside"] else "yellow")


def _tabulate_scaling(points: Sequence[Mapping[str, Any]]) -> Table:
    table = _make_table("Scaling with cores, each with its own plan")
    for header in ("network", "DRAM"):
        table.add_column(header, overflow="fold")
    _add_columns(table, "cores", "micro-batch", "cycles", "speed-up", "bubble", "balance")
    for point in points:
        table.add_row(
            Text(f"{point['network']} ({point['norm']}) N={point['batch']}"),
            "limited" if point["waits_for_dram"] else "unlimited",
            str(point["cores"]),
            str(point["samples"]),
            units.count(point["cycles"]),
            f"{point['speedup']:.1f} x",
            units.percent(point["bubble"]),
            units.percent(point["balance"]),
        )
    return table


def _make_table(title: str, *, lines: bool = False) -> Table:
    style = Text(title, "bold")
    return Table(title=style, title_justify="left", box=box.SIMPLE_HEAD, pad_edge=False, show_lines=lines)


def _add_columns(table: Table, *headers: str) -> None:
    for header in headers:
        table.add_column(header, justify="right", no_wrap=True, vertical="bottom")
