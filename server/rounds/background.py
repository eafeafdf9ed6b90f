"""A thread that works while the workers train."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from types import TracebackType
from typing import Any, Self, TypeVar

T = TypeVar("T")


class BackgroundThread:
    """Does one piece of work at a time. Leaving the context waits for its end."""

    def __init__(self) -> None:
        self._executor = ThreadPoolExecutor(1, "background")
        self._work: Future[Any] | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, _: TracebackType | None) -> None:
        try:
            if error is None:
                self.wait()
        finally:
            self._executor.shutdown()

    def submit(self, work: Callable[[], T]) -> Future[T]:
        """Start work. If earlier work is not done yet, wait for it first: it must not fall behind the rounds."""
        self.wait()
        self._work = future = self._executor.submit(work)
        return future

    def wait(self) -> None:
        """Wait until the work is done. An error in it is raised here."""
        work, self._work = self._work, None
        if work:
            work.result()
