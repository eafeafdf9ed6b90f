"""The texts of the full-screen monitor, for terminals of at least 80 columns.

All text is `rich` text without markup, so a name from the network cannot change how other text looks.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from rich.text import Text

from neurofed import metrics, units
from neurofed.cli.live.run_tables import STATE_STYLES, render_worker_state
from neurofed.cli.tui.run_state import MonitoredRun
from neurofed.events.summary import (
    TRAINING_STATES,
    describe_run_condition,
    find_worker_states,
    is_over,
    one_line,
    samples_per_s,
)
from neurofed.options.standing import format_planned_rounds, format_wait_condition
from neurofed.report.data import headline, worker_data
from neurofed.report.lines import format_standing_run
from neurofed.report.own_data import get_worker_scores
from neurofed.report.refused import describe_refused
from neurofed.report.tables import get_metric_formatter
from neurofed.system.commands import adapt_commands
from neurofed.v1.monitor_pb2 import Snapshot, WorkerRound, WorkerView

_USUAL_HEARTBEAT_S: Final = 8.0
"""Younger than this is usual: a heartbeat comes every 5 s, and the monitor asks for its age every 2 s."""
_OLD_HEARTBEAT_S: Final = 12.0
"""Highlight a worker after this time without a message. The aggregator then counts it as lost."""


@dataclass(frozen=True, slots=True)
class Column:
    """A column of the table of workers."""

    key: str
    head: str
    width: int


COLUMNS: Final = (
    Column("worker", "\nworker", 11),
    Column("state", "\nstate", 11),
    Column("step", "\nstep", 9),
    Column("samples", "samples\nper s", 7),
    Column("rate", "firing\nrate", 6),
    Column("energy", "energy\nof run", 7),
    Column("up", "bytes up\nof run", 8),
    Column("down", "and down\nof run", 8),
    Column("heard", "last\nheard", 5),
)
"""Bytes and energy are totals of the run so far."""
_PRIVATE_DATA_COLUMNS: Final = tuple(
    Column(column.key, "own\nscore", column.width) if column.key == "rate" else column for column in COLUMNS
)


def columns(snapshot: Snapshot) -> tuple[Column, ...]:
    """The columns of the table of workers. With private data there is a column of the workers' own scores."""
    return _PRIVATE_DATA_COLUMNS if snapshot.HasField("data") else COLUMNS


def render_title(watched: MonitoredRun) -> Text:
    """Name, workload and state of the run."""
    snapshot = watched.snapshot
    state = describe_run_condition(snapshot)
    text = _make_clipped_text()
    text.append(one_line(snapshot.run_id, 34) or "no run yet", "bold")
    text.append(f"  {one_line(snapshot.spec.workload, 22)} {one_line(snapshot.spec.preset, 12)}  ")
    text.append(state, f"bold {STATE_STYLES.get(state, '')}".strip())
    text.append(f" {format_wait_condition(snapshot)}".rstrip())
    if watched.lost:
        text.append("  reconnecting", "bold red")
    return text


def render_cost(watched: MonitoredRun, now_unix_s: float) -> Text:
    """Time and cost of the run so far.

    Args:
        watched: the run.
        now_unix_s: the current time, to compute the duration of a running run.
    """
    snapshot, cost = watched.snapshot, watched.cost()
    is_training = snapshot.state in TRAINING_STATES and not (watched.ended or watched.lost)
    since_event_s = max(0.0, now_unix_s - snapshot.updated_unix_s) if is_training else 0.0
    elapsed_s = snapshot.training_s + since_event_s if snapshot.started_unix_s else None
    text = _make_clipped_text("took " if is_over(snapshot.state) else "so far ")
    text.append(units.duration(elapsed_s and float(round(elapsed_s))))
    for value, name, kind in (
        (units.energy(cost.energy_j), "energy", "modelled"),
        (units.data(cost.bytes_up), "up", ""),
        (units.data(cost.bytes_down), "down", "measured"),
    ):
        text.append("  ").append(name, "dim").append(f" {value}").append(f" {kind}".rstrip(), "dim italic")
    return text


def render_progress(watched: MonitoredRun) -> Text:
    """The round as text, beside the progress bar."""
    snapshot = watched.snapshot
    current = snapshot.rounds[-1].round if snapshot.rounds else 0
    return _make_clipped_text(f"round {current}{format_planned_rounds(snapshot.spec)}")


def render_standing(snapshot: Snapshot) -> Text:
    """The current model, the drift, and the wait, for which the title may be too short. Empty unless the run stands."""
    lines = format_standing_run(snapshot)
    return _make_clipped_text(
        "\n".join([*lines, f"waits {waits}"] if lines and (waits := format_wait_condition(snapshot)) else lines)
    )


def render_refused(snapshot: Snapshot) -> Text:
    """The workers that have another version. The text wraps, because it ends with a command."""
    return Text(adapt_commands(one_line(describe_refused(snapshot.refused))), "red")


def get_curve_metrics(snapshot: Snapshot) -> tuple[str, str]:
    """The two metrics to show: the workload's own, and the loss."""
    return headline(snapshot), metrics.LOSS


def render_worker_rows(watched: MonitoredRun) -> list[tuple[str, list[Text]]]:
    """The name and the table row of each worker."""
    snapshot = watched.snapshot
    parts = {worker_round.name: worker_round for worker_round in snapshot.rounds[-1].workers} if snapshot.rounds else {}
    speeds, name = samples_per_s(snapshot), headline(snapshot)
    scores, own = get_worker_scores(snapshot, name), snapshot.HasField("data")
    rows, states = [], find_worker_states(snapshot)
    for view in snapshot.workers:
        worker_round = parts.get(view.name)
        rate = worker_data(worker_round)["spike_rate"] if worker_round else None
        score = get_metric_formatter(name)(scores.get(view.name)) if own else units.percent(rate)
        state = render_worker_state(states[view.name])
        rows.append((view.name, _render_row(watched, view, worker_round, state, speeds.get(view.name), score)))
    return rows


def render_heading(column: Column) -> Text:
    """The head of a column, aligned like its cells."""
    lines = [_render_cell(line, column, "bold") for line in column.head.split("\n")]
    return Text("\n").join(lines)


def _render_row(
    watched: MonitoredRun,
    view: WorkerView,
    worker_round: WorkerRound | None,
    state: Text,
    speed: float | None,
    score: str,
) -> list[Text]:
    data = worker_data(worker_round) if worker_round else {}
    cost = watched.cost(view.name)
    age_s = watched.heartbeat_age_s(view.name)
    steps = f"{data['step']}/{data['steps']}" if data.get("steps") else units.MISSING
    cells = [
        one_line(view.name, COLUMNS[0].width),
        state.plain,
        steps,
        _strip_spaces(units.count(speed)),
        _strip_spaces(score),
        _strip_spaces(units.energy(cost.energy_j)),
        _strip_spaces(units.data(cost.bytes_up)),
        _strip_spaces(units.data(cost.bytes_down)),
        _format_heartbeat_age(age_s),
    ]
    styles = [""] * len(cells)
    styles[1] = str(state.style)
    styles[-1] = "yellow" if age_s is not None and age_s > _OLD_HEARTBEAT_S else ""
    return [_render_cell(text, column, style) for text, column, style in zip(cells, COLUMNS, styles, strict=True)]


def _format_heartbeat_age(age_s: float | None) -> str:
    """The time since a worker's last message. Ages between two heartbeats do not matter, and change all the time."""
    if age_s is None:
        return units.MISSING
    return "now" if age_s < _USUAL_HEARTBEAT_S else f"{min(age_s, 999):.0f} s"


def _render_cell(text: str, column: Column, style: str) -> Text:
    cell = Text(text, style, no_wrap=True, overflow="ellipsis", end="")
    cell.truncate(column.width, overflow="ellipsis")
    if column.key not in ("worker", "state"):
        cell.align("right", column.width)
    return cell


def _strip_spaces(text: str) -> str:
    """Remove the space before the unit, because columns are narrow."""
    return text.replace(" ", "")


def _make_clipped_text(text: str = "") -> Text:
    return Text(text, no_wrap=True, overflow="ellipsis")
