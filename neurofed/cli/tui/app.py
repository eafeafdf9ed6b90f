"""The full-screen monitor: header, curves, workers and events of a run, and keys to control it."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any, ClassVar, Final, Protocol

from rich.console import Group, RenderableType
from rich.text import Text
from textual import work
from textual.app import App, ComposeResult
from textual.binding import Binding, BindingType
from textual.containers import Horizontal, VerticalScroll
from textual.screen import ModalScreen
from textual.widgets import DataTable, Footer, ProgressBar, Static

from neurofed.cli.live.run_tables import (
    render_curve,
    render_gain,
    render_preparation,
    render_score_line,
    render_warning_titles,
)
from neurofed.cli.score_tables import render_scores, render_warnings
from neurofed.cli.tui import panels
from neurofed.cli.tui.run_state import MonitoredRun
from neurofed.errors import NeuroFedError
from neurofed.events.summary import is_over, one_line
from neurofed.report.stopping import describe_stop
from neurofed.v1 import control_pb2

_DIALOG_CSS: Final = """
    align: center middle;
    Static { width: auto; max-width: 90%; height: auto; border: round $primary; background: $surface; padding: 1 2; }
"""
_HELP_TEXT: Final = """\
p      pause the run at the end of its round, or continue it
s      stop the run and keep its model
d      drain the selected worker: it finishes its task and leaves
c      show the warnings, and the scores by class
up/down  select a worker
q      quit; the run continues

measured  bytes, samples per second, firing rate, metrics, times
modelled  energy: computed by the chip's cost model from
          counted operations; no real chip was measured
Energy and bytes are totals of the run so far. The firing rate
is that of the last step, and after an update that of the round.
"last heard" is the time since the worker's last message.

"own score": the score of the global model on the worker's
own held-out examples.

Press any key to close this help."""
_OPTIONAL_LINES: Final = ("preparation", "scores", "warnings", "refused", "standing")
"""Their height changes, and they are hidden while they are empty."""
_REDRAW_INTERVAL_S: Final = 0.25
_RESUMABLE_STATES: Final = frozenset(
    {
        control_pb2.RUN_STATE_PAUSING,
        control_pb2.RUN_STATE_PAUSED,
        control_pb2.RUN_STATE_STOPPED,
        control_pb2.RUN_STATE_FAILED,
    }
)


class RunControl(Protocol):
    """Controls a run, such as `neurofed.client.AggregatorClient`."""

    def pause(self, run_id: str) -> None:
        """Pause the run."""

    def resume(self, run_id: str) -> None:
        """Continue the run."""

    def stop(self, run_id: str) -> None:
        """Stop the run."""

    def drain(self, name: str) -> None:
        """Ask a worker to finish its task and leave."""


class MonitorApp(App[None]):
    """Shows a run that another thread updates.

    Args:
        watched: the run.
        control: carries out the commands of the keys.
        resume_reading: called after a run that had ended was resumed.
    """

    CSS = """
    Screen { layout: vertical; }
    .line { height: 1; width: 1fr; }
    #round { height: 1; }
    #round .line { width: 16; }
    #bar { width: 1fr; }
    #bar Bar { width: 1fr; }
    DataTable { height: auto; max-height: 60%; scrollbar-size: 0 1; margin-top: 1; }
    #events { height: 1fr; min-height: 3; border-top: solid $primary; color: $text-muted; }
    """
    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("p", "pause", "Pause/resume"),
        Binding("s", "stop", "Stop"),
        Binding("d", "drain", "Drain worker"),
        Binding("c", "classes", "Classes"),
        Binding("q,ctrl+c", "quit", "Quit", key_display="q"),
        Binding("question_mark", "help", "Help", key_display="?"),
    ]
    ENABLE_COMMAND_PALETTE = False

    def __init__(
        self, watched: MonitoredRun, control: RunControl, resume_reading: Callable[[], None] = lambda: None
    ) -> None:
        super().__init__()
        self._watched, self._control, self._resume_reading = watched, control, resume_reading
        self._drawn: tuple[int, int] = (-1, 0)
        self._texts: dict[str, Text] = {}
        self._rows: list[str] = []
        self._columns: tuple[panels.Column, ...] = ()

    def compose(self) -> ComposeResult:
        """The layout, from top to bottom."""
        yield Static(id="title", classes="line")
        yield Static(id="cost", classes="line")
        with Horizontal(id="round"):
            yield Static(id="progress", classes="line")
            yield ProgressBar(id="bar", show_eta=False, show_percentage=False)
        yield Static(id="preparation", classes="line")
        yield Static(id="quality", classes="line")
        yield Static(id="loss", classes="line")
        yield Static(id="scores")
        yield Static(id="warnings")
        yield Static(id="refused")
        yield Static(id="standing")
        yield DataTable[Text](cursor_type="row", cell_padding=0, header_height=2, id="workers")
        yield Static(id="events")
        yield Footer(compact=True)

    def on_mount(self) -> None:
        """Set up the table and start drawing."""
        self._table().focus()
        self._draw()
        self.set_interval(_REDRAW_INTERVAL_S, self._draw)

    def action_pause(self) -> None:
        """Pause a running run, or continue a paused one."""
        with self._watched.lock:
            run_id, state = self._watched.snapshot.run_id, self._watched.snapshot.state
        if state == control_pb2.RUN_STATE_COMPLETED:
            self._show_toast("the run has completed", "warning")
        elif state in _RESUMABLE_STATES:
            self._call_aggregator("resuming", lambda: self._control.resume(run_id), then=self._resume_reading)
        else:
            self._call_aggregator("pausing after this round", lambda: self._control.pause(run_id))

    def action_stop(self) -> None:
        """Stop the run if the user confirms."""
        with self._watched.lock:
            run_id, over = self._watched.snapshot.run_id, is_over(self._watched.snapshot.state)
            effect = describe_stop(self._watched.snapshot)
        if over:
            self._show_toast("the run has already ended", "warning")
            return

        def on_answer(yes: bool | None) -> None:
            if yes:
                self._call_aggregator("stopping", lambda: self._control.stop(run_id))

        self.push_screen(ConfirmDialog(f"Stop {run_id}? {effect}"), on_answer)

    def action_drain(self) -> None:
        """Ask the selected worker to finish its task and leave, if the user confirms."""
        name = self._get_selected_worker()
        if not name:
            self._show_toast("no worker is selected", "warning")
            return
        shown = one_line(name, 40)

        def on_answer(yes: bool | None) -> None:
            if yes:
                self._call_aggregator(f"{shown} will leave after its task", lambda: self._control.drain(name))

        self.push_screen(ConfirmDialog(f"Drain {shown}? It finishes its task and leaves."), on_answer)

    def action_classes(self) -> None:
        """Show the warnings about the model in full, its scores by class, and its confusion matrix."""
        with self._watched.lock:
            parts = [*render_warnings(self._watched.snapshot), *render_scores(self._watched.snapshot)]
        if parts:
            self.push_screen(ScoresScreen(Group(*parts)))
        else:
            self._show_toast("there are no scores by class", "warning")

    def action_help(self) -> None:
        """Show the keys, and which figures are measured or modelled."""
        self.push_screen(HelpDialog())

    @work(thread=True)
    def _call_aggregator(self, done: str, call: Callable[[], Any], then: Callable[[], None] = lambda: None) -> None:
        """Call the aggregator in a thread, so that the screen does not freeze."""
        try:
            call()
        except NeuroFedError as error:
            self.call_from_thread(self._show_toast, one_line(str(error)), "error")
        else:
            self.call_from_thread(self._show_toast, done)
            then()

    def _show_toast(self, text: str, severity: Any = "information") -> None:
        self.notify(text, severity=severity, markup=False)

    def _draw(self) -> None:
        now = (self._watched.changes, int(time.monotonic()))
        if now == self._drawn or not self.is_running:  # the timer outlives the widgets
            return
        self._drawn = now
        if self._watched.error:  # printed after the screen has closed
            self.exit()
            return
        with self._watched.lock:
            self._draw_header()
            self._draw_workers()
            self._draw_events()

    def _draw_header(self) -> None:
        watched, snapshot = self._watched, self._watched.snapshot
        quality, loss = panels.get_curve_metrics(snapshot)
        texts = {
            "title": panels.render_title(watched),
            "cost": panels.render_cost(watched, time.time()),
            "progress": panels.render_progress(watched),
            "preparation": render_preparation(snapshot),
            "quality": render_curve(snapshot, quality),
            "loss": render_curve(snapshot, loss),
            "scores": Text("\n").join(filter(None, (render_score_line(snapshot), render_gain(snapshot)))),
            "warnings": render_warning_titles(snapshot),
            "refused": panels.render_refused(snapshot),
            "standing": panels.render_standing(snapshot),
        }
        for name in _OPTIONAL_LINES:
            self.query_one(f"#{name}").display = bool(texts[name])
        for name, text in texts.items():
            self._show(name, text)
        bar = self.query_one("#bar", ProgressBar)
        bar.update(total=max(1, snapshot.spec.rounds), progress=watched.rounds_done())

    def _draw_workers(self) -> None:
        self._set_columns(panels.columns(self._watched.snapshot))
        table, rows = self._table(), panels.render_worker_rows(self._watched)
        names = [name for name, _ in rows]
        if names != self._rows:
            selected = self._get_selected_worker()
            self._rows = names
            table.clear()
            for name, cells in rows:
                table.add_row(*cells, key=name)
            if selected in names:
                table.move_cursor(row=names.index(selected))
            return
        for index, (_, cells) in enumerate(rows):
            old = table.get_row_at(index)
            for place, cell in enumerate(cells):
                if old[place] != cell:
                    table.update_cell_at((index, place), cell)  # type: ignore[arg-type]

    def _set_columns(self, columns: tuple[panels.Column, ...]) -> None:
        if columns == self._columns:
            return
        table, self._columns, self._rows = self._table(), columns, []
        table.clear(columns=True)
        for column in columns:
            last = column is columns[-1]
            table.add_column(panels.render_heading(column), width=column.width + (not last), key=column.key)

    def _draw_events(self) -> None:
        panel = self.query_one("#events", Static)
        lines = list(self._watched.tail)[-max(1, panel.size.height) :]
        self._show("events", Text("\n".join(lines), no_wrap=True, overflow="ellipsis"))

    def _show(self, name: str, text: Text) -> None:
        """Draw a text if it has changed. Most have a fixed size and skip the layout, which would take much longer."""
        if self._texts.get(name) != text:
            self._texts[name] = text
            self.query_one(f"#{name}", Static).update(text, layout=name in _OPTIONAL_LINES)

    def _get_selected_worker(self) -> str:
        row = self._table().cursor_row
        return self._rows[row] if 0 <= row < len(self._rows) else ""

    def _table(self) -> DataTable[Text]:
        table: DataTable[Text] = self.query_one("#workers", DataTable)
        return table


class ConfirmDialog(ModalScreen[bool]):
    """Asks a question; the answer is y or n."""

    CSS = f"ConfirmDialog {{{_DIALOG_CSS}}}"
    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("y", "answer(True)", "Yes"),
        Binding("n,escape,q", "answer(False)", "No"),
    ]

    def __init__(self, text: str) -> None:
        super().__init__()
        self._text = text

    def compose(self) -> ComposeResult:
        """The question."""
        yield Static(Text(f"{self._text}\n\ny  yes     n  no"))

    def action_answer(self, yes: bool) -> None:
        """Close with an answer."""
        self.dismiss(yes)


class ScoresScreen(ModalScreen[None]):
    """Shows the scores of the model as they were when it opened. The arrow keys scroll."""

    CSS = "ScoresScreen { background: $surface; }"
    BINDINGS: ClassVar[list[BindingType]] = [Binding("escape,c,q", "dismiss", "Back")]

    def __init__(self, scores: RenderableType) -> None:
        super().__init__()
        self._scores = scores

    def compose(self) -> ComposeResult:
        """The scores."""
        with VerticalScroll():
            yield Static(self._scores)
        yield Footer(compact=True)


class HelpDialog(ModalScreen[None]):
    """Shows the keys, and which figures are measured or modelled."""

    CSS = f"HelpDialog {{{_DIALOG_CSS}}}"

    def compose(self) -> ComposeResult:
        """The text."""
        yield Static(Text(_HELP_TEXT))

    def on_key(self) -> None:
        """Close the help at any key."""
        self.dismiss(None)
