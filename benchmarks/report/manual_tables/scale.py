"""The tables on what a simulated client costs."""

from __future__ import annotations

from typing import Any

from benchmarks.report.manual_tables.grid import NOT_MEASURED, Benchmarks, ResultCell, ResultTable
from neurofed import units

_FEW, _MANY, _PER_ROUND = 1000, 10_000, 50
_ENGINES = {
    "two processes": "`neurofed simulate --processes 2`",
    "Ray": "`neurofed simulate --ray`",
    "Flower's engine on Ray": "Flower's simulation engine",
}


def tabulate_client_cost(benchmarks: Benchmarks) -> ResultTable:
    """The time of a round, divided by its clients."""
    lines = {}
    for engine, title in _ENGINES.items():
        if not (row := _find_row(benchmarks, _FEW, engine)):
            lines[title] = [NOT_MEASURED] * 2
            continue
        lines[title] = [ResultCell(f"{1000 * row[key] / _PER_ROUND:.0f} ms") for key in ("round_cpu_s", "round_wall_s")]
    return ResultTable(["for each client of a round", "CPU time of all processes", "wall time"], lines)


def tabulate_million_clients(benchmarks: Benchmarks) -> ResultTable:
    """The driver's time is linear in the run's clients and in those of a round. Its memory is linear in the former."""
    few, many = (_find_row(benchmarks, clients, "Ray") for clients in (_FEW, _MANY))
    figures = ["the driver's CPU time for a round of 50", "for a round of all", "its memory in a round of 50"]
    headings = ["clients (modelled)", *figures]
    if not (few and many):
        return ResultTable(headings, {})
    idle_s, idle_mib = ((many[key] - few[key]) / (_MANY - _FEW) for key in ("driver_cpu_s", "driver_mib"))
    task_s = (few["driver_cpu_s"] - _FEW * idle_s) / _PER_ROUND
    lines = {}
    for clients in (_MANY, 1_000_000):
        times_s = [clients * idle_s + selected * task_s for selected in (_PER_ROUND, clients)]
        memory_gib = (few["driver_mib"] + (clients - _FEW) * idle_mib) / 1024
        texts = [*(units.duration(float(f"{time_s:.2g}")) for time_s in times_s), f"{memory_gib:.1f} GiB"]
        lines[f"{clients:,}"] = list(map(ResultCell, texts))
    return ResultTable(headings, lines)


def _find_row(benchmarks: Benchmarks, clients: int, engine: str) -> Any:
    study = f"{_PER_ROUND} of {clients:,} tiny clients"
    return next(iter(benchmarks["simulate_ray"].select(study=study, engine=engine).rows), None)
