"""Tells the log, and whoever watches, which file of weights is about to be downloaded."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar

DownloadCallback = Callable[[str, int], object]
"""Takes the name of a file, and its size in bytes. The size is 0 if the server does not state it."""
_watcher: ContextVar[DownloadCallback | None] = ContextVar("download watcher", default=None)
_LOG = logging.getLogger(__name__)


@contextmanager
def watch_downloads(report: DownloadCallback) -> Iterator[None]:
    """Context manager: `report` is called before each download of this thread."""
    token = _watcher.set(report)
    try:
        yield
    finally:
        _watcher.reset(token)


def announce_download(name: str, size_bytes: int) -> None:
    """Call this before a download. Without a watcher, the line is a warning, because commands show only those."""
    report = _watcher.get()
    size = f" ({size_bytes / 1e6:.3g} MB)" if size_bytes else ""
    _LOG.log(logging.INFO if report else logging.WARNING, "downloading %s%s", name, size)
    if report:
        report(name, size_bytes)
