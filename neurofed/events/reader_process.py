"""Reads the event log of the argument, and writes its `StoredSnapshot` to the standard output.

`EventLog` starts this process for a long log. In one of the aggregator's threads, the work would slow down all others.
"""

from __future__ import annotations

import sys
from pathlib import Path

from neurofed.events.log import replay_log
from neurofed.events.stored_snapshot import SnapshotStore
from neurofed.v1.monitor_pb2 import StoredSnapshot

if __name__ == "__main__":
    log = Path(sys.argv[1])
    snapshot, log_bytes = replay_log(log, SnapshotStore(log).load())
    sys.stdout.buffer.write(StoredSnapshot(snapshot=snapshot, log_bytes=log_bytes).SerializeToString())
