"""The table of a study for LaTeX. It needs the package booktabs."""

from __future__ import annotations

import re
from typing import Final

from neurofed import units
from neurofed.report.data import JsonObject
from neurofed.report.seed_tables import (
    Column,
    explain_columns,
    format_setting,
    list_columns,
    list_group_remarks,
    list_naming_settings,
)

_ESCAPES: Final = {
    **{character: f"\\{character}" for character in "&%$#_{}"},
    **{character: f"{{{character}}}" for character in "[]*"},  # after a line break, they would be its arguments
    "\\": r"\textbackslash{}",
    "~": r"\textasciitilde{}",
    "^": r"\textasciicircum{}",
    "<": r"\textless{}",
    ">": r"\textgreater{}",
    "|": r"\textbar{}",
    "±": r"$\pm$",
    "µ": r"$\mu$",
    "μ": r"$\mu$",
    units.MISSING: "--",
}
_WITH_DEVIATION: Final = ("value", "target_round")
_NOT_IN_PDFLATEX: Final = re.compile(r"[^ -~À-ÏÑ-ÖØ-Ýß-ïñ-öø-ýÿ]")


def format_latex(data: JsonObject) -> str:
    """A `table*` with a row for each group. The costs are means; the CSV file also has their deviations."""
    columns, settings = list_columns(data), list_naming_settings(data)
    head = [*(_stack(name.replace(".", " ").split(" ", 1)) for name in settings[0]), *map(_format_title, columns)]
    rows = []
    for index, of_group in enumerate(settings):
        names = map(format_setting, of_group.values())
        numbers = [(one.spreads if one.figure in _WITH_DEVIATION else one.means)[index] for one in columns]
        rows.append(" & ".join(map(_escape, [*names, *numbers])) + r" \\")
    return "\n".join(
        [
            r"% Needs \usepackage{booktabs}",
            r"\begin{table*}",
            r"\centering\footnotesize\setlength{\tabcolsep}{3pt}",
            rf"\caption{{{_escape(_write_caption(data))}}}\smallskip",
            rf"\begin{{tabular}}{{{'l' * len(settings[0])}{'r' * len(columns)}}}",
            r"\toprule",
            " & ".join(head) + r" \\",
            r"\midrule",
            *rows,
            r"\bottomrule",
            r"\end{tabular}",
            r"\end{table*}",
            "",
        ]
    )


def _format_title(column: Column) -> str:
    """In several lines, so that the table fits a page."""
    return _stack([*column.title.split(" ", 1), *([f"({column.unit})"] if column.unit else [])], "r")


def _stack(lines: list[str], side: str = "l") -> str:
    return rf"\begin{{tabular}}[t]{{@{{}}{side}@{{}}}}" + r"\\".join(map(_escape, lines)) + r"\end{tabular}"


def _write_caption(data: JsonObject) -> str:
    counts = sorted({len(group["seeds"]) for group in data["groups"]})
    seeds = units.format_quantity(counts[0], "seed") if len(counts) == 1 else f"{counts[0]} to {counts[-1]} seeds"
    sentences = [f"Each row has {seeds}.", explain_columns(data), *list_group_remarks(data), data["cost_warning"]]
    return " ".join(filter(None, sentences))


def _escape(text: str) -> str:
    """Any character that pdfLaTeX has no default for becomes a question mark."""
    return "".join(_ESCAPES.get(character) or _NOT_IN_PDFLATEX.sub("?", character) for character in text)
