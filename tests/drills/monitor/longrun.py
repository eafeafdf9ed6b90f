"""Memory of a run with very many events, and of all that shows it. The memory must not grow with the events."""

from __future__ import annotations

import asyncio
import resource
from pathlib import Path

from neurofed.cli.tui.run_state import MonitoredRun
from neurofed.v1 import monitor_pb2
from server.runs.run import Run
from server.web.live_run import Feed

_STEPS = 1 << 30


def memory_growth(folder: Path, events: int) -> int:
    """Memory that the second half of the events took, in bytes.

    Args:
        folder: folder for the event log.
        events: number of events. The log, the page's feed with a viewer that never reads, and the terminal get them.
    """
    first, last = asyncio.run(_peaks(folder, events))
    return last - first


async def _peaks(folder: Path, events: int) -> tuple[int, int]:
    run, watched = Run(folder), MonitoredRun()
    run.log.emit(monitor_pb2.RoundStarted(round=1, workers=["a"]))
    run.log.subscribe(watched.take)
    feed = Feed(run, list)
    unread = feed.frames(None)
    await anext(unread)
    peaks = []
    for _ in range(2):
        await asyncio.to_thread(_emit, run, events // 2)
        while feed.snapshot.seq < run.log.seq:
            await asyncio.sleep(0.05)
        peaks.append(1024 * resource.getrusage(resource.RUSAGE_SELF).ru_maxrss)
    feed.close()
    run.log.close()
    return peaks[0], peaks[1]


def _emit(run: Run, events: int) -> None:
    for step in range(events):
        run.log.emit(monitor_pb2.TaskProgress(worker="a", round=1, step=step, steps=_STEPS))
