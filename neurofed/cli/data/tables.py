"""Output of `neurofed data`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

import click
from rich import box
from rich.table import Table
from rich.text import Text

from neurofed.cli.console import TextConsole
from neurofed.events.summary import one_line
from neurofed.system.commands import adapt_commands
from workloads.data.private.walk import LeftOut, Reason

if TYPE_CHECKING:
    from workloads.data.private.check import FolderReport
    from workloads.data.private.listing import Listing

_MAX_LISTED_FILES = 10
"""How many files to print for each finding."""
_MAX_LISTED_ROWS = 100
_MAX_HIDDEN_FILES, _MAX_LINE_CHARS = 3, 1000
_MAX_NAMED_COLUMNS = 5
"""With more columns, their titles are only the workers' numbers, so that they fit into 80 characters."""
_MAX_WORKER_COLUMNS = 8
"""With at most this many workers, each has a column. With more, only totals are printed."""


def report_json(report: FolderReport) -> dict[str, Any]:
    """The result of a check as JSON data."""
    return {
        "trainable": not report.obstacle,
        "obstacle": report.obstacle,
        "total": report.total._asdict(),
        "classes": {label: sides._asdict() for label, sides in report.classes.items()},
        "findings": {name: finding._asdict() for name, finding in report.findings.items()},
        **layout_json(report.layout, report.left_out, report.groups),
    }


def layout_json(description: str, left_out: Mapping[str, LeftOut], groups: str = "") -> dict[str, Any]:
    """The layout of a folder, and the paths that are left out for each reason, as JSON data."""
    paths: dict[str, list[str]] = {}
    for path, (reason, _) in sorted(left_out.items()):
        paths.setdefault(reason.value, []).append(path)
    return {"layout": description, "groups": groups, "left_out": paths}


def print_layout(description: str, groups: str = "") -> None:
    """Print the layout that was recognised, and the groups if there are any."""
    click.echo(f"layout: {one_line(description, _MAX_LINE_CHARS)}")
    if groups:
        click.echo(f"groups: {one_line(groups, _MAX_LINE_CHARS)}")


def print_warnings(warnings: Sequence[str]) -> None:
    """Print a line for each warning, except those that `print_left_out` prints."""
    for warning in warnings:
        if not warning.startswith("left out: "):
            click.echo(f"warning: {adapt_commands(one_line(warning, _MAX_LINE_CHARS))}")


def print_unused_rows(rows: Sequence[tuple[str, str]]) -> None:
    """Print the place of each row of a table that gives no example, and the reason."""
    for place, reason in rows[:_MAX_LISTED_ROWS]:
        click.echo(f"unused row: {one_line(f'{place}: {reason}', _MAX_LINE_CHARS)}")
    if len(rows) > _MAX_LISTED_ROWS:
        advice = adapt_commands("`neurofed data check --json` lists all")
        click.echo(f"and {len(rows) - _MAX_LISTED_ROWS} more unused rows: {advice}")


def print_left_out(listing: Listing) -> None:
    """Print a line for each reason why files are left out."""
    for line in listing.describe_left_out(set(Reason)):
        click.echo(f"left out: {one_line(line, _MAX_LINE_CHARS)}")


def print_report(report: FolderReport) -> None:
    """Print a table of the classes, then each finding with its first files."""
    if report.layout:
        print_layout(report.layout, report.groups)
    if sum(report.total):
        _print_counts(["training", "held out"], report.classes or {"all": report.total})
    for name, (advice, items) in report.findings.items():
        title = name.replace("doubles", "duplicates")  # JSON keeps its released keys
        click.echo(f"{title} ({len(items)}): {adapt_commands(advice)}")
        for item in items[:_MAX_LISTED_FILES]:
            click.echo(f"  {' | '.join(one_line(text, _MAX_LINE_CHARS) for text in item)}")
        if len(items) > _MAX_LISTED_FILES:
            click.echo(f"  and {len(items) - _MAX_LISTED_FILES} more: use --json to see all")
        click.echo()
    if hidden := [path for path, (reason, _) in report.left_out.items() if reason == Reason.SYSTEM]:
        names = ", ".join(map(one_line, hidden[:_MAX_HIDDEN_FILES]))
        if len(hidden) > _MAX_HIDDEN_FILES:
            names += " and others"
        click.echo(f"{Reason.SYSTEM} ({len(hidden)}) are ignored: {names}")


def print_partitions(parts: Mapping[str, Counter[str]]) -> None:
    """Print how many examples of each class the workers have."""
    if len(parts) > _MAX_WORKER_COLUMNS:
        _print_counts(["examples", "classes"], {name: [counts.total(), len(counts)] for name, counts in parts.items()})
        return
    classes = sorted(set().union(*parts.values()))
    rows = {label or "all": [counts[label] for counts in parts.values()] for label in classes}
    if len(parts) > _MAX_NAMED_COLUMNS:
        _print_counts([name.removeprefix("worker-") for name in parts], rows, corner="worker")
    else:
        _print_counts(list(parts), rows)


def _print_counts(columns: Sequence[str], rows: Mapping[str, Sequence[int]], corner: str = "") -> None:
    table = Table(box=box.SIMPLE_HEAD, pad_edge=False)
    table.add_column(corner, overflow="fold")
    for column in columns:
        table.add_column(column, justify="right", no_wrap=True)
    for name, counts in rows.items():
        table.add_row(Text(one_line(name)), *map(str, counts))
    if len(rows) > 1:
        table.add_section()
        table.add_row("all", *(str(sum(counts)) for counts in zip(*rows.values(), strict=True)))
    TextConsole().print(table)
