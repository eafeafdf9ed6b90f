"""The table on the links that the presets need."""

from __future__ import annotations

from benchmarks.report.manual_tables.grid import Benchmarks, ResultCell, ResultTable
from neurofed import units

_WORKERS = 5
_LINKS_MBIT_S = {
    "mobile: 1 up, 5 down, each": (1, 5),
    "one DSL line: 2 up, 16 down, for all five": (2 / _WORKERS, 16 / _WORKERS),
    "Wi-Fi: 50 each": (50, 50),
}
"""What one worker gets, up and down."""


def tabulate_links(benchmarks: Benchmarks) -> ResultTable:
    """The bytes of each preset's default run, and the time that some links need for them."""
    lines = {}
    for row in benchmarks["links"].rows:
        if "worker_up_mb" in row:
            up_mb, down_mb = row["worker_up_mb"], row["worker_down_mb"]
            times_s = [8 * (up_mb / up + down_mb / down) for up, down in _LINKS_MBIT_S.values()]
            texts = [f"{up_mb:.3g} and {down_mb:.3g}", *(units.duration(float(f"{s:.2g}")) for s in times_s)]
            lines[row["variant"]] = list(map(ResultCell, texts))
    return ResultTable(["a whole run; links in Mbit/s", "MB up and down, for each worker", *_LINKS_MBIT_S], lines)
