r"""Makes everything that a command prints plain text.

Names of files, classes, workers and runs may contain anything. After `protect_streams`, a control character is printed
as `\x1b`, a byte of a file name that is not UTF-8 as `\xe9`, and a character that the locale lacks as `\u732b`. Print
JSON with the defaults of `json.dumps`, which leave nothing to escape. Colours and tables need
`neurofed.cli.console.TextConsole`.

If the reader of a pipe goes away, as `head` does, the command finishes its work without output. A command whose only
work is its output calls `exit_with_reader`.
"""

from __future__ import annotations

import codecs
import io
import os
import re
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, ClassVar, Final, TextIO, cast

CONTROLS: Final = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff]")
"""Characters that move the cursor, start an escape sequence, reverse the text, or cannot be encoded."""
_UNDECODED: Final = re.compile(r"[\udc80-\udcff]+")
"""Python's characters for the bytes of a file name that the locale cannot decode."""


def decode_names(text: str) -> str:
    r"""Read the undecoded bytes of file names as UTF-8, and write those that are not as `\xe9`."""
    return _UNDECODED.sub(lambda run: run[0].encode(errors="surrogateescape").decode(errors="backslashreplace"), text)


def escape_controls(text: str) -> str:
    """Write control characters as Python does. Line ends and tabs stay."""
    return CONTROLS.sub(lambda control: ascii(control[0])[1:-1], decode_names(text))


def escape_line(text: str) -> str:
    """As `escape_controls`, for a text that must stay on one line."""
    return escape_controls(text).replace("\n", "\\n")


def protect_streams() -> None:
    """From now on, standard output and standard error get only text that they can show."""
    sys.stdout, sys.stderr = _protect(sys.stdout), _protect(sys.stderr)


def exit_with_reader(status: int | str) -> None:
    """From now on, a write to standard output that nobody reads calls `sys.exit(status)`."""
    _Stream.exit_status = status


def unprotect(stream: TextIO) -> TextIO:
    """The same stream without the escaping, for code that moves the cursor or sets colours."""
    return cast(TextIO, _Stream(stream.below, escape=str)) if isinstance(stream, _Stream) else stream


def _protect(stream: Any) -> Any:
    if not isinstance(stream, io.TextIOWrapper):  # it is protected already, or closed
        return stream
    is_ascii = codecs.lookup(stream.encoding).name == "ascii"  # click would go past such a stream to write UTF-8
    stream.reconfigure(encoding="utf-8" if is_ascii else None, errors="backslashreplace")
    return _Stream(stream, escape_controls)


class _Stream:
    """Escapes what is written to a stream, and discards it once the reader has gone."""

    exit_status: ClassVar[int | str | None] = None

    def __init__(self, below: TextIO, escape: Callable[[str], str]) -> None:
        self.below, self._escape = below, escape

    def write(self, text: str) -> int:
        with self._outlast_reader():
            self.below.write(self._escape(text))
        return len(text)

    def flush(self) -> None:
        with self._outlast_reader():
            self.below.flush()

    def __getattr__(self, name: str) -> Any:
        return getattr(self.below, name)

    @contextmanager
    def _outlast_reader(self) -> Iterator[None]:
        """At a broken pipe, click and rich would end the command, and with it a training run."""
        try:
            yield
        except ConnectionError:
            with open(os.devnull, "wb") as nowhere:  # noqa: PTH123
                os.dup2(nowhere.fileno(), self.below.fileno())
            if self.below.fileno() == 1 and self.exit_status is not None:
                sys.exit(self.exit_status)
