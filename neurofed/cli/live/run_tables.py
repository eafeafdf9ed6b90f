"""Tables of a run in the terminal: a live one, and the rounds at the end."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final

from rich import box
from rich.console import Group, RenderableType
from rich.live import Live
from rich.progress_bar import ProgressBar
from rich.table import Table
from rich.text import Text

from neurofed import metrics, units
from neurofed.cli.console import TextConsole
from neurofed.events.merging import count_finished_rounds
from neurofed.events.preparation import describe_preparation
from neurofed.events.summary import (
    EVALUATED_BY_WORKERS,
    describe_run_condition,
    find_worker_states,
    one_line,
)
from neurofed.options.spec import format_workload_name
from neurofed.options.standing import format_planned_rounds, format_wait_condition
from neurofed.report.data import JsonObject, format_rounds, headline, report_data, worker_data
from neurofed.report.gain import summarize_bursts, summarize_gain
from neurofed.report.lines import (
    SnapshotChanges,
    format_round,
    format_score_range,
    format_standing_run,
    select_terminal_notes,
)
from neurofed.report.own_data import get_worker_scores
from neurofed.report.quality import WARNING_TITLES, assess_model, find_warnings
from neurofed.report.tables import get_metric_formatter
from neurofed.scoring.best import format_references, get_score_title
from neurofed.scoring.scores import format_interval
from neurofed.v1.monitor_pb2 import Snapshot, WorkerRound

_MAX_WORKERS: Final = 10
_MAX_NOTES: Final = 4
_SPARKLINE_BLOCKS: Final = "▁▂▃▄▅▆▇█"
CURVE_CELLS: Final = 46
"""Width of a curve in a terminal of 80 columns."""
STATE_STYLES: Final = {
    "done": "green",
    "training": "cyan",
    "receiving": "cyan",
    "sending": "cyan",
    "idle": "dim",
    "waiting": "dim",
    "lost": "yellow",
    "rejected": "yellow",
    "failed": "red",
    "running": "cyan",
    "completed": "green",
    "stopped": "yellow",
    "pausing": "yellow",
    "paused": "yellow",
    "standing": "green",
    "stalled": "red",
    "quarantined": "red",
    "refused": "red",
}
"""Colours of the states of runs and workers."""


class LiveView:
    """Shows a running run: a live table on a terminal, plain lines elsewhere.

    Used as a context manager; `update` is called with each new snapshot.
    """

    def __init__(self, console: TextConsole | None = None) -> None:
        self._console = console or TextConsole()
        animated = self._console.is_terminal and not self._console.is_dumb_terminal
        self._live = Live(console=self._console, refresh_per_second=1, transient=True) if animated else None
        self._changes = SnapshotChanges()
        self._standing: list[str] = []

    def __enter__(self) -> LiveView:
        if self._live:
            self._live.start()
        return self

    def __exit__(self, *_exception: object) -> None:
        if self._live:
            self._live.stop()

    @property
    def prints_rounds(self) -> bool:
        """Whether each round gets a line that stays."""
        return self._live is None

    def update(self, snapshot: Snapshot) -> None:
        """Show the current state of the run."""
        if self._live:
            self._live.update(render_live_table(snapshot))
        else:
            self._print_changes(snapshot)
        for line in self._changes.announcements(snapshot):
            self._print(line)

    def _print_changes(self, snapshot: Snapshot) -> None:
        changes = self._changes
        notes = select_terminal_notes(snapshot, changes.notes(snapshot))
        for line in (*notes, *changes.preparation(snapshot), *changes.start(snapshot)):
            self._print(line)
        for view in self._changes.rounds(snapshot):
            self._print(format_round(snapshot, view))
        lines = [*format_standing_run(snapshot), *(burst["text"] for burst in summarize_bursts(snapshot)[-1:])]
        if format_wait_condition(snapshot) and lines != self._standing:
            self._standing = lines
            for line in lines:
                self._print(line)
        if format_wait_condition(snapshot):  # other runs print their warnings at the end
            for line in self._changes.warnings(snapshot):
                self._print(line)

    def _print(self, line: str) -> None:
        self._console.print(Text(line), soft_wrap=True)


def render_live_table(snapshot: Snapshot) -> RenderableType:
    """The live table: settings, metrics and workers. It fits 80 by 24 characters with five workers.

    Args:
        snapshot: the current state of the run.

    Returns:
        Something for `rich` to print.
    """
    parts: list[RenderableType] = [_render_title(snapshot), _render_settings(snapshot), _render_progress(snapshot)]
    parts += [render_curve(snapshot, name) for name in (headline(snapshot), metrics.LOSS)]
    parts += filter(
        None,
        [
            render_score_line(snapshot),
            render_gain(snapshot),
            render_warning_titles(snapshot),
            render_preparation(snapshot),
        ],
    )
    parts += [_make_clipped_text(line, "") for line in format_standing_run(snapshot)]
    if snapshot.rounds or snapshot.sums_round.workers:
        parts.append(_render_round_table(snapshot))
    elif snapshot.workers:
        parts.append(_render_fleet_table(snapshot))
    if snapshot.reason:
        parts.append(_make_clipped_text(one_line(snapshot.reason), "red"))
    notes = select_terminal_notes(snapshot, snapshot.notes)
    parts += [_make_clipped_text(f"· {note}", "dim") for note in notes[-_MAX_NOTES:]]
    return Group(*parts)


def render_final_table(snapshot: Snapshot) -> RenderableType:
    """A row for each round and the totals. The report also has the DRAM traffic and the cycles.

    Args:
        snapshot: the run at its end.

    Returns:
        Something for `rich` to print.
    """
    report = report_data(snapshot)
    name, final = report["headline"], report["final"]
    title = one_line(get_score_title(name), 12)
    show = get_metric_formatter(name)
    has_totals = bool(report["rounds"]) or not snapshot.sums_round.workers  # else they would repeat the only row
    table = Table(box=box.SIMPLE_HEAD, pad_edge=False, padding=0, show_footer=has_totals, footer_style="bold")

    def format_cells(row: JsonObject) -> list[str]:
        return [
            show(row["metrics"].get(name)),
            units.number(row["loss"]),
            units.data(row["bytes_up"]),
            units.data(row["bytes_down"]),
            units.energy(row["energy_j"]),
            units.duration(row["wall_s"]),
        ]

    costs = ("bytes\nup", "bytes\ndown", "energy\nmodelled", "wall\ntime")
    for head, foot in zip(("round", title, "loss", *costs), ("all", *format_cells(final)), strict=True):
        table.add_column(Text(head), Text(foot), justify="right", vertical="bottom", no_wrap=True)
    if snapshot.sums_round.workers:
        table.add_row("0", *format_cells(dict.fromkeys(final) | report["initial"]))
    for row in report["rounds"]:
        table.add_row(("*" if row["unfinished"] else "") + format_rounds(row), *format_cells(row))
    remarks = []
    if final["evaluated_by"] == EVALUATED_BY_WORKERS:
        remarks.append(Text(f"{title} and loss: means over the workers' held-out examples", "dim"))
    if any(view.unfinished for view in snapshot.rounds):
        remarks.append(Text("* scored before the final head refit", "dim"))
    return Group(table, *remarks) if remarks else table


def render_curve(snapshot: Snapshot, name: str, width: int = CURVE_CELLS) -> Text:
    """A metric of the global model: its name, its last value and round, and the last rounds as a line of blocks."""
    views = snapshot.rounds[-width:]
    seen = ([snapshot.initial_metrics] if len(views) < width else []) + [view.metrics for view in views]
    values = [found[name] for found in seen if name in found and math.isfinite(found[name])]
    newest = next((f"round {view.round}" for view in reversed(views) if name in view.metrics), "round 0")
    text = _make_clipped_text(f"{one_line(get_score_title(name), 10):10} ", "")
    text.append(f"{get_metric_formatter(name)(values[-1] if values else None):>8}  ", "bold")
    text.append(f"{newest:8}  ", "dim")
    if spread := format_score_range(next((found for found in reversed(seen) if name in found), {}), name):
        text.append(f"{spread}  ", "dim")
        width -= len(spread) + 2
    return text.append(sparkline(values, width), "cyan")


def render_score_line(snapshot: Snapshot) -> Text:
    """What puts the main score into perspective, in 80 columns. Empty if nothing does."""
    quality = assess_model(snapshot)
    text = _make_clipped_text("", "")
    if quality:
        text.append("balanced   ").append(f"{units.percent(quality.balanced_accuracy):>8}  ", "bold")
        if quality.scores:
            text.append(f"accuracy {format_interval(quality.scores.interval)} (95 %)", "dim")
        if quality.scores and quality.scores.confusion:
            text.append(f"  majority class {units.percent(quality.scores.confusion.baseline)}", "dim")
    elif newest := next((view.metrics for view in reversed(snapshot.rounds) if view.metrics), snapshot.initial_metrics):
        text.append(format_references(newest, headline(snapshot)), "dim")
    return text


def render_gain(snapshot: Snapshot) -> Text:
    """What training has added to round 0, or in the last burst. Empty after a random start."""
    gain = summarize_gain(snapshot) or next(reversed(summarize_bursts(snapshot)), None)
    return Text(gain["text"] if gain else "")


def render_warning_titles(snapshot: Snapshot) -> Text:
    """The warnings about the model, each in a few words. Empty if there are none."""
    titles = [WARNING_TITLES[warning.kind] for warning in find_warnings(snapshot)]
    return Text(f"warning: {'. '.join(titles)}." if titles else "", "yellow")


def render_preparation(snapshot: Snapshot) -> Text:
    """The progress of the backbone, or of the slowest worker's features or transfer. Empty if there is none."""
    return _make_clipped_text(describe_preparation(snapshot), "cyan")


def sparkline(values: Sequence[float], width: int = 24) -> str:
    """The last values as a line of block characters, scaled from the smallest to the largest."""
    shown = values[-width:]
    low, span = min(shown, default=0.0), max(shown, default=0.0) - min(shown, default=0.0)
    top = len(_SPARKLINE_BLOCKS) - 1
    return "".join(_SPARKLINE_BLOCKS[round((value - low) / span * top) if span else top // 2] for value in shown)


def _render_title(snapshot: Snapshot) -> Text:
    spec, state = snapshot.spec, describe_run_condition(snapshot)
    text = _make_clipped_text("", "")
    text.append(f"{one_line(format_workload_name(spec.workload), 30)} {one_line(spec.preset, 16)}", "bold")
    text.append(f"  {state}", STATE_STYLES.get(state, ""))
    text.append(f" {format_wait_condition(snapshot)}".rstrip())
    return text.append(f"  {one_line(snapshot.run_id)}", "dim")


def _render_settings(snapshot: Snapshot) -> Text:
    spec = snapshot.spec
    named = [
        ("data", spec.data),
        ("chip", spec.chip),
        ("strategy", spec.strategy),
        ("codec", spec.codec),
        ("seed", str(spec.seed)),
    ]
    return _make_clipped_text("  ".join(f"{name} {one_line(value, 24)}" for name, value in named if value), "dim")


def _render_progress(snapshot: Snapshot) -> RenderableType:
    finished = count_finished_rounds(snapshot)
    current = snapshot.rounds[-1].round if snapshot.rounds else 0
    grid = Table.grid(padding=(0, 2, 0, 0))
    grid.add_row(
        f"round {current}{format_planned_rounds(snapshot.spec, ' of ')}",
        ProgressBar(total=max(1, snapshot.spec.rounds), completed=finished, width=40),
    )
    return grid


def _render_round_table(snapshot: Snapshot) -> RenderableType:
    view, own = snapshot.rounds[-1] if snapshot.rounds else snapshot.sums_round, snapshot.HasField("data")
    name = headline(snapshot)
    scores, states = get_worker_scores(snapshot, name), find_worker_states(snapshot)
    table = Table(box=box.SIMPLE_HEAD, pad_edge=False, padding=0)
    table.add_column(f"in round {view.round}\nworker", no_wrap=True, max_width=16, vertical="bottom")
    table.add_column("state", no_wrap=True, vertical="bottom")
    for head in (
        "step",
        "loss",
        f"own\n{one_line(get_score_title(name), 8)}" if own else "firing\nrate",
        "bytes\nup",
        "bytes\ndown",
        "energy\nmodelled",
    ):
        table.add_column(head, justify="right", no_wrap=True, vertical="bottom")
    for worker_round in view.workers[:_MAX_WORKERS]:
        score = (
            get_metric_formatter(name)(scores.get(worker_round.name))
            if own
            else units.percent(worker_data(worker_round)["spike_rate"])
        )
        table.add_row(*_render_worker_row(worker_round, states[worker_round.name], score))
    return _add_overflow_note(table, len(view.workers))


def render_worker_state(state: str) -> Text:
    """A worker's state in words and in its colour."""
    return Text(state.replace("-", " "), STATE_STYLES.get(state, ""))


def _render_worker_row(worker_round: WorkerRound, state: str, score: str) -> list[Text | str]:
    data = worker_data(worker_round)
    return [
        Text(one_line(data["name"], 16)),
        render_worker_state(state),
        f"{data['step']}/{data['steps']}" if data["steps"] else units.MISSING,
        units.number(data["loss"]),
        score,
        units.data(data["bytes_up"]),
        units.data(data["bytes_down"]),
        units.energy(data["energy_j"]),
    ]


def _render_fleet_table(snapshot: Snapshot) -> RenderableType:
    workers, states = snapshot.workers, find_worker_states(snapshot)
    table = Table(box=box.SIMPLE_HEAD, pad_edge=False, padding=0)
    for head in ("worker", "state", "chip"):
        table.add_column(head, no_wrap=True)
    for worker in workers[:_MAX_WORKERS]:
        state = render_worker_state(states[worker.name])
        table.add_row(Text(one_line(worker.name, 16)), state, Text(one_line(worker.chip, 24)))
    return _add_overflow_note(table, len(workers))


def _add_overflow_note(table: Table, total: int) -> RenderableType:
    if total <= _MAX_WORKERS:
        return table
    return Group(table, Text(f"… and {total - _MAX_WORKERS} more", "dim"))


def _make_clipped_text(text: str, style: str) -> Text:
    return Text(text, style, no_wrap=True, overflow="ellipsis")
