"""Draws a schedule: as a Chrome trace file for Perfetto and chrome://tracing, or as a Gantt chart in SVG."""

from __future__ import annotations

from typing import Any, Final

from neuro_engine.schedule.result import Schedule
from neuro_engine.trace import Engine

_WIDTH: Final = 1000


def chrome_trace(schedule: Schedule, cycles_per_us: float = 1.0) -> dict[str, Any]:
    """The schedule in Chrome's trace event format: one process per replica of a stage, one thread per engine.

    Args:
        schedule: the schedule.
        cycles_per_us: cycles per microsecond, which is the format's unit of time. With 1, one cycle is shown as 1 us.

    Returns:
        A dictionary that `json.dump` can write to a file.
    """
    groups = {key: index for index, key in enumerate(_replica_keys(schedule))}
    names = [
        {"ph": "M", "name": "process_name", "pid": index, "tid": 0, "args": {"name": _replica_title(schedule, key)}}
        for key, index in groups.items()
    ]
    threads = [
        {
            "ph": "M",
            "name": "thread_name",
            "pid": groups[lane.stage, lane.replica],
            "tid": _ROWS[lane.engine],
            "args": {"name": lane.engine.value.upper()},
        }
        for lane in schedule.lanes
        if lane.end
    ]
    tasks = [
        {
            "ph": "X",
            "name": event.layer,
            "cat": schedule.lanes[event.lane].engine.value,
            "pid": groups[schedule.lanes[event.lane].stage, schedule.lanes[event.lane].replica],
            "tid": _ROWS[schedule.lanes[event.lane].engine],
            "ts": event.start / cycles_per_us,
            "dur": (event.end - event.start) / cycles_per_us,
            "args": {"micro_batch": event.micro_batch, "tile": event.tile},
        }
        for event in schedule.events
    ]
    return {"traceEvents": [*names, *threads, *tasks], "otherData": {"cycles": schedule.cycles}}


def gantt_svg(schedule: Schedule) -> str:
    """The schedule as an SVG image, with an axis in cycles."""
    from neuro_engine.pictures.timeline import draw_timeline  # it imports this package

    return draw_timeline(schedule, _WIDTH).to_svg()


_ROWS: Final = {engine: row for row, engine in enumerate(Engine)}


def _replica_keys(schedule: Schedule) -> list[tuple[int, int]]:
    return list(dict.fromkeys((lane.stage, lane.replica) for lane in schedule.lanes))


def _replica_title(schedule: Schedule, key: tuple[int, int]) -> str:
    """Name of a replica: its cores and layers."""
    lanes = {place: lane for place, lane in enumerate(schedule.lanes) if (lane.stage, lane.replica) == key}
    cores = next(iter(lanes.values())).cores
    layers = list(dict.fromkeys(event.layer for event in schedule.events if event.lane in lanes))
    core_range = f"core {cores[0]}" if len(cores) == 1 else f"cores {cores[0]}-{cores[-1]}"
    between = layers if len(layers) < 3 else [layers[0], "...", layers[-1]]
    return f"{core_range}: {' '.join(between)}"
