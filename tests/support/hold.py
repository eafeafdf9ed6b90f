"""Holds a forked aggregator just after an event of a run, so that a test can act at that point of the run.

Only waiting for the event is a race: a tiny run ends within milliseconds, and a busy machine delays the test.
The thread that wrote the event waits while the file `hold` in the working directory names that event.
"""

import contextlib
import time
from pathlib import Path

from neurofed.events.log import EventLog
from neurofed.storage.files import write_atomically

_FILE = Path("hold")


def hold_at(folder, run_id, kind, count):
    """Hold the processes of a folder after the `count`-th event of a kind. This ends an earlier hold."""
    write_atomically(folder / _FILE, f"{run_id} {kind} {count}".encode())


def release(folder):
    """Let them go on."""
    (folder / _FILE).unlink()


def install():
    """Make the event logs of this process and of its forks obey the file."""
    emit = EventLog.emit

    def emit_and_wait(log, payload, **options):
        order = _read_order()  # first: a test that has seen the event may give its next order at once
        event = emit(log, payload, **options)
        if order and _is_named(order, log, event):
            while _read_order() == order:
                time.sleep(0.01)
        return event

    EventLog.emit = emit_and_wait


def _read_order():
    with contextlib.suppress(FileNotFoundError):
        return _FILE.read_text()
    return ""


def _is_named(order, log, event):
    run_id, kind, count = order.split()
    if log._path.parent.name != run_id or not event.HasField(kind):
        return False
    return sum(one.HasField(kind) and one.seq <= event.seq for one in log.read()) == int(count)
