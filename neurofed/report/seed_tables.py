"""The groups of a comparison as tables and as CSV."""

from __future__ import annotations

import csv
import io
import json
import re
from collections.abc import Callable
from typing import Final

from neurofed import units
from neurofed.report import tables
from neurofed.report.data import JsonObject
from neurofed.report.parts import Table
from neurofed.report.seed_groups import GROUP_FIGURES
from neurofed.scoring.best import get_score_title

GROUP_CAPTION: Final = "Mean ± sample standard deviation of the runs that differ only in their seed."
_CONSEQUENCES: Final = ("parameters", "model_bytes", "chips")
"""Groups differ in these because of other settings, which then name them well enough."""
_PIN: Final = re.compile(r"@sha256:[0-9a-f]+")
"""The digest that a run adds to the name of its backbone."""
_FORMULA_STARTS: Final = ("=", "+", "-", "@", "\t", "\r")


def format_setting(value: object) -> str:
    """A value of a run's settings as text."""
    if isinstance(value, list):
        return ", ".join(map(str, value))
    if value is None or isinstance(value, str):
        return value or units.MISSING
    return json.dumps(value, ensure_ascii=False)


def has_means(data: JsonObject) -> bool:
    """Whether a group of the comparison has several runs."""
    return any(len(group["runs"]) > 1 for group in data.get("groups", ()))


def name_groups(data: JsonObject) -> list[str]:
    """The settings that tell each group from the others."""
    if len(data["groups"]) == 1:
        return [f"preset={data['same']['preset']}"]
    short = [_PIN.sub("", _name_group(group, _CONSEQUENCES)) for group in data["groups"]]
    return short if len(set(short)) == len(short) else [_name_group(group, ()) for group in data["groups"]]


def format_spread(group: JsonObject, figure: str, show: Callable[[float | None], str]) -> str:
    """The mean of a group's figure, with its deviation if it has one."""
    mean, deviation = group["mean"][figure], group["deviation"][figure]
    return show(mean) if deviation is None else f"{show(mean)} ± {show(deviation)}"


def format_kept_rounds(group: JsonObject) -> str:
    """The round whose model each run has kept, or one number if they agree."""
    rounds = group["kept_rounds"]
    return ", ".join(map(str, rounds if len(set(rounds)) > 1 else rounds[:1]))


def build_group_tables(data: JsonObject) -> tuple[Table, Table]:
    """The scores and the costs, each with a row of plain text for each group. Together they fit no terminal."""
    show, title = tables.get_metric_formatter(data["headline"]), get_score_title(data["headline"])
    scores, costs = [], []
    for name, group in zip(name_groups(data), data["groups"], strict=True):
        course = [show(group["mean"]["initial"]), show(group["mean"]["last"]), format_kept_rounds(group)]
        scores.append([name, str(len(group["seeds"])), *course, format_spread(group, "value", show)])
        costs.append([name, format_spread(group, "bytes", units.data), format_spread(group, "energy_j", units.energy)])
    measured = [("round 0", "measured"), ("last round", "measured"), ("kept round", "counted"), (title, "measured")]
    spent = [("traffic", data["provenance"]["bytes_up"]), ("energy", data["provenance"]["energy_j"])]
    return Table([("settings", ""), ("seeds", ""), *measured], scores), Table([("settings", ""), *spent], costs)


def list_group_remarks(data: JsonObject) -> list[str]:
    """A sentence for each group in which runs have trained, and then kept the model of round 0."""
    discarding = {run["name"] for run in data["runs"] if run["rounds"] and not run["kept_round"]}
    remarks = []
    for name, group in zip(name_groups(data), data["groups"], strict=True):
        if count := len(discarding.intersection(group["runs"])):
            who = f"{count} of {len(group['runs'])} runs" if len(group["runs"]) > 1 else "the run"
            remarks.append(
                f"With {name}, {who} kept the model of round 0. That score is from before the training, but the "
                "costs include the training."
            )
    return remarks


def format_csv(data: JsonObject) -> str:
    """A row for each group, with numbers that are not rounded. Unknown values are empty."""
    score = data["headline"]
    titles = {"value": score, "initial": f"round_0_{score}", "last": f"last_round_{score}"}
    head = [f"{titles.get(name, name)}_{statistic}" for name in GROUP_FIGURES for statistic in ("mean", "std")]
    rows = [[*data["groups"][0]["settings"], "seeds", *head, "kept_rounds", "runs"]]
    for group in data["groups"]:
        settings = map(_format_csv_setting, group["settings"].values())
        numbers = [group[statistic][name] for name in GROUP_FIGURES for statistic in ("mean", "deviation")]
        kept_rounds = " ".join(map(str, group["kept_rounds"]))
        rows.append([*settings, len(group["seeds"]), *numbers, kept_rounds, " ".join(group["runs"])])
    text = io.StringIO()
    csv.writer(text, lineterminator="\n").writerows(map(_keep_as_text, row) for row in rows)
    return text.getvalue()


def _format_csv_setting(value: object) -> object:
    if type(value) in (int, float):
        return value
    return "" if value in (None, "") else format_setting(value)


def _keep_as_text(cell: object) -> object:
    """A spreadsheet would compute a text such as `=1+1`. An apostrophe before it marks it as text."""
    return f"'{cell}" if isinstance(cell, str) and cell.lstrip(" ").startswith(_FORMULA_STARTS) else cell


def _name_group(group: JsonObject, omitted: tuple[str, ...]) -> str:
    given = {name: value for name, value in group["settings"].items() if value is not None and name not in omitted}
    text = ", ".join(f"{name.removeprefix('settings.')}={format_setting(value)}" for name, value in given.items())
    return text or "defaults"
