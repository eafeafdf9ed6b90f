"""Shows that a process of the simulator is at work. Its clients write no progress into the run's event log."""

from __future__ import annotations

import sys
import time
from typing import Final

from neurofed.events.preparation import describe_features
from neurofed.v1.monitor_pb2 import FeatureView

INTERVAL_S: Final = 10.0


class ProgressLines:
    """Writes a line to standard error every ten seconds of a round. Shorter rounds print nothing."""

    def __init__(self, *, is_shown: bool) -> None:
        self._is_shown = is_shown
        self._client = ""
        self._round_number = -1
        self._printed_s = time.monotonic()
        self._features: FeatureView | None = None

    def begin_task(self, client: str, round_number: int) -> None:
        """The time runs on from client to client, because a long round may have many short tasks."""
        if round_number != self._round_number:
            self._printed_s = time.monotonic()
        self._client = client
        self._round_number = round_number
        self._features = None

    def report_step(self, done: int, steps: int) -> None:
        """Call this after each training step."""
        if self._is_due():
            self._print(f"round {self._round_number}: {self._client} trains: step {done} of {steps}")

    def report_features(self, position: tuple[int, int] | None) -> None:
        """Call this with the examples done and their total, and with None at the end of a pass."""
        if position is None:
            self._features = None
            return
        done, total = position
        if self._features is None:
            self._features = FeatureView(began_unix_s=time.time(), began_done=done)
        if done != self._features.done:
            self._features.moved_unix_s = time.time()
        self._features.done = done
        self._features.total = total
        if self._is_due():
            self._print(f"{self._client} {describe_features(self._features)}")

    def _is_due(self) -> bool:
        return self._is_shown and time.monotonic() - self._printed_s >= INTERVAL_S

    def _print(self, line: str) -> None:
        self._printed_s = time.monotonic()
        sys.stderr.write(f"{line}\n")
