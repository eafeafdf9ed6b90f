"""What a real worker's process takes of its machine."""

from __future__ import annotations

import json
import os
import time
from pathlib import Path

from neurofed.client import AggregatorClient
from neurofed.events.summary import is_over
from neurofed.local_fleet import LocalData, LocalFleet
from neurofed.storage.run_folder import REPORT_FILE
from neurofed.v1.control_pb2 import RunSpec


def worker_usage(folder: Path, run: RunSpec, data: LocalData | None = None) -> tuple[float, float]:
    """Peak memory in MiB and CPU seconds of the only worker of a run."""
    with (
        LocalFleet("127.0.0.1:0", folder / "runs", folder / "logs", ("core20_28nm",), data=data) as fleet,
        AggregatorClient(fleet.address) as client,
    ):
        name = client.submit(run)
        while not is_over(next(entry.state for entry in client.runs() if entry.run_id == name)):
            time.sleep(0.5)
        status, stat = (Path(f"/proc/{fleet.workers[0]}/{file}").read_text() for file in ("status", "stat"))
    report = json.loads((folder / "runs" / name / REPORT_FILE).read_text())
    if report["exit_code"]:
        raise RuntimeError(f"the run failed: {report['reason']}")
    ticks = sum(map(int, stat.rpartition(")")[2].split()[11:13]))
    return int(status.partition("VmHWM:")[2].split()[0]) / 1024, ticks / os.sysconf("SC_CLK_TCK")
