"""A session of the full-screen monitor, with its threads: one reads events, one polls the state of the workers."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Iterator

from neurofed.cli.live.follow import fetch_start
from neurofed.cli.live.reconnect import ReconnectingEvents
from neurofed.cli.tui.app import MonitorApp
from neurofed.cli.tui.run_state import MonitoredRun
from neurofed.client import AggregatorClient
from neurofed.errors import AccessError, NeuroFedError
from neurofed.events.summary import is_over
from neurofed.v1.monitor_pb2 import Event, Snapshot, WorkerEntry

_THREAD_JOIN_TIMEOUT_S = _POLL_INTERVAL_S = 2.0


def watch_full_screen(client: AggregatorClient, run_id: str, give_up_after_s: float | None) -> Snapshot:
    """Show a run until the user quits.

    Args:
        client: the aggregator.
        run_id: the run; empty means the newest.
        give_up_after_s: how long to try to reconnect; None means without limit.

    Returns:
        The run at its end; an empty snapshot if it is still running.

    Raises:
        NeuroFedError: if the aggregator refuses the request, before the screen opens; or the error that ended the
            stream of events.
    """
    start = fetch_start(client, run_id)
    monitored = MonitoredRun(start)
    feed = ReconnectingEvents(
        client.watch,
        start.run_id or run_id,
        on_lost=monitored.set_lost,
        on_rewritten=monitored.restart,
        give_up_after_s=give_up_after_s,
        first_seq=start.seq,
    )
    events = iter(feed)
    for event in events:  # read the first event before the screen opens, so that errors are printed normally
        monitored.take(event)
        break
    watcher = MonitorThreads(monitored, feed, client.workers, events)
    watcher.start()
    try:
        MonitorApp(monitored, client, watcher.resume_reading).run()
    finally:
        watcher.close()
        client.close()
        watcher.join(_THREAD_JOIN_TIMEOUT_S)
    return _get_final_snapshot(monitored)


def _get_final_snapshot(monitored: MonitoredRun) -> Snapshot:
    with monitored.lock:
        if monitored.error:
            raise monitored.error
        return monitored.snapshot if is_over(monitored.snapshot.state) else Snapshot()


class MonitorThreads:
    """Updates a `MonitoredRun` until it is closed.

    Args:
        watched: the run to update.
        feed: source of the events.
        events: an iterator over the feed that has already started; None starts a new one.
        workers: gets the list of workers from the aggregator.
    """

    def __init__(
        self,
        monitored: MonitoredRun,
        feed: ReconnectingEvents,
        workers: Callable[[], Iterable[WorkerEntry]],
        events: Iterator[Event] | None = None,
    ) -> None:
        self._watched, self._feed, self._workers = monitored, feed, workers
        self._closed = threading.Event()
        self._poller = threading.Thread(target=self._poll_workers, name="workers", daemon=True)
        self._reader = self._make_reader(events or iter(feed))

    def start(self) -> None:
        """Begin."""
        self._poller.start()
        self._reader.start()

    def resume_reading(self) -> None:
        """Continue to read events after an ended run was resumed."""
        with self._watched.lock:
            if not self._watched.ended or self._closed.is_set():
                return
            self._watched.ended = False
            self._reader = self._make_reader(iter(self._feed))
        self._reader.start()

    def close(self) -> None:
        """Ask both threads to end. The reader ends when the connection closes."""
        self._closed.set()
        self._feed.close()

    def join(self, timeout_s: float) -> None:
        """Wait for the threads to end."""
        for thread in (self._reader, self._poller):
            thread.join(timeout_s)

    def _make_reader(self, events: Iterator[Event]) -> threading.Thread:
        return threading.Thread(target=self._read, args=(events,), name="events", daemon=True)

    def _read(self, events: Iterator[Event]) -> None:
        try:
            for event in events:
                self._watched.take(event)
        except NeuroFedError as error:
            self._watched.end(error)
        else:
            self._watched.end()

    def _poll_workers(self) -> None:
        while not self._closed.is_set():
            try:
                self._watched.set_entries(self._workers())
            except AccessError:
                return
            except NeuroFedError:
                pass  # the other thread reports a lost connection
            self._closed.wait(_POLL_INTERVAL_S)
