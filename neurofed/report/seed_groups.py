"""Groups the compared runs that differ only in their seed, and computes their means and standard deviations."""

from __future__ import annotations

import json
import re
import statistics
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

from neurofed.report.data import JsonObject

GROUP_FIGURES: Final = (
    *("value", "bytes", "bytes_up", "bytes_down", "energy_j", "initial", "last"),
    *("target_round", "link_j", "total_j", "prediction_j", "prediction_chip_j", "prediction_spike_rate", "spike_rate"),
)
"""`value` is the kept model's score of the comparison's headline. `initial` is that of round 0, and `last` that of the
last round. `bytes` are those of both directions. `energy_j` is that of the chips, and `total_j` adds that of the links.
`spike_rate` is that of training."""
DATA_FACTS = WORKER_EXAMPLES, TEST_EXAMPLES, DATA_IDENTITY = "worker_examples", "test_examples", "data_identity"
"""Runs that differ in one of these have other data."""
_MAX_FIGURE: Final = 1e30
"""A diverged run can report a loss that no mean or axis can take."""


def group_runs(runs: Sequence[JsonObject], different: Mapping[str, Sequence[Any]]) -> list[JsonObject]:
    """Divide runs into groups, in their order. A run that has ended early is not averaged with complete ones.

    Args:
        runs: the entry `runs` of a comparison.
        different: the settings that differ, with a value for each run.

    Returns:
        For each group its `runs`, their `seeds` and `kept_rounds`, the `settings` in which the groups differ, and the
        `mean` and the sample standard `deviation` of `GROUP_FIGURES`. Its `curve` has those of the score by round.
        A figure that one of the runs lacks is None.
    """
    columns = {name: values for name, values in different.items() if name != "seed"}
    if any(run["state"] != "completed" for run in runs):
        columns["state"] = [f"{run['state']}, round {run['rounds']}" for run in runs]
    # Equal seeds show a difference that no run records, such as a module or a folder. Then the names must tell it
    for name_run in (_mask_seed, lambda run: run["name"]):
        if any(len({runs[index]["seed"] for index in group}) < len(group) for group in _divide(len(runs), columns)):
            columns["name"] = [name_run(run) for run in runs]
    return [
        _summarize_group([runs[index] for index in group], {name: values[group[0]] for name, values in columns.items()})
        for group in _divide(len(runs), columns)
    ]


def _divide(count: int, columns: Mapping[str, Sequence[Any]]) -> Iterable[list[int]]:
    groups: dict[str, list[int]] = {}
    for index in range(count):
        key = json.dumps([values[index] for values in columns.values()], sort_keys=True)
        groups.setdefault(key, []).append(index)
    return groups.values()


def _mask_seed(run: JsonObject) -> str:
    """The run's name, with `*` for the last number that is its seed."""
    return re.sub(rf"^(.*)(?<!\d)(?<!\d\.)0*{run['seed']}(?!\.?\d)", r"\1*", run["run_id"])


def _summarize_group(runs: Sequence[JsonObject], settings: JsonObject) -> JsonObject:
    figures = {name: [read_figure(run, name) for run in runs] for name in GROUP_FIGURES}
    return {
        "runs": [run["name"] for run in runs],
        "seeds": [run["seed"] for run in runs],
        "kept_rounds": [run["kept_round"] for run in runs],
        "settings": settings,
        "mean": {name: _reduce(statistics.mean, values, 1) for name, values in figures.items()},
        "deviation": {name: _reduce(statistics.stdev, values, 2) for name, values in figures.items()},
        "curve": _average_curves(runs),
    }


def _average_curves(runs: Sequence[JsonObject]) -> list[JsonObject]:
    """The rounds in which all runs have a score."""
    curves = [{point["round"]: _limit(point["value"]) for point in run["curve"]} for run in runs]
    scores = {number: [curve.get(number) for curve in curves] for number in curves[0]}
    return [
        {"round": number, "mean": mean, "deviation": _reduce(statistics.stdev, values, 2)}
        for number, values in scores.items()
        if (mean := _reduce(statistics.mean, values, 1)) is not None
    ]


def read_figure(run: JsonObject, name: str) -> float | None:
    """One of `GROUP_FIGURES` of a compared run."""
    final = run["final"]
    energies_j = final["energy_j"], final["link_j"]
    sums = {
        "bytes": final["bytes_up"] + final["bytes_down"],
        "total_j": None if None in energies_j else sum(energies_j),
    }
    return _limit({**final, **run, **sums}[name])


def _limit(figure: float | None) -> float | None:
    return figure if figure is not None and abs(figure) < _MAX_FIGURE else None


def _reduce(function: Callable[[list[float]], float], values: Sequence[float | None], min_count: int) -> float | None:
    known = [value for value in values if value is not None]
    return function(known) if len(known) == len(values) >= min_count else None
