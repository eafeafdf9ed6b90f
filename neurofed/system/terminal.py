r"""Makes everything that a command prints plain text, in any locale.

Names of files, classes, workers and runs may contain anything. After `protect_streams`, a control character is printed
as `\x1b`, a byte of a file name that is not UTF-8 as `\xe9`, and a character that the locale lacks as `\u732b`. JSON
stays valid. Colours and tables need `neurofed.cli.console.TextConsole`.

If the reader of a pipe goes away, as `head` does, the command finishes its work without output. A command whose only
work is its output calls `exit_with_reader`.
"""

from __future__ import annotations

import codecs
import io
import itertools
import json
import os
import re
import stat
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, ClassVar, Final, TextIO, cast

CONTROLS: Final = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff]")
"""Characters that move the cursor, start an escape sequence, reverse the text, or cannot be encoded."""
_ERROR_HANDLER: Final = "neurofed-text"
_PROGRESS_LINE_S = 10.0
_ASCII_SYMBOLS: Final = dict(zip("·…–—µ±×→●◐◔○⊘✕▁▂▃▄▅▆▇█", "-~--u~x>#+:o/x__--==##", strict=True))
"""Replacements for our own symbols. Each is one character, so that tables stay aligned."""
_UNDECODED: Final = re.compile(r"[\udc80-\udcff]+")
"""Python's characters for the bytes of a file name that the locale cannot decode."""
_PROGRESS_BAR: Final = re.compile(r"(?:\r(?:\x1b\[\?25l)? *)+|\x1b\[\?25h")
"""What click writes before and after a progress bar."""
_JSON_START: Final = re.compile(r'[\[{][\[{\s]*"')
_JSON_STRING: Final = re.compile(r'"(?:[^"\\\n]++|\\.)*+"')


def decode_names(text: str) -> str:
    r"""Read the undecoded bytes of file names as UTF-8, and write those that are not as `\xe9`."""
    return _UNDECODED.sub(lambda run: run[0].encode(errors="surrogateescape").decode(errors="backslashreplace"), text)


def escape_controls(text: str) -> str:
    """Write control characters as Python does. Line ends and tabs stay."""
    return CONTROLS.sub(lambda control: ascii(control[0])[1:-1], decode_names(text))


def escape_line(text: str) -> str:
    """As `escape_controls`, for a text that must stay on one line."""
    return escape_controls(text).replace("\n", "\\n")


def escape_unencodable(text: str, encoding: str) -> str:
    """The text as a protected stream with this encoding shows it."""
    return text.encode(encoding, _ERROR_HANDLER).decode(encoding)


def protect_streams() -> None:
    """From now on, standard output and standard error get only text that they can show."""
    sys.stdout, sys.stderr = _protect(sys.stdout), _protect(sys.stderr)


def exit_with_reader(status: int | str) -> None:
    """From now on, a write to standard output that nobody reads calls `sys.exit(status)`."""
    _PipeWriter.exit_status = status


def unprotect(stream: TextIO) -> TextIO:
    """The stream below a protected one, for a library that writes its own escape sequences."""
    return stream.unprotected if isinstance(stream, _TextStream) else stream


def _protect(stream: Any) -> Any:
    if not isinstance(stream, io.TextIOWrapper):  # it is protected already, or closed
        return stream
    is_ascii = codecs.lookup(stream.encoding).name == "ascii"  # the locale C; click would go past us to write UTF-8
    stream.reconfigure(encoding="utf-8" if is_ascii else None, errors=_ERROR_HANDLER)
    with suppress(OSError):  # a stream in memory has no file descriptor
        if stat.S_IFMT(os.fstat(stream.fileno()).st_mode) in (stat.S_IFIFO, stat.S_IFSOCK):
            stream = _reopen_pipe(stream)
    return _TextStream(cast(TextIO, stream))


def _reopen_pipe(stream: io.TextIOWrapper[Any]) -> io.TextIOWrapper[Any]:
    """The same stream on a `_PipeWriter`. That is below all libraries, which each end silently at a broken pipe."""
    stream.flush()
    writer = _PipeWriter(stream.fileno(), "w", closefd=False)
    buffer: Any = writer if stream.write_through else io.BufferedWriter(writer)
    return io.TextIOWrapper(buffer, stream.encoding, stream.errors, "\n", stream.line_buffering, stream.write_through)


class _PipeWriter(io.FileIO):
    """Writes to a pipe, and to nowhere once its reader has gone."""

    exit_status: ClassVar[int | str | None] = None

    def write(self, data: Any) -> int:
        try:
            return super().write(data)
        except (BrokenPipeError, ConnectionResetError):
            with open(os.devnull, "wb") as nowhere:  # noqa: PTH123
                os.dup2(nowhere.fileno(), self.fileno())
        if self.fileno() == 1 and self.exit_status is not None:
            sys.exit(self.exit_status)
        return super().write(data)


class _TextStream:
    """Escapes what is written to a stream."""

    def __init__(self, stream: TextIO) -> None:
        self.unprotected = stream

    def write(self, text: str) -> int:
        cursor = _PROGRESS_BAR.match(text)
        start = cursor.end() if cursor else 0
        safe = _JSON_STRING.sub(self._escape_json_string, text) if _JSON_START.match(text) else text
        self.unprotected.write(safe[:start] + escape_controls(safe[start:]))
        return len(text)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.unprotected, name)

    def _escape_json_string(self, string: re.Match[str]) -> str:
        """Use JSON's own escapes where needed, and remove the half characters that strict parsers refuse."""
        text = string[0]
        is_encodable = text.isascii() or codecs.lookup(self.unprotected.encoding).name == "utf-8"
        if is_encodable and "\\udc" not in text and not CONTROLS.search(text):
            return text
        try:
            return json.dumps(decode_names(json.loads(text)))
        except ValueError:  # a name that only looks like JSON
            return text


def _replace_unencodable(error: UnicodeError) -> tuple[str, int]:
    assert isinstance(error, UnicodeEncodeError)
    character = error.object[error.start]
    return _ASCII_SYMBOLS.get(character) or ascii(character)[1:-1], error.start + 1


codecs.register_error(_ERROR_HANDLER, _replace_unencodable)


@contextmanager
def show_progress(files: int, label: str) -> Iterator[Callable[[], object]]:
    """Yield a function to call after each file."""
    done = itertools.count(1)
    with show_share_done(label) as show:
        yield lambda: show(next(done), files)


@contextmanager
def show_share_done(label: str) -> Iterator[Callable[[int, int], None]]:
    """Yield a function that takes the work done and the total. It moves a bar on a terminal, or else writes lines."""
    import click

    if sys.stderr.isatty():
        with click.progressbar(length=100, label=label, file=sys.stderr) as bar:
            yield lambda done, total: bar.update(100 * done // total - bar.pos)
        return
    last_s = time.monotonic()

    def write_line(done: int, total: int) -> None:
        nonlocal last_s
        if done < total and time.monotonic() - last_s >= _PROGRESS_LINE_S:
            last_s = time.monotonic()
            click.echo(f"{label}: {100 * done // total} %", err=True)

    yield write_line
