"""The console for tables and colours. Text in it is never markup or an escape sequence."""

from __future__ import annotations

import sys
from collections.abc import Iterable
from typing import Any

from rich.console import Console, ConsoleOptions, RenderableType  # noqa: TID251
from rich.segment import Segment
from rich.text import Text

from neurofed.system.terminal import CONTROLS, decode_names, escape_controls, unprotect


class TextConsole(Console):
    """A console of `rich` that prints names as they are. Styles come from `Text` and from the options of a table."""

    def __init__(self, *, stderr: bool = False, **options: Any) -> None:
        options.setdefault("file", unprotect(sys.stderr if stderr else sys.stdout))
        super().__init__(markup=False, emoji=False, highlight=False, **options)

    def render_str(self, text: str, **options: Any) -> Text:
        """Escape a string before a table measures it."""
        shown = escape_controls(text).encode(self.encoding, "backslashreplace").decode(self.encoding)
        return super().render_str(shown, **options)

    def render(self, renderable: RenderableType, options: ConsoleOptions | None = None) -> Iterable[Segment]:
        """Remove the control characters of a `Text`. It is measured already, and they have no width."""
        for segment in super().render(renderable, options):
            yield segment if segment.control else segment._replace(text=CONTROLS.sub("", decode_names(segment.text)))
