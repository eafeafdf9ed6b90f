"""The wait of a new run for data that no worker offers. The name may be misspelt, so later runs go first."""

from __future__ import annotations

import time
from collections.abc import Sequence

from neurofed.errors import NotEnoughWorkersError
from neurofed.events.log import EventLog
from neurofed.options.data_faults import explain_missing_data
from neurofed.v1.monitor_pb2 import WorkersAwaited
from server.fleet.workers import Worker
from server.own_data import Participants


class DataWait:
    """Keeps the start of the wait, and writes its reason to the run's log."""

    def __init__(self, log: EventLog) -> None:
        self._log = log
        self._since_s = time.monotonic()

    def is_over(self, workers: Sequence[Worker]) -> bool:
        """Whether the run may take its turn, because it has its data or one of the connected workers offers them.

        Raises:
            NotEnoughWorkersError: if it has waited for `join_timeout_s`.
        """
        snapshot, _ = self._log.summary()
        run = snapshot.spec
        if not run.data or snapshot.HasField("data"):
            return True
        if any(map(Participants.from_run(run).include, workers)):
            return True

        reason = explain_missing_data(run.data, [worker.entry() for worker in workers])
        if not snapshot.reason:  # the run was just submitted or resumed
            self._since_s = time.monotonic()
        elif time.monotonic() - self._since_s > run.join_timeout_s:
            raise NotEnoughWorkersError(
                f"only 0 of {run.workers} workers joined within {run.join_timeout_s:g} s; {reason}"
            )
        if reason != snapshot.reason:
            self._log.emit(WorkersAwaited(wanted=run.workers, reason=reason))
        return False
