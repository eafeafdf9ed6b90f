"""Where the time of a worker's task goes, and when the task has last made progress."""

from __future__ import annotations

import enum
import time
from typing import Final

from neurofed import units
from neurofed.transport.pace import SLOWEST_BYTES_PER_S
from neurofed.v1 import monitor_pb2

_STALLED_BYTES_PER_S: Final = SLOWEST_BYTES_PER_S / 5
"""A transfer below this rate falls behind, until it reaches the limit for the time without progress."""
_REPORT_INTERVAL_S: Final = 2.0


class Phase(enum.Enum):
    """What a task does."""

    DOWNLOAD = "download"
    """The task's arrays or frozen files are on their way to the worker."""
    WORK = "work"
    UPLOAD = "upload"


class TaskTimes:
    """The times of one task, as the aggregator measures them. All moments are on the monotonic clock.

    Attributes:
        phase: what the task does now.
        moved_s: its last progress. That is a report of the worker's work, or new bytes of a transfer. A new connection
            is no progress.
        transferred_s: its last progress in a transfer; 0 if there was none.
    """

    def __init__(self) -> None:
        self.phase = Phase.DOWNLOAD
        self.moved_s = self._phase_began_s = self._reported_s = time.monotonic()
        self.transferred_s = 0.0
        self._spent_s = dict.fromkeys(Phase, 0.0)
        self._position = (0, 0)
        self._is_reported = False

    def enter(self, phase: Phase) -> None:
        """Let the time from now on count for this phase."""
        if phase is not self.phase:
            now_s = time.monotonic()
            self._spent_s[self.phase] += now_s - self._phase_began_s
            self.phase, self._phase_began_s, self._reported_s = phase, now_s, now_s
            self._position = (0, 0)

    def restart(self) -> None:
        """Record that a new process of the worker takes the task over."""
        self.enter(Phase.DOWNLOAD)
        self.moved_s = time.monotonic()

    def record_work(self) -> None:
        """Record that the worker reports progress, or has finished its work."""
        if self.phase is not Phase.UPLOAD:
            self.enter(Phase.WORK)
            self.moved_s = time.monotonic()

    def record_transfer(self, phase: Phase, new_bytes: int, offset: int, size_bytes: int) -> None:
        """Record that a transfer has reached `offset`, with `new_bytes` that had not been transferred before."""
        self.enter(phase)
        self._position = (offset, size_bytes)
        if new_bytes > 0:
            self.moved_s = self.transferred_s = min(time.monotonic(), self.moved_s + new_bytes / _STALLED_BYTES_PER_S)

    def take_report(self) -> monitor_pb2.Transfer | None:
        """The position of a long transfer every few seconds, and an empty message when it is over. Otherwise None."""
        if self.phase is Phase.WORK:
            was_reported, self._is_reported = self._is_reported, False
            return monitor_pb2.Transfer() if was_reported else None
        offset, size_bytes = self._position
        now_s = time.monotonic()
        if now_s - self._reported_s < _REPORT_INTERVAL_S or offset == size_bytes:
            return None
        self._reported_s, self._is_reported = now_s, True
        return monitor_pb2.Transfer(is_upload=self.phase is Phase.UPLOAD, done_bytes=offset, size_bytes=size_bytes)

    def measure(self) -> monitor_pb2.TaskSeconds:
        """The length of each phase so far."""
        spent_s = {**self._spent_s}
        spent_s[self.phase] += time.monotonic() - self._phase_began_s
        return monitor_pb2.TaskSeconds(**{f"{phase.value}_s": round(spent_s[phase], 4) for phase in Phase})

    def explain_stall(self, limit_s: float) -> str:
        """The reason for ending a task that has made no progress for this long."""
        reason = f"no progress for {limit_s:g} s"
        offset, size_bytes = self._position
        if self.phase is Phase.WORK or offset == size_bytes:
            return reason
        return (
            f"{reason}: its {self.phase.value} has stalled at {units.data(offset)} of {units.data(size_bytes)}, or is "
            f"slower than {_STALLED_BYTES_PER_S * 8e-6:g} Mbit/s; check the worker's link"
        )
