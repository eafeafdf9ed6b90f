"""The groups of a comparison as tables, as text and as CSV."""

from __future__ import annotations

import csv
import io
import itertools
import json
import math
import re
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from neuro_engine.units import choose_prefix
from neurofed import units
from neurofed.events.summary import one_line
from neurofed.report import tables
from neurofed.report.data import JsonObject
from neurofed.report.layer_costs import align_columns
from neurofed.report.parts import Table
from neurofed.report.seed_groups import DATA_FACTS, GROUP_FIGURES
from neurofed.scoring.best import DECIBEL_SCORES, get_score_title

GROUP_CAPTION: Final = "Mean ± sample standard deviation of the runs that differ only in their seed."
_CONSEQUENCES: Final = ("parameters", "model_bytes", "chips", "min_partition_size", "version", "commit", *DATA_FACTS)
"""Groups differ in these because of other settings, which then name them well enough, or a remark tells of them."""
_PIN: Final = re.compile(r"@sha256:[0-9a-f]+")
"""The digest that a run adds to the name of its backbone."""
_FORMULA_STARTS: Final = ("=", "+", "-", "@", "\t", "\r")
_TRAINING: Final = (
    "Traffic (measured) and the energies of the chips and of the links (modelled) are those of the whole training."
)
_PREDICTION: Final = (
    "A prediction is one test example of the kept model, priced by its synaptic operations at 45 nm (modelled)."
)
_COSTS: Final = (
    ("bytes", "traffic", "B", _TRAINING),
    ("energy_j", "chip energy", "J", _TRAINING),
    ("link_j", "link energy", "J", _TRAINING),
    ("prediction_j", "prediction energy", "J", _PREDICTION),
)
"""The name of each figure, its title, its unit, and what it means."""
_TERMINAL_TABLES: Final = (("bytes", "energy_j", "link_j"), ("prediction_j", "prediction_spike_rate", "spike_rate"))
"""The figures of the tables after that of the scores."""


class Column(NamedTuple):
    """A figure of all groups, as text in one unit.

    Attributes:
        figure: one of `GROUP_FIGURES`.
        title: without the unit.
        unit: may be empty.
        provenance: the source of its numbers.
        means: one for each group.
        spreads: the same, with the deviation of the groups that have several seeds.
        explanation: a sentence for the caption, or empty.
    """

    figure: str
    title: str
    unit: str
    provenance: str
    means: list[str]
    spreads: list[str]
    explanation: str = ""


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
    return [join_settings(settings) or "defaults" for settings in list_naming_settings(data)]


def list_naming_settings(data: JsonObject) -> list[dict[str, object]]:
    """For each group, the settings by their short names. Those that follow from others are left out."""
    names = list(data["groups"][0]["settings"])
    kinds = [name.removeprefix("settings.").partition(".")[0] for name in names]
    order = sorted(range(len(names)), key=lambda index: kinds.index(kinds[index]))  # `strategy.mu` after `strategy`
    keys = {names[index]: _shorten(names[index], names) for index in order}
    whole = [{key: group["settings"][name] for name, key in keys.items()} for group in data["groups"]]
    short = [
        {key: _PIN.sub("", x) if isinstance(x, str) else x for key, x in settings.items() if key not in _CONSEQUENCES}
        for settings in whole
    ]
    return short if len(set(map(join_settings, short))) == len(short) else whole


def _shorten(name: str, names: list[str]) -> str:
    """A setting needs its prefix only if an option has its name, as `rounds`."""
    short = name.removeprefix("settings.")
    return name if short in names else short


def join_settings(settings: Mapping[str, object]) -> str:
    """Settings as `a=1, b=2`."""
    return ", ".join(f"{name}={format_setting(value)}" for name, value in settings.items() if value is not None)


def format_spread(group: JsonObject, figure: str, show: Callable[[float | None], str]) -> str:
    """The mean of a group's figure, with its deviation if it has one."""
    mean, deviation = group["mean"][figure], group["deviation"][figure]
    return show(mean) if deviation is None else f"{show(mean)} ± {show(deviation)}"


def format_kept_rounds(group: JsonObject) -> str:
    """The round whose model each run has kept, or one number if they agree."""
    rounds = group["kept_rounds"]
    return ", ".join(map(str, rounds if len(set(rounds)) > 1 else rounds[:1]))


def list_columns(data: JsonObject) -> list[Column]:
    """The columns that papers print. A figure that no group has is left out."""
    headline = data["headline"]
    is_fraction = tables.get_axis_ceiling(headline) == 1
    unit = "%" if is_fraction else "dB" if headline in DECIBEL_SCORES else ""
    columns = [_format_column(data, "value", get_score_title(headline), unit, "measured")]
    if target := data["target"]:
        level = tables.get_metric_formatter(target["metric"])(target["level"])
        title = f"rounds to {level}" if target["metric"] == headline else f"rounds to {target['metric']} {level}"
        columns.append(_format_column(data, "target_round", title, "", "counted"))
    for figure, title, unit, explanation in _COSTS:
        provenance = "measured" if unit == "B" else "modelled"
        columns.append(_format_column(data, figure, title, unit, provenance)._replace(explanation=explanation))
    rate, when = "prediction_spike_rate", "predictions"
    if all(group["mean"][rate] is None for group in data["groups"]):
        rate, when = "spike_rate", "last round of training"
    column = _format_column(data, rate, "firing rate", "%", "measured")
    columns.append(column._replace(explanation=f"The firing rate is that of the {when}."))
    return [one for one in columns if one.figure in ("value", "target_round") or set(one.means) != {units.MISSING}]


def _format_column(data: JsonObject, figure: str, title: str, unit: str, provenance: str) -> Column:
    pairs = [(group["mean"][figure], group["deviation"][figure]) for group in data["groups"]]
    smallest = min((abs(mean) for mean, _ in pairs if mean), default=1.0)
    factor = 100.0 if unit == "%" else 1.0
    if unit in ("B", "J"):
        power, prefix = choose_prefix(min(max(smallest, 1e-12), 1e20))
        factor, unit = 10.0**-power, prefix + unit
    decimals = min(6, max(0, 2 - math.floor(math.log10(factor * smallest))))  # three digits
    decimals = 1 if unit == "%" or figure == "target_round" else 2 if unit == "dB" else decimals
    means = [units.MISSING if mean is None else f"{factor * mean:.{decimals}f}" for mean, _ in pairs]
    spreads = [
        text if deviation is None else f"{text} ± {factor * deviation:.{decimals}f}"
        for text, (_, deviation) in zip(means, pairs, strict=True)
    ]
    return Column(figure, title, unit, provenance, means, spreads)


def explain_columns(data: JsonObject) -> str:
    """What the numbers of the tables mean."""
    explanations = dict.fromkeys(column.explanation for column in list_columns(data))
    return " ".join(filter(None, [GROUP_CAPTION if has_means(data) else "", *explanations]))


def build_group_tables(data: JsonObject) -> list[Table]:
    """The scores and the costs, each with a row of plain text for each group. Together they fit no terminal."""
    show, names, columns = tables.get_metric_formatter(data["headline"]), name_groups(data), list_columns(data)
    course = [
        [name, str(len(group["seeds"])), show(group["mean"]["initial"]), show(group["mean"]["last"])]
        for name, group in zip(names, data["groups"], strict=True)
    ]
    rows = [[*row, format_kept_rounds(group)] for row, group in zip(course, data["groups"], strict=True)]
    head = [("settings", ""), ("seeds", ""), ("round 0", "measured"), ("last round", "measured")]
    built = [Table([*head, ("kept round", "counted")], rows)]
    for figures in (("value", "target_round"), *_TERMINAL_TABLES):
        if chosen := [column for column in columns if column.figure in figures]:
            head = [(f"{one.title} ({one.unit})" if one.unit else one.title, one.provenance) for one in chosen]
            built.append(
                Table([("settings", ""), *head], list(zip(names, *(one.spreads for one in chosen), strict=True)))
            )
    return built


def format_text(data: JsonObject) -> str:
    """The tables and their remarks, for `print`."""
    blocks = [
        "\n".join(
            align_columns(
                [[title for title, _ in table.head], *([one_line(str(x)) for x in row] for row in table.rows)]
            )
        )
        for table in build_group_tables(data)
    ]
    remarks = filter(None, [explain_columns(data), *list_group_remarks(data), data["cost_warning"]])
    return "\n\n".join([*blocks, "\n".join(one_line(remark, 1000) for remark in remarks)])


def list_group_remarks(data: JsonObject) -> list[str]:
    """What a reader of the tables must know: the metric, other data or versions, missed targets, a kept round 0."""
    discarding = {run["name"] for run in data["runs"] if run["rounds"] and not run["kept_round"]}
    missing = {run["name"] for run in data["runs"] if data["target"] and run["target_round"] is None}
    remarks = _list_metric_remarks(data)
    if facts := _list_different_data(data):
        values = "; ".join(f"{name}: {_list_distinct(own)}" for name, own in facts.items())
        remarks.append(f"The runs have different data ({values}). Runs on other data are not averaged.")
    if versions := data["different"].get("version") or data["different"].get("commit"):
        remarks.append(f"The runs are of different versions of NeuroFed: {_list_distinct(versions)}.")
    for name, group in zip(name_groups(data), data["groups"], strict=True):
        if count := len(missing.intersection(group["runs"])):
            remarks.append(f"With {name}, {count} of {len(group['runs'])} runs did not reach the target.")
        if count := len(discarding.intersection(group["runs"])):
            who = f"{count} of {len(group['runs'])} runs" if len(group["runs"]) > 1 else "the run"
            remarks.append(
                f"With {name}, {who} kept the model of round 0. That score is from before the training, but the "
                "costs include the training."
            )
    return remarks


def _list_different_data(data: JsonObject) -> dict[str, list[object]]:
    """The facts of their data in which the runs differ. A run that has not begun does not know its data."""
    has_begun = [run["rounds"] or run["value"] is not None for run in data["runs"]]
    facts = {name: list(itertools.compress(data["different"].get(name, ()), has_begun)) for name in DATA_FACTS}
    return {name: values for name, values in facts.items() if len(set(values)) > 1}


def _list_metric_remarks(data: JsonObject) -> list[str]:
    """Which runs lack the compared metric, and why it is not the runs' own score."""
    title, remarks = get_score_title(data["headline"]), []
    scores = dict.fromkeys(get_score_title(run["headline"]) for run in data["runs"] if run["score"] is not None)
    if len(scores) > 1:
        remarks.append(f"The runs have different scores ({', '.join(scores)}), so they are compared by their {title}.")
    elif not scores and any(run["value"] is not None for run in data["runs"]):
        remarks.append(f"No run has a score, so they are compared by their {title}.")
    if lacking := [f"{run['name']} ({run['state']})" for run in data["runs"] if run["value"] is None]:
        remarks.append(f"The figure leaves out the runs that have no {title}: {', '.join(lacking)}.")
    return remarks


def _list_distinct(values: list[object]) -> str:
    return " or ".join(dict.fromkeys(map(format_setting, values)))


def list_rows(data: JsonObject) -> list[JsonObject]:
    """A row for each group, with numbers that are not rounded. Unknown values are None."""
    score = data["headline"]
    titles = {"value": score, "initial": f"round_0_{score}", "last": f"last_round_{score}"}
    titles |= {"target_round": "rounds_to_target", "spike_rate": "train_spike_rate"}
    rows = []
    for group in data["groups"]:
        row = {**group["settings"], "seeds": len(group["seeds"])}
        for name in GROUP_FIGURES:
            title = titles.get(name, name)
            row |= {f"{title}_mean": group["mean"][name], f"{title}_std": group["deviation"][name]}
        row["target"] = data["target"]["level"] if data["target"] else None
        rows.append(row | {"kept_rounds": " ".join(map(str, group["kept_rounds"])), "runs": " ".join(group["runs"])})
    return rows


def format_csv(data: JsonObject) -> str:
    """The rows of `list_rows`. Unknown values are empty."""
    rows = list_rows(data)
    lines: list[list[object]] = [list(rows[0]), *(list(map(_format_csv_cell, row.values())) for row in rows)]
    text = io.StringIO()
    csv.writer(text, lineterminator="\n").writerows(map(_keep_as_text, line) for line in lines)
    return text.getvalue()


def _format_csv_cell(value: object) -> object:
    if type(value) in (int, float):
        return value
    return "" if value in (None, "") else format_setting(value)


def _keep_as_text(cell: object) -> object:
    """A spreadsheet would compute a text such as `=1+1`. An apostrophe before it marks it as text."""
    return f"'{cell}" if isinstance(cell, str) and cell.lstrip(" ").startswith(_FORMULA_STARTS) else cell
