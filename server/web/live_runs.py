"""The live views of all runs with viewers, created on demand."""

from __future__ import annotations

import asyncio
from typing import Final
from weakref import WeakValueDictionary

from neurofed.errors import RunNotFoundError
from neurofed.events.log import read_tail
from neurofed.events.summary import TRAINING_STATES, is_over
from neurofed.report.data import JsonObject
from neurofed.security.expiry import CertificateExpiry
from neurofed.storage.run_folder import EVENTS_FILE
from neurofed.v1.control_pb2 import RunEntry
from server.fleet.service import FleetService
from server.runs.index import make_entry
from server.runs.queue import RunManager
from server.runs.run import Run
from server.web.json_views import board_view
from server.web.live_run import Feed, FeedStart

_MAX_IDLE_FEEDS: Final = 8
_TAIL_BYTES: Final = 1 << 18


class Feeds:
    """Creates feeds, and closes those that were not used for the longest time.

    Args:
        runs: the runs.
        fleet: the workers.
    """

    def __init__(self, runs: RunManager, fleet: FleetService) -> None:
        self._runs, self._fleet = runs, fleet
        self._feeds: dict[str, Feed] = {}
        self._locks = WeakValueDictionary[str, asyncio.Lock]()
        """A lock for each run that a request asks for, so that its log is read once, and holds up no other run."""

    @property
    def viewers(self) -> int:
        """Number of viewers."""
        return sum(feed.viewers for feed in self._feeds.values())

    def active(self) -> str:
        """Name of the training run, else of the newest; empty if there is none."""
        entries = self._runs.entries()
        busy = next((entry for entry in entries if entry.state in TRAINING_STATES), None)
        found = busy or next(iter(entries), None)
        return found.run_id if found else ""

    async def get(self, run_id: str) -> Feed:
        """The feed of a run.

        Raises:
            NeuroFedError: if there is no such run, or it cannot be read.
        """
        async with self._locks.setdefault(run_id, asyncio.Lock()):
            entry = next((entry for entry in self._runs.entries() if entry.run_id == run_id), None)
            if entry is None:
                raise RunNotFoundError(f"no run named {run_id!r}; see `neurofed runs`")
            feed = self._feeds.pop(run_id, None)
            if feed is None or _is_stale(feed, entry):
                run, start = await asyncio.to_thread(self._open, run_id)
                feed = Feed(run, self.boards, start)
            self._feeds[run_id] = feed  # as the newest
            self._close_idle()
            return feed

    def list_expiries(self) -> list[CertificateExpiry]:
        """When the federation's certificates expire."""
        return self._fleet.list_expiries()

    def boards(self) -> list[JsonObject]:
        """The current state of the workers' processes and boards."""
        return [board_view(entry) for entry in self._fleet.entries()]

    def close(self) -> None:
        """Close all feeds."""
        for feed in self._feeds.values():
            feed.close()

    def _open(self, run_id: str) -> tuple[Run, FeedStart]:
        run = self._runs.get(run_id)
        return run, FeedStart.read(run, read_tail(run.folder / EVENTS_FILE, _TAIL_BYTES))

    def _close_idle(self) -> None:
        idle = [run_id for run_id, feed in self._feeds.items() if not feed.viewers]
        for run_id in idle[:-_MAX_IDLE_FEEDS]:
            self._feeds.pop(run_id).close()


def _is_stale(feed: Feed, entry: RunEntry) -> bool:
    """Whether a run was continued after its feed had ended, or was deleted and its name used again."""
    if not feed.ended:
        return False
    shown = make_entry(feed.snapshot, None)
    has_changed = any(getattr(shown, name) != getattr(entry, name) for name in ("started_unix_s", "state", "round"))
    return has_changed or not is_over(entry.state)
