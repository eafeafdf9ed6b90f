"""A session of the full-screen monitor."""

from __future__ import annotations

from neurofed.cli.live.reconnect import ReconnectingEvents
from neurofed.cli.tui.app import MonitorApp
from neurofed.cli.tui.run_state import MonitoredRun
from neurofed.cli.tui.threads import MonitorThreads
from neurofed.client import AggregatorClient
from neurofed.events.summary import is_over
from neurofed.v1.monitor_pb2 import Snapshot

_THREAD_JOIN_TIMEOUT_S = 2.0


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
    watched = MonitoredRun()
    feed = ReconnectingEvents(
        client.watch,
        run_id,
        on_lost=watched.say_lost,
        on_rewritten=watched.restart,
        give_up_after_s=give_up_after_s,
    )
    events = iter(feed)
    for event in events:  # read the first event before the screen opens, so that errors are printed normally
        watched.take(event)
        break
    watcher = MonitorThreads(watched, feed, client.workers, events)
    watcher.start()
    try:
        MonitorApp(watched, client, watcher.read_on).run()
    finally:
        watcher.close()
        client.close()
        watcher.join(_THREAD_JOIN_TIMEOUT_S)
    return _get_final_snapshot(watched)


def _get_final_snapshot(watched: MonitoredRun) -> Snapshot:
    with watched.lock:
        if watched.error:
            raise watched.error
        return watched.snapshot if is_over(watched.snapshot.state) else Snapshot()
