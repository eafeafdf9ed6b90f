"""A run as series of numbers, the input of all exports."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from neurofed.events.fold import fold
from neurofed.events.log import read_events
from neurofed.report.data import PROVENANCE, JsonObject, report_data
from neurofed.v1.monitor_pb2 import Snapshot

_ROUND_SCALARS: Final = (
    "train_loss",
    "spike_rate",
    "bytes_up",
    "bytes_down",
    "energy_j",
    "dram_bytes",
    "cycles",
    "emulated_s",
    "wall_s",
    "examples",
    "updates",
)
_WORKER_SCALARS: Final = (
    "loss",
    "spike_rate",
    "bytes_up",
    "bytes_down",
    "energy_j",
    "dram_bytes",
    "cycles",
    "examples",
    "held_out",
)


@dataclass(frozen=True, slots=True)
class Scalar:
    """One number of a run.

    Attributes:
        tag: name of its series, such as `measured/loss` or `modelled/energy_j`: its source and its name in report.json,
            possibly with a part (`/LAYER`) or a worker (`workers/NAME/`).
        step: the round; 0 is the untrained model.
        value: the number, in the unit at the end of its name.
        time_unix_s: time of the evaluation, in seconds since 1970.
    """

    tag: str
    step: int
    value: float
    time_unix_s: float


@dataclass(frozen=True, slots=True)
class RecordedRun:
    """A run read from its event log.

    Attributes:
        report: the content of `report.json`.
        times: when each round was evaluated, in seconds since 1970.
    """

    report: JsonObject
    times: Mapping[int, float]


def read_recorded_run(events: Path) -> RecordedRun:
    """Read a run.

    Args:
        events: its event log.

    Raises:
        DataError: if a line is not an event.
    """
    snapshot, times = Snapshot(), dict[int, float]()
    for event in read_events(events):
        fold(snapshot, event)
        if event.HasField("model_evaluated"):
            times[event.model_evaluated.round] = event.time_unix_s
    return RecordedRun(report_data(snapshot), times)


def iterate_scalars(run: RecordedRun) -> Iterator[Scalar]:
    """All numbers of a run that change between rounds, in the order of rounds. Unknown numbers are left out.

    Args:
        run: the run.
    """
    begun_s = run.times.get(0, run.report["started_unix_s"])
    for name, value in run.report["initial"]["metrics"].items():
        yield Scalar(f"measured/{name}", 0, value, begun_s)
    for row in run.report["rounds"]:
        time_s = run.times.get(row["round"], run.report["updated_unix_s"])
        for tag, value in _iterate_round_scalars(row):
            yield Scalar(tag, row["round"], float(value), time_s)


def _iterate_round_scalars(row: JsonObject) -> Iterator[tuple[str, float]]:
    for name, value in row["metrics"].items():
        yield f"measured/{name}", value
    yield from _tag_values(row, _ROUND_SCALARS, "")
    for name in ("spike_rates", "gradient_densities"):
        for layer, value in row[name].items():
            yield f"{PROVENANCE[name]}/{name}/{layer}", value
    for worker in row["workers"]:
        yield from _tag_values(worker, _WORKER_SCALARS, f"workers/{worker['name']}/")
        for name, value in worker["scores"].items():
            yield f"{PROVENANCE['scores']}/workers/{worker['name']}/scores/{name}", value


def _tag_values(row: JsonObject, names: tuple[str, ...], prefix: str) -> Iterator[tuple[str, float]]:
    for name in names:
        if row[name] is not None:
            yield f"{PROVENANCE[name]}/{prefix}{name}", row[name]
