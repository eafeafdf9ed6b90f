"""Writes the suite's report from its saved results: their tables, and the targets that were missed or not measured.

`make report` writes `report.md` and the README's table. It measures nothing, and leaves `records.md` alone.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from functools import partial
from itertools import groupby
from pathlib import Path
from typing import Final

from packaging.version import Version
from support.results import format_value, list_commits

from benchmarks.report import wording
from benchmarks.report.current_rows import Result, merge_results
from benchmarks.report.origins import NEXT_RELEASE, list_result_files, load_origins
from benchmarks.report.readme import render_headline, render_results
from benchmarks.report.result_table import Table
from benchmarks.report.tables import CHAPTERS, TABLES
from benchmarks.report.tuning import TUNING
from neurofed.storage.files import write_atomically
from neurofed.storage.modes import PUBLIC

HERE: Final = Path(__file__).parent.parent
README: Final = HERE.parent / "README.md"
_MISSED: Final = "MISSED"
_NOT_MEASURED: Final = "not measured"
_TARGET_COLUMNS: Final = ("target", "limit", "result", "verdict")
_TUNING_LEADS: Final = {
    "test data": "Test data had a part in choosing the settings.",
    "validation data": "No test data had a part in choosing the settings.",
    "nothing to choose": "",
}
_DEFAULT_REASONS: Final = {_MISSED: "The cause is not known.", _NOT_MEASURED: "The stored run left this case out."}


def load_results() -> list[Result]:
    """The records and the suite's results, with their origins."""
    origins = load_origins()
    found = [json.loads(path.read_text()) for path in list_result_files()]
    for result in found:
        result["origins"] = {
            commit: origins.get(f"{result['name']} {commit}", {"version": NEXT_RELEASE})
            for commit in list_commits(result)
        }
    return found


def _find_subject(result: Result) -> str:
    return next(subject for subject, tables in CHAPTERS.items() if result["name"] in tables)


def render_markdown(found: Sequence[Result]) -> str:
    """The report: the main results, and the benchmarks of the suite with their misses."""
    suite = [result for name in TABLES for result in found if result["name"] == name]
    lines = [
        "# Benchmarks",
        "",
        "This page has the results of the *suite*: the benchmarks that `make bench` repeats for each release.",
        "Baselines, long runs and other stored studies are called [records](records.md).",
        "Further sections explain [how to read the results](#how-to-read-the-results),",
        "[how to repeat them](#repeat-the-benchmarks), and [which data sets](#data-sets) they need.",
        "",
        "## The main results",
        "",
        render_main_results(found).replace("](docs/", "](../docs/").replace("](benchmarks/", "]("),
        "",
        "## Missed targets",
        "",
        f"The suite has {_count_targets(suite)}. Accuracies are fractions here, so 0.01 is one percentage point.",
        "",
        *_table(
            ["benchmark", *_TARGET_COLUMNS, "reason"],
            [[_link_section(result["name"]), *row] for result in suite for row in _explain_open_targets(result)],
        ),
        "",
        "[Each record](records.md) lists its own misses.",
        "",
        "A system test checks one more target, and it is missed: the container images have 1.5 GB instead of 1.3 GB.",
        "torch takes 0.5 GB of an image, and the other Python packages take 0.9 GB (measured).",
        "",
        wording.read_text("reading.md.in"),
        "## The suite",
        "",
        *_render_chapters(suite),
    ]
    return "\n".join([*lines, "", wording.read_text("repeat.md.in")])


def _render_chapters(shown: Sequence[Result]) -> list[str]:
    chapters = [(subject, list(results)) for subject, results in groupby(shown, _find_subject)]
    rows = []
    for subject, results in chapters:
        rows += [[f"**{subject}**", "", "", "", ""]]
        rows += [
            [
                _link_section(r["name"]),
                wording.load_summaries()[r["name"]],
                TUNING[r["name"]].data,
                _describe_span(r, "version"),
                _describe_span(r, "date"),
            ]
            for r in results
        ]
    lines = _table(["benchmark", "subject", "settings chosen on", "version", "date"], rows)
    for subject, results in chapters:
        lines += ["", f"## {subject}", *(line for result in results for line in _render_result(result))]
    return lines


def _count_targets(found: Sequence[Result]) -> str:
    verdicts = [verdict for result in found for *_, verdict in _list_open_targets(result)]
    text = f"{sum(len(result['must']) for result in found)} targets, with {verdicts.count(_MISSED)} missed"
    unmeasured = verdicts.count(_NOT_MEASURED)
    return f"{text} and {unmeasured} not measured" if unmeasured else text


def _explain_open_targets(result: Result) -> list[list[str]]:
    """The `_TARGET_COLUMNS` in plain words, and the reason."""
    known = wording.load_reasons().get(result["name"], {})
    rows = []
    for target, limit, value, verdict in _list_open_targets(result):
        reason = next((text for part, text in known.items() if part in target), _DEFAULT_REASONS[verdict])
        rows.append([wording.reword(result["name"], target), limit, value, verdict, reason])
    return rows


def _render_result(result: Result) -> list[str]:
    name = result["name"]
    about = f"The command is `python -m benchmarks.{name}`, and [the results file](results/{name}.json) has all rows."
    lines = ["", f"### {name}", "", wording.load_summaries()[name], "", about, "", _provenance(result)]
    if tuning := _describe_tuning(result):
        lines += ["", tuning]
    for table in TABLES[name]:
        columns, cells = _grid(table, result)
        lines += ["", f"**{table.title}** ({table.source})", "", *_table(["", *columns], cells)]
    if note := wording.load_notes().get(name):
        lines += ["", note]
    if _list_open_targets(result):
        counted = f"This benchmark has {_count_targets([result])}."
        lines += ["", f"{counted} [The table of misses](#missed-targets) gives the reasons."]
    return lines


def _describe_tuning(result: Result) -> str:
    data, reason = TUNING[result["name"]]
    return f"{_TUNING_LEADS[data]} {reason}".strip()


def render_main_results(found: Sequence[Result]) -> str:
    """The results with which the report opens."""
    return render_results(merge_results(found))


def _grid(table: Table, result: Result) -> tuple[list[str], list[list[str]]]:
    """The columns of a table, and its rows as texts. Each row begins with its name."""
    cells = table.cells(result["rows"], partial(wording.reword, result["name"]))
    columns = list(dict.fromkeys(column for row in cells.values() for column in row))
    return columns, [[line, *(row.get(c, "") for c in columns)] for line, row in cells.items()]


def _list_open_targets(result: Result) -> list[list[str]]:
    """The targets that were missed or not measured, with the `_TARGET_COLUMNS`. Each has its stored name."""
    return [
        [
            entry["name"],
            f"{entry['op']} {format_value(entry['limit'])}",
            *(("", _NOT_MEASURED) if entry["value"] is None else (format_value(entry["value"]), _MISSED)),
        ]
        for entry in result["must"]
        if not entry["met"]
    ]


def _provenance(result: Result) -> str:
    machine = result["machine"]
    versions = ", ".join(f"{name} {version}" for name, version in result["versions"].items())
    seeds = ", ".join(map(str, result["seeds"]))
    where = f"{machine['processor']}, {machine['cores']} cores, {machine['system']}"
    parts = [_describe_commits(result), seeds and f"seeds {seeds}", where, f"{versions}."]
    return "; ".join(filter(None, parts))


def _describe_commits(result: Result) -> str:
    """Each commit that has a part in the result, in the order of their dates."""
    texts = []
    for commit, origin in sorted(result["origins"].items(), key=lambda item: item[1].get("date", "")):
        name = f"before {origin['recorded_in']}" if "recorded_in" in origin else commit
        details = ", on ".join(filter(None, [origin.get("date"), result.get("other_processors", {}).get(commit)]))
        texts.append(f"{name} ({details})" if details else name)
    return f"Commit{'s' if len(texts) > 1 else ''}: {', '.join(texts)}"


def _describe_span(result: Result, field: str) -> str:
    """The dates or the versions of a result's rows."""
    found = {origin[field] for origin in result["origins"].values() if field in origin}
    values = sorted(found, key=Version if field == "version" else str)
    return f"{values[0]} to {values[-1]}" if len(values) > 1 else "".join(values)


def _link_section(name: str) -> str:
    return f"[{name}](report.md#{name.replace('.', '')})"


def _table(head: Sequence[str], rows: Sequence[Sequence[str]]) -> list[str]:
    lines = [head, ["---"] * len(head), *rows]
    return ["| " + " | ".join(cell.replace("|", r"\|") for cell in line) + " |" for line in lines]


def main() -> None:
    """Write the report."""
    found = load_results()
    write_atomically(HERE / "report.md", render_markdown(found).encode(), PUBLIC)
    before, mark, rest = README.read_text().partition("<!-- measured -->\n")
    _, end, after = rest.partition("<!-- end -->")
    write_atomically(README, f"{before}{mark}{render_headline(merge_results(found))}\n{end}{after}".encode(), PUBLIC)
    print(HERE / "report.md")
