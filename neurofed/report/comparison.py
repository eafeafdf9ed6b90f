"""Compares runs, and returns plain data for `neurofed compare`."""

from __future__ import annotations

import hashlib
import itertools
import json
import math
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final

from neuro_engine.nesting import parse_json
from neurofed import metrics
from neurofed.errors import ConfigError, DataError
from neurofed.events.summary import EVALUATED_BY_WORKERS
from neurofed.options.settings import key_to_field
from neurofed.report.cost_rules import describe_different_rules
from neurofed.report.data import PROVENANCE, JsonObject
from neurofed.report.own_data import score_range
from neurofed.report.seed_groups import DATA_IDENTITY, TEST_EXAMPLES, WORKER_EXAMPLES, group_runs
from neurofed.report.unfinished import UNFINISHED
from neurofed.storage.run_folder import SIMULATION_FILE

_COMPARED_FACTS: Final = ("chips", "parameters", "model_bytes", "version", "commit")
"""Values that can differ between runs, besides their settings."""
COMPARED_TOTALS: Final = (
    "accuracy",
    "loss",
    "spike_rate",
    "bytes_up",
    "bytes_down",
    "energy_j",
    "link_j",
    "dram_bytes",
    "cycles",
    "emulated_s",
    "wall_s",
)
"""Totals of a run to compare, named as in `report.json`."""

TARGET_RULE: Final = (
    "the target is the best value that all runs reached, unless you name one; rounds, energy and bytes are the cost "
    "until a run first reached it"
)


def compare_runs(
    reports: Sequence[JsonObject], simulations: Sequence[JsonObject] = (), target: float | None = None
) -> JsonObject:
    """Compare runs.

    Args:
        reports: the result of `report_data` for each run, in the order to show them.
        simulations: the result of `read_simulation_options` for each run.
        target: the accuracy, or else the loss, until which the costs are counted. None is the best that all reached.

    Returns:
        Data for JSON: `same` and `different` have the settings, `runs` the totals of each run and its curve (the metric
        after each round, and the energy and bytes until then). A run's `value` is the metric of the model that it has
        kept, that of `kept_round`. `initial` is that of round 0, and `last` that of its last round. `score` is the
        model's value of the run's own `headline`. `groups` has the means over seeds, see `group_runs`.

    Raises:
        ConfigError: if no score can be the target.
    """
    names = _make_unique_labels([report["run_id"] for report in reports])
    headline = _choose_common_metric(reports)
    options = _collect_by_key([report["spec"] for report in reports])
    options |= _collect_by_key([report["settings"] for report in reports], "settings.")
    options |= _find_preset_changes(reports)
    options |= _collect_by_key([{name: report[name] for name in _COMPARED_FACTS} for report in reports])
    options |= _collect_by_key([report.get("package") or {} for report in reports], "package.")
    options |= _collect_by_key(simulations)
    options |= _collect_by_key([_describe_data(report) for report in reports])
    evaluated_by = [report["final"]["evaluated_by"] for report in reports]
    if EVALUATED_BY_WORKERS in evaluated_by:
        options["evaluated_by"] = evaluated_by
    lacks_sums = [any(warning["kind"] == UNFINISHED for warning in report["warnings"]) for report in reports]
    if any(lacks_sums):
        options[UNFINISHED] = lacks_sums
    rules = {name: report.get("cost_rules", []) for name, report in zip(names, reports, strict=True)}
    if cost_warning := describe_different_rules(rules):
        options["cost_rules"] = list(rules.values())
    runs = [_summarize_run(name, report, headline) for name, report in zip(names, reports, strict=True)]
    different = {name: values for name, values in options.items() if not _all_equal(values)}
    common = None if target is None and TEST_EXAMPLES in different else _find_target(runs, headline, target)
    for index, run in enumerate(runs):
        run["target_round"] = common["reached"][index]["round"] if common else None
    return {
        "headline": headline,
        "same": {name: values[0] for name, values in options.items() if _all_equal(values)},
        "different": different,
        "target": common,
        "runs": runs,
        "groups": group_runs(runs, different),
        "cost_warning": cost_warning,
        "target_rule": TARGET_RULE,
        "provenance": {**{name: PROVENANCE[name] for name in COMPARED_TOTALS}, "value": "measured"},
    }


def read_simulation_options(folder: Path) -> JsonObject:
    """The deadline and the population of a simulated run, if it has any. Its event log has neither.

    Raises:
        DataError: if the simulation's file is damaged.
    """
    try:
        plan = parse_json((folder / SIMULATION_FILE).read_text())["plan"]
        population = dict(plan.get("population", {}))
        groups = population.pop("clients", [])
        if windows := population.pop("windows", None):  # too long for a table
            population["trace"] = hashlib.sha256(json.dumps(windows, sort_keys=True).encode()).hexdigest()[:8]
        options = {f"population.{name}": value for name, value in population.items()}
        for name, values in _collect_by_key(groups, "clients.").items():
            options[name] = values[0] if len(values) == 1 else values
        if plan.get("deadline_s"):
            options["deadline_s"] = plan["deadline_s"]
    except FileNotFoundError:
        return {}
    except (OSError, ValueError, KeyError, TypeError, AttributeError) as error:
        raise DataError(f"cannot read {folder / SIMULATION_FILE}: {error}") from None
    return options


def require_target(target: object) -> None:
    """Raise `ConfigError` unless it is None or a number that a score can be."""
    if target is not None and not (isinstance(target, int | float) and math.isfinite(target)):
        raise ConfigError(f"target: expected an accuracy such as 0.8, or a loss, got {target!r}")


def _describe_data(report: JsonObject) -> dict[str, int | str]:
    """The facts of a run's data that do not depend on its seed, as the size of a held-out set may."""
    counts = {DATA_IDENTITY: report["data_identity"]} if report.get("data_identity") else {}
    if report.get("data") and (offered := sum(report["data"]["examples"].values())):
        counts[WORKER_EXAMPLES] = offered
    if report["final"]["evaluated_by"] != EVALUATED_BY_WORKERS and (report.get("quality") or {}).get("examples"):
        counts[TEST_EXAMPLES] = report["quality"]["examples"]
    return counts


def _find_preset_changes(reports: Sequence[JsonObject]) -> dict[str, list[Any]]:
    """The settings that no user has changed, and that differ because a preset of the same name has changed."""
    if len({(report["workload"], report["preset"]) for report in reports}) > 1:
        return {}
    named = {key_to_field(key) for report in reports for key in (*report["settings"], *report["spec"])}
    resolved = _collect_by_key([report.get("resolved_settings", {}) for report in reports])
    return {
        f"settings.{name}": values
        for name, values in resolved.items()
        if name not in named and None not in values and not _all_equal(values)
    }


def _collect_by_key(tables: Sequence[JsonObject], prefix: str = "") -> dict[str, list[Any]]:
    """For each key in any table, its values in all tables; None where it is missing."""
    keys = dict.fromkeys(key for table in tables for key in table)
    return {f"{prefix}{key}": [table.get(key) for table in tables] for key in keys}


def _summarize_run(name: str, report: JsonObject, headline: str) -> JsonObject:
    finished = [row for row in report["rounds"] if row["wall_s"] is not None]
    prediction = report.get("operation_energy") or {}
    return {
        "name": name,
        "run_id": report["run_id"],
        "seed": report["seed"],
        "state": report["state"],
        "rounds": report["final"]["rounds"],
        "final": {figure: report["final"][figure] for figure in COMPARED_TOTALS},
        "value": report["final"]["metrics"].get(headline),
        "kept_round": report["final"]["round"],
        "initial": report["initial"]["metrics"].get(headline),
        "last": finished[-1]["metrics"].get(headline) if finished else None,
        "headline": report["headline"],
        "score": report["final"]["metrics"].get(report["headline"]),
        "has_trained_start": bool(report.get("gain")),
        "range": list(score_range(report["final"]["metrics"], headline) or ()) or None,
        "prediction_j": prediction.get("energy_j"),
        "prediction_chip_j": prediction.get("chip_energy_j"),
        "prediction_spike_rate": prediction.get("spike_rate"),
        "client_classes": report.get("client_classes"),
        "curve": _build_cost_curve(report, headline),
    }


def _build_cost_curve(report: JsonObject, headline: str) -> list[JsonObject]:
    """After each round: the metric, the loss, and the cost until then. Round 0 has that of its head refit."""
    start = report["initial"]
    energy_j: float | None = start.get("energy_j", 0.0)
    spent_bytes = start.get("bytes_up", 0) + start.get("bytes_down", 0)
    points = [{"round": 0, "value": start["metrics"].get(headline), "loss": start["loss"]}]
    points[0] |= {"energy_j": energy_j, "bytes": spent_bytes}
    for row in report["rounds"]:
        # If one round has no energy, the sum is unknown.
        energy_j = None if energy_j is None or row["energy_j"] is None else energy_j + row["energy_j"]
        spent_bytes += row["bytes_up"] + row["bytes_down"]
        value = row["metrics"].get(headline)
        points.append(
            {"round": row["round"], "value": value, "loss": row["loss"], "energy_j": energy_j, "bytes": spent_bytes}
        )
        if row.get(UNFINISHED):
            points[-1][UNFINISHED] = True
    return points


def _find_target(runs: list[JsonObject], headline: str, level: float | None) -> JsonObject | None:
    """The cost of each run until `level`, or else until the best value that every run reached; None if there is none.

    It uses the accuracy, or else the loss, because for other metrics it is unknown whether more is better.
    """
    metric, key = (headline, "value") if headline == metrics.ACCURACY else (metrics.LOSS, "loss")
    best: Callable[[list[float]], float] = max if key == "value" else min
    least: Callable[[list[float]], float] = min if key == "value" else max
    curves = [[point for point in _list_usable_models(run) if point[key] is not None] for run in runs]
    require_target(level)
    if level is None:
        if not all(curves):
            return None
        level = least([best([point[key] for point in curve]) for curve in curves])
    elif metric == metrics.ACCURACY and not 0 <= level <= 1:
        raise ConfigError(f"target: expected an accuracy from 0 to 1, such as 0.8, got {level:g}")
    never: JsonObject = {}
    reached = [next((point for point in curve if best([point[key], level]) == point[key]), never) for curve in curves]
    return {
        "metric": metric,
        "level": level,
        "reached": [{figure: point.get(figure) for figure in ("round", "energy_j", "bytes")} for point in reached],
    }


def _list_usable_models(run: JsonObject) -> list[JsonObject]:
    """The points of a curve, without random weights and without the models that await their head refit."""
    return [point for point in run["curve"][0 if run["has_trained_start"] else 1 :] if not point.get(UNFINISHED)]


def _choose_common_metric(reports: Sequence[JsonObject]) -> str:
    """The metric to compare by: one that all runs with a score have. A failed or queued run has no say."""
    scored = [report for report in reports if report["headline"] in report["final"]["metrics"]]
    wanted = [metrics.ACCURACY, *(report["headline"] for report in scored)] if scored else []
    return next((name for name in wanted if all(name in report["final"]["metrics"] for report in scored)), metrics.LOSS)


def _make_unique_labels(run_ids: Sequence[str]) -> list[str]:
    """Unique names of the runs: their ids, with a number if an id occurs twice."""
    count, seen = Counter(run_ids), Counter[str]()
    labels = []
    for run_id in run_ids:
        seen[run_id] += 1
        labels.append(f"{run_id} ({seen[run_id]})" if count[run_id] > 1 else run_id)
    return labels


def _all_equal(values: Sequence[object]) -> bool:
    return all(a == b and type(a) is type(b) for a, b in itertools.pairwise(values))
