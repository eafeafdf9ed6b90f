"""Dialogs of the monitor: a yes-or-no question, and the help."""

from __future__ import annotations

from typing import ClassVar, Final

from rich.text import Text
from textual.app import ComposeResult
from textual.binding import Binding, BindingType
from textual.screen import ModalScreen
from textual.widgets import Static

_DIALOG_CSS: Final = """
    align: center middle;
    Static { width: auto; max-width: 90%; height: auto; border: round $primary; background: $surface; padding: 1 2; }
"""
_HELP_TEXT: Final = """\
p      pause the run at the end of its round, or continue it
s      stop the run and keep its model
d      drain the selected worker: it finishes its task and leaves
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


class ConfirmDialog(ModalScreen[bool]):
    """Asks a question; the answer is y or n."""

    CSS = f"Question {{{_DIALOG_CSS}}}"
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


class HelpDialog(ModalScreen[None]):
    """Shows the keys, and which figures are measured or modelled."""

    CSS = f"Help {{{_DIALOG_CSS}}}"

    def compose(self) -> ComposeResult:
        """The text."""
        yield Static(Text(_HELP_TEXT))

    def on_key(self) -> None:
        """Close the help at any key."""
        self.dismiss(None)
