"""Makes one report of all saved results: their tables, and the targets that were missed or not measured.

`make report` writes `report.md` for the suite, `records.md` for all other benchmarks, and the README's table. These
are committed; a page with charts is not. It does not measure anything.
"""

from __future__ import annotations

import ast
import json
from collections.abc import Iterator, Sequence
from functools import partial
from itertools import groupby
from pathlib import Path
from typing import Any, Final, NamedTuple

from packaging.version import Version
from support.results import format_value, list_commits

from benchmarks.report import wording
from benchmarks.report.current_rows import Result, merge_results
from benchmarks.report.origins import NEXT_RELEASE, list_result_files, load_origins
from benchmarks.report.readme import render_headline, render_results
from benchmarks.report.repeated_targets import drop_repeated_targets, list_repeats
from benchmarks.report.result_table import Table
from benchmarks.report.tables import CHAPTERS, TABLES
from benchmarks.report.tuning import TUNING
from benchmarks.suite import FINISHED_STUDIES, SUITE
from benchmarks.support.figures import TEMPLATES
from neurofed.report import parts
from neurofed.report.charts import bar_chart
from neurofed.report.page import read_style
from neurofed.storage.files import write_atomically
from neurofed.storage.modes import PUBLIC

HERE: Final = Path(__file__).parent.parent
README: Final = HERE.parent / "README.md"
PAGE: Final = HERE.parent / "build" / "benchmarks.html"
_DRILLS: Final = HERE.parent / "tests" / "drills"
_ABOUT_PAGE: Final = (
    "Each table says whether its figures are measured, counted or modelled. "
    "The file benchmarks/report.md explains how to read them."
)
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
    """The saved results with their origins, in the order of `TABLES`. No target occurs twice."""
    origins = load_origins()
    found = [{**json.loads(path.read_text()), "folder": path.parent.name} for path in list_result_files()]
    for result in found:
        result["origins"] = {
            commit: origins.get(f"{result['name']} {commit}", {"version": NEXT_RELEASE})
            for commit in list_commits(result)
        }
    found.sort(key=lambda result: list(TABLES).index(result["name"]))
    return drop_repeated_targets(found)


def _find_subject(result: Result) -> str:
    return next(subject for subject, tables in CHAPTERS.items() if result["name"] in tables)


def render_markdown(found: Sequence[Result]) -> str:
    """The report: the main results, and the benchmarks of the suite with their misses."""
    suite = [result for result in found if result["name"] in SUITE]
    records = [result for result in found if result["name"] not in SUITE]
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
        f"The records have {_count_targets(records)}. [Each record](records.md) lists its own misses.",
        "A target that both the suite and a record check counts once, with the suite's result.",
        "",
        "A system test checks one more target, and it is missed: the container images have 1.5 GB instead of 1.3 GB.",
        "torch takes 0.5 GB of an image, and the other Python packages take 0.9 GB (measured).",
        "",
        wording.read_text("reading.md.in"),
        "## The suite",
        "",
        *_render_chapters(suite, found),
    ]
    return "\n".join([*lines, "", wording.read_text("repeat.md.in")])


def render_records(found: Sequence[Result]) -> str:
    """The page of the benchmarks that are repeated only when their code changes."""
    lines = [
        "# Records",
        "",
        "A *record* is a stored study, such as a baseline, a long run or an ablation.",
        "We repeat a record when its code changes, unless its study is finished.",
        "So the table below names the versions that measured each one. `make report` writes this page.",
        "",
        "[The report](report.md) has the benchmarks that each release repeats.",
        "It also explains [how to read the results](report.md#how-to-read-the-results),",
        "and [how to repeat them](report.md#repeat-the-benchmarks).",
        "",
        *_render_chapters([result for result in found if result["name"] not in SUITE], found),
    ]
    return "\n".join([*lines, ""])


def _render_chapters(shown: Sequence[Result], found: Sequence[Result]) -> list[str]:
    chapters = [(subject, list(results)) for subject, results in groupby(shown, _find_subject)]
    rows = []
    for subject, results in chapters:
        rows += [[f"**{subject}**", "", "", "", ""]]
        rows += [
            [
                _link_section(r["name"]),
                _read_summary(r["name"]),
                TUNING[r["name"]].data,
                _describe_span(r, "version"),
                _describe_span(r, "date"),
            ]
            for r in results
        ]
    lines = _table(["benchmark", "subject", "settings chosen on", "version", "date"], rows)
    for subject, results in chapters:
        lines += ["", f"## {subject}", *(line for result in results for line in _render_result(result, found))]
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


def _render_result(result: Result, found: Sequence[Result]) -> list[str]:
    name = result["name"]
    command = f"PYTHONPATH=tests python -m drills.{name}" if _is_drill(name) else f"python -m benchmarks.{name}"
    about = f"The command is `{command}`, and [the results file]({result['folder']}/{name}.json) has all rows."
    if name in FINISHED_STUDIES:
        about += f" This study is finished, so check out commit {FINISHED_STUDIES[name]} for its program."
    if repeats := " and ".join(map(_link_section, list_repeats(found, name))):
        about += f" The suite repeats the main rows in {repeats}, and the README and the manual quote those."
    lines = ["", f"### {name}", "", _read_summary(name), "", about, "", _provenance(result)]
    if tuning := _describe_tuning(result):
        lines += ["", tuning]
    for table in TABLES[name]:
        columns, cells = _grid(table, result)
        lines += ["", f"**{table.title}** ({table.source})", "", *_table(["", *columns], cells)]
    if note := wording.load_notes().get(name):
        lines += ["", note]
    if open_targets := _explain_open_targets(result):
        counted = f"This benchmark has {_count_targets([result])}."
        if name in SUITE:
            lines += ["", f"{counted} [The table of misses](#missed-targets) gives the reasons."]
        else:
            lines += ["", counted, "", *_table([*_TARGET_COLUMNS, "reason"], open_targets)]
    return lines


def _describe_tuning(result: Result) -> str:
    data, reason = TUNING[result["name"]]
    return f"{_TUNING_LEADS[data]} {reason}".strip()


def render_main_results(found: Sequence[Result]) -> str:
    """The results with which the report opens."""
    return render_results(merge_results(found))


def render_html(found: Sequence[Result]) -> str:
    """The report as one page that loads no other files, in the style of a run's report."""
    about = f"{_ABOUT_PAGE} The benchmarks have {_count_targets(found)}."
    sections = [_build_section(result) for result in found]
    return TEMPLATES.render("benchmarks.html", style=read_style(), about=about, sections=sections)


class _Section(NamedTuple):
    name: str
    about: str
    figures: list[parts.Figure]
    open_targets: parts.Table
    tables: list[tuple[str, parts.Table]]


def _build_section(result: Result) -> _Section:
    targets: list[list[parts.Cell]] = [
        [wording.reword(result["name"], name), limit, got, parts.Styled(verdict, f"state {_STATES[verdict]}")]
        for name, limit, got, verdict in _list_open_targets(result)
    ]
    figures: list[parts.Figure] = []
    tables = []
    for table in TABLES[result["name"]]:
        columns, cells = _grid(table, result)
        figures += _draw_charts(table, result) if table.drawn else []
        tables.append((table.title, parts.Table([("", ""), *((column, table.source) for column in columns)], cells)))
    about = f"{_read_summary(result['name'])} {_provenance(result)} {_describe_tuning(result)}"
    open_targets = parts.Table([(column, "") for column in _TARGET_COLUMNS], targets)
    return _Section(result["name"], about.replace("`", "").strip(), figures, open_targets, tables)


_STATES: Final = {_MISSED: "failed", _NOT_MEASURED: "stopped"}


def _draw_charts(table: Table, result: Result) -> Iterator[parts.Figure]:
    """A chart for each column."""
    columns, cells = _reword_cells(table, result)
    for column in columns:
        bars = {line: {"": row[column][0]} for line, row in cells.items() if column in row}
        title = f"{table.title}, {column}"
        yield parts.Figure(title, table.source, bar_chart(bars, title, table.show))


def _grid(table: Table, result: Result) -> tuple[list[str], list[list[str]]]:
    """The columns of a table, and its rows as texts. Each row begins with its name."""
    columns, cells = _reword_cells(table, result)
    return columns, [[line, *(row[c][1] if c in row else "" for c in columns)] for line, row in cells.items()]


def _reword_cells(table: Table, result: Result) -> tuple[list[str], dict[str, dict[str, tuple[Any, str]]]]:
    """The columns of a table, and its cells by line and column. Names from the results file are in plain words."""
    cells = table.cells(result["rows"], partial(wording.reword, result["name"]))
    return list(dict.fromkeys(column for row in cells.values() for column in row)), cells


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
    return f"[{name}]({_find_section(name)})"


def _find_section(name: str) -> str:
    return f"{'report' if name in SUITE else 'records'}.md#{name.replace('.', '')}"


def _is_drill(name: str) -> bool:
    return (_DRILLS / f"{name}.py").exists()


def _read_summary(name: str) -> str:
    """What a benchmark measures. If `summaries.toml` lacks it, this is its docstring's first line. Imports nothing."""
    if summary := wording.load_summaries().get(name):
        return summary
    module = (_DRILLS if _is_drill(name) else HERE).joinpath(*name.split("."))
    file = module / "__main__.py" if module.is_dir() else module.with_suffix(".py")
    text = ast.get_docstring(ast.parse(file.read_text())) or ""
    return text.splitlines()[0]


def _table(head: Sequence[str], rows: Sequence[Sequence[str]]) -> list[str]:
    lines = [head, ["---"] * len(head), *rows]
    return ["| " + " | ".join(cell.replace("|", r"\|") for cell in line) + " |" for line in lines]


def main() -> None:
    """Write the report."""
    found = load_results()
    write_atomically(HERE / "report.md", render_markdown(found).encode(), PUBLIC)
    write_atomically(HERE / "records.md", render_records(found).encode(), PUBLIC)
    before, mark, rest = README.read_text().partition("<!-- measured -->\n")
    _, end, after = rest.partition("<!-- end -->")
    write_atomically(README, f"{before}{mark}{render_headline(merge_results(found))}\n{end}{after}".encode(), PUBLIC)
    PAGE.parent.mkdir(exist_ok=True)
    write_atomically(PAGE, render_html(found).encode(), PUBLIC)
    print(f"{HERE / 'report.md'}\n{PAGE}")
