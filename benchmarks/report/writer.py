"""Makes one report of all saved results: their tables, and the aims that were missed or not measured.

`make report` writes `report.md` for the suite, `records.md` for all other benchmarks, and the README's table. These
are committed; a page with charts is not. It does not measure anything.
"""

from __future__ import annotations

import ast
import json
import re
import tomllib
from collections.abc import Iterator, Mapping, Sequence
from html import escape
from itertools import groupby
from pathlib import Path
from typing import Final

from support.results import format_value, list_commits

from benchmarks.report.current_rows import Result, merge_results
from benchmarks.report.highlights import list_highlights
from benchmarks.report.origins import NEXT_RELEASE, RELEASES, list_result_files, load_origins
from benchmarks.report.readme import render_results
from benchmarks.report.result_table import Table
from benchmarks.report.tables import TABLES
from benchmarks.report.tuning import TUNING, Tuning
from benchmarks.suite import SUITE
from neurofed.report import tables as html
from neurofed.report.charts import bar_chart
from neurofed.report.page import render_figure, render_page, render_section
from neurofed.storage.files import write_atomically

HERE: Final = Path(__file__).parent.parent
README: Final = HERE.parent / "README.md"
PAGE: Final = HERE.parent / "build" / "benchmarks.html"
_DRILLS: Final = HERE.parent / "tests" / "drills"
_ABOUT: Final = (
    "Figures from the model of a chip or GPU are modelled. All others were measured or counted on the named machine, "
    "unless their commit names another processor. It also ran other jobs, so times vary more than their ratios. "
    '"Before" a commit means that the measured commit is not in the history, and that the named one stored the result.'
)
_ABOUT_TUNING: Final = (
    'The settings count as chosen on "test data" if test data had any part in the choice, or if no record says '
    "otherwise. Such scores may be optimistic, and the benchmark's section says which. Benchmarks of speed, cost or "
    'correctness have "nothing to choose", although the code may have been optimised for their cases.'
)
_MISSED: Final = "MISSED"
_NOT_MEASURED: Final = "not measured"
_AIM_COLUMNS: Final = ("aim", "limit", "result", "verdict")
_REPEAT: Final = Path(__file__).with_name("repeat.md.in")
"""The report's last sections. Their links are relative to the report."""
_NOTES: Final = Path(__file__).with_name("notes.md.in")
_REASONS: Final = Path(__file__).with_name("reasons.toml")
_UNKNOWN_REASON: Final = "The cause is not known."

SUBJECTS: Final[Mapping[str, str]] = {
    "The main job and the presets": "main_job suite",
    "Images": "paper_federation binary_resnet pretrained clip fine_tuning backbone_conversion evaluation",
    "Videos and captions": "real_video kinetics kinetics_captions pauses",
    "Super-resolution and interpolation": "pictures tad_sr interpolation",
    "The papers' parts": "paper_parts",
    "Federated learning": (
        "skew stopped_runs batch_norms non_iid continual adaptation codecs aggregation links simulate published"
    ),
    "Privacy and attacks": "private_accuracy private_workers byzantine",
    "The chip": "paper_chip chip_model",
    "Speed": "train_step preset_step binary_step installation first_runs inference caption_reading video_reading",
    "Other libraries": "meter interoperability from_ann",
}
"""The benchmarks of each chapter, in order. A part, such as `pictures.integer`, follows its benchmark."""


def load_results() -> list[Result]:
    """The saved results with their origins, in the order of `SUBJECTS`."""
    origins = load_origins()
    found = [{**json.loads(path.read_text()), "folder": path.parent.name} for path in list_result_files()]
    for result in found:
        result["origins"] = {
            commit: origins.get(f"{result['name']} {commit}", {"version": NEXT_RELEASE})
            for commit in list_commits(result)
        }
    order = " ".join(SUBJECTS.values()).split()
    return sorted(found, key=lambda result: (order.index(result["name"].partition(".")[0]), result["name"]))


def _find_subject(result: Result) -> str:
    return next(subject for subject, names in SUBJECTS.items() if result["name"].partition(".")[0] in names.split())


def render_markdown(found: Sequence[Result]) -> str:
    """The report: the headline figures, and the benchmarks of the suite."""
    lines = [
        "# Benchmarks",
        "",
        "Written by `make report`. This page has the suite, which `make bench` repeats for each release.",
        "Baselines, long runs and studies are [records](records.md), each of the version that measured it.",
        "See how to [repeat the benchmarks](#repeat-the-benchmarks), and on [which data](#data-sets).",
        "",
        "## Results beside peers",
        "",
        "[The README](../README.md#results) has the main results. These are further ones.",
        "",
        *_render_summary(found),
        "",
        "## Missed aims",
        "",
        _count_aims(found),
        "",
        *_render_open_aims(found),
        "",
        "Speeds depend on the processor. A Xeon also misses [some aims of the training step](#preset_step).",
        "A drill, which has no record, misses its limit of 1.3 GB for a container's image. The images have 1.5 GB,",
        "of which torch takes 0.5 GB, and the other Python packages 0.9 GB (measured).",
        "",
        "## The suite",
        "",
        *_render_chapters([result for result in found if result["name"] in SUITE]),
    ]
    return "\n".join([*lines, "", _REPEAT.read_text(encoding="utf-8")])


def render_records(found: Sequence[Result]) -> str:
    """The page of the benchmarks that are repeated only when their code changes."""
    about = "Written by `make report`. A record is repeated when its code changes. [The report](report.md) says how."
    chapters = _render_chapters([result for result in found if result["name"] not in SUITE])
    return "\n".join(["# Records", "", about, "", *chapters, ""])


def _render_chapters(found: Sequence[Result]) -> list[str]:
    lines = [_ABOUT, "", _ABOUT_TUNING, ""]
    chapters = [(subject, list(results)) for subject, results in groupby(found, _find_subject)]
    rows = []
    for subject, results in chapters:
        rows += [[f"**{subject}**", "", "", "", ""]]
        rows += [
            [
                _link_section(r["name"]),
                _read_summary(r["name"]),
                _get_tuning(r).data,
                _describe_span(r, "version"),
                _describe_span(r, "date"),
            ]
            for r in results
        ]
    lines += _table(["benchmark", "subject", "settings chosen on", "version", "date"], rows)
    for subject, results in chapters:
        lines += ["", f"## {subject}", *(line for result in results for line in _render_result(result))]
    return lines


def _count_aims(found: Sequence[Result]) -> str:
    verdicts = [verdict for result in found for *_, verdict in _list_open_aims(result)]
    return (
        f"The benchmarks have {sum(len(result['must']) for result in found)} aims. This report lists the "
        f"{verdicts.count(_MISSED)} that were missed, and the {verdicts.count(_NOT_MEASURED)} that were not measured. "
        "The results files also have those that were met."
    )


def load_reasons() -> dict[str, dict[str, str]]:
    """Why aims were missed: by benchmark, and then by a part of the aim's name."""
    return tomllib.loads(_REASONS.read_text(encoding="utf-8"))


def load_notes() -> dict[str, str]:
    """The text below a benchmark's tables, by its name."""
    _, *parts = re.split(r"^## (\S+)$", _NOTES.read_text(encoding="utf-8"), flags=re.MULTILINE)
    return dict(zip(parts[::2], map(str.strip, parts[1::2]), strict=True))


def _render_open_aims(found: Sequence[Result]) -> list[str]:
    reasons = load_reasons()
    rows = []
    for result in found:
        known = reasons.get(result["name"], {})
        for aim, *figures in _list_open_aims(result):
            reason = next((text for part, text in known.items() if part in aim), _UNKNOWN_REASON)
            rows.append([_link_section(result["name"]), aim, *figures, reason])
    return _table(["benchmark", *_AIM_COLUMNS, "reason"], rows)


def _render_result(result: Result) -> list[str]:
    name = result["name"]
    command = f"PYTHONPATH=tests python -m drills.{name}" if _is_drill(name) else f"python -m benchmarks.{name}"
    about = f"{_read_summary(name)} `{command}`, [all rows]({result['folder']}/{name}.json)."
    lines = ["", f"### {name}", "", about, "", _provenance(result)]
    if tuning := _describe_tuning(result):
        lines += ["", tuning]
    for table in TABLES[name]:
        columns, cells = _grid(table, result)
        lines += ["", f"**{table.title}** ({table.source})", "", *_table(["", *map(_name_releases, columns)], cells)]
    if note := load_notes().get(name):
        lines += ["", note]
    if aims := _list_open_aims(result):
        lines += ["", f"It has [not met](report.md#missed-aims) {len(aims)} of its {len(result['must'])} aims."]
    return lines


def _get_tuning(result: Result) -> Tuning:
    """Rows that repeat those of a record have its settings."""
    return TUNING[result["rows"][0].get("record", result["name"])]


def _describe_tuning(result: Result) -> str:
    data, reason = _get_tuning(result)
    return reason if data == "nothing to choose" else f"Settings chosen on: {data}. {reason}"


def _render_summary(found: Sequence[Result]) -> list[str]:
    by_name = merge_results(found)
    rows = []
    for one in list_highlights(by_name):
        version = _describe_span(by_name[one.benchmark], "version")
        rows.append([one.subject, one.ours, one.peer, one.theirs, _link_section(one.benchmark), version])
    return _table(["", "NeuroFed", "peer", "its result", "benchmark", "version"], rows)


def render_highlights(found: Sequence[Result]) -> str:
    """The README's results."""
    return render_results(merge_results(found))


def render_html(found: Sequence[Result]) -> str:
    """The report as one page that loads no other files, in the style of a run's report."""
    about = escape(f"{_ABOUT} {_count_aims(found)}")
    head = f'<header><div class="top"><h1>Benchmarks</h1></div><p class="what">{about}</p></header>'
    return render_page("Benchmarks", [head, *(_section(result) for result in found)])


def _section(result: Result) -> str:
    rows = [
        [escape(name), escape(limit), escape(got), f'<span class="state {_STATES[verdict]}">{verdict}</span>']
        for name, limit, got, verdict in _list_open_aims(result)
    ]
    parts = [html.render_table([(column, "") for column in _AIM_COLUMNS], rows)] if rows else []
    drawings = []
    for table in TABLES[result["name"]]:
        columns, cells = _grid(table, result)
        drawings += list(_draw_charts(table, columns, result)) if table.drawn else []
        escaped = [list(map(escape, row)) for row in cells]
        head = [("", ""), *((_name_releases(column), table.source) for column in columns)]
        parts.append(
            f"<details open><summary>{escape(table.title)}</summary>{html.render_table(head, escaped)}</details>"
        )
    about = f"{_read_summary(result['name'])} {_provenance(result)} {_describe_tuning(result)}"
    return render_section(result["name"], about.replace("`", "").strip(), drawings, "".join(parts))


_STATES: Final = {_MISSED: "failed", _NOT_MEASURED: "stopped"}


def _draw_charts(table: Table, columns: Sequence[str], result: Result) -> Iterator[str]:
    """A picture for each column."""
    cells = table.cells(result["rows"])
    for column in columns:
        bars = {line: {"": row[column][0]} for line, row in cells.items() if column in row}
        title = f"{table.title}, {column}"
        yield render_figure(title, table.source, bar_chart(bars, title, table.show))


def _grid(table: Table, result: Result) -> tuple[list[str], list[list[str]]]:
    """The columns of a table, and its rows as texts. Each row begins with its name."""
    cells = table.cells(result["rows"])
    columns = list(dict.fromkeys(column for row in cells.values() for column in row))
    return columns, [
        [_name_releases(line), *(row[c][1] if c in row else "" for c in columns)] for line, row in cells.items()
    ]


def _list_open_aims(result: Result) -> list[list[str]]:
    """The aims that were missed or not measured, with the `_AIM_COLUMNS`."""
    return [
        [
            _name_releases(entry["name"]),
            f"{entry['op']} {format_value(entry['limit'])}",
            *(("", _NOT_MEASURED) if entry["value"] is None else (format_value(entry["value"]), _MISSED)),
        ]
        for entry in result["must"]
        if not entry["met"]
    ]


def _name_releases(label: str) -> str:
    """Name the code that a label refers to by its version."""
    for version, commit in RELEASES.items():
        label = label.replace(commit, f"version {version}")
    return "the measured commit" if label == "today" else label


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
    values = sorted({origin[field] for origin in result["origins"].values() if field in origin})
    return f"{values[0]} to {values[-1]}" if len(values) > 1 else "".join(values)


def _link_section(name: str) -> str:
    return f"[{name}]({_find_section(name)})"


def _find_section(name: str) -> str:
    return f"{'report' if name in SUITE else 'records'}.md#{name.replace('.', '')}"


def _is_drill(name: str) -> bool:
    return (_DRILLS / f"{name}.py").exists()


def _read_summary(name: str) -> str:
    """The first line of the docstring of a benchmark, or of a part such as `pictures.upscaling`. Imports nothing."""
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
    write_atomically(HERE / "report.md", render_markdown(found).encode())
    write_atomically(HERE / "records.md", render_records(found).encode())
    before, mark, rest = README.read_text().partition("<!-- measured -->\n")
    _, end, after = rest.partition("<!-- end -->")
    write_atomically(README, f"{before}{mark}{render_highlights(found)}\n{end}{after}".encode())
    PAGE.parent.mkdir(exist_ok=True)
    write_atomically(PAGE, render_html(found).encode())
    print(f"{HERE / 'report.md'}\n{PAGE}")
