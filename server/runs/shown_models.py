"""Remembers the models that the dashboard has offered to pin. A run of short rounds would delete them in a second."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

_KEEP_S: Final = 600.0
_KEEP_DEPLOYED: Final = 4
"""A page shows one deployed model, and replaces it with each update. This allows for a few pages and slow updates."""


@dataclass(slots=True)
class _ShownRounds:
    deployed: list[int] = field(default_factory=list)
    listed: list[int] = field(default_factory=list)
    shown_s: float = 0.0


class ShownModels:
    """The rounds of each run that a page may still show. Thread-safe."""

    def __init__(self) -> None:
        self._runs: dict[str, _ShownRounds] = {}
        self._lock = threading.Lock()

    def add_deployed(self, run_id: str, model_round: int) -> None:
        """Take note that a page shows this model as the deployed one."""
        with self._lock:
            shown = self._renew(run_id)
            shown.deployed = [*(n for n in shown.deployed if n != model_round), model_round][-_KEEP_DEPLOYED:]

    def set_listed(self, run_id: str, model_rounds: Iterable[int]) -> None:
        """Take note that a page lets the operator choose among these models."""
        with self._lock:
            self._renew(run_id).listed = list(model_rounds)

    def list_rounds(self, run_id: str) -> list[int]:
        """The rounds whose models the run must keep."""
        with self._lock:
            shown = self._runs.get(run_id, _ShownRounds())
            return [*shown.deployed, *shown.listed]

    def expire(self) -> list[str]:
        """Forget the runs that no page has shown for a while, and return their names."""
        with self._lock:
            expired = [name for name, shown in self._runs.items() if time.monotonic() > shown.shown_s + _KEEP_S]
            for name in expired:
                del self._runs[name]
            return expired

    def _renew(self, run_id: str) -> _ShownRounds:
        shown = self._runs.setdefault(run_id, _ShownRounds())
        shown.shown_s = time.monotonic()
        return shown
