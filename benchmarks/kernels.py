"""The engines' native kernels compared with plain torch, by density of the events.

Both do the same work on the same maps, on one thread, and take turns in each round. A row has the CPU time of torch's
dense operation. For the kernels it has their time relative to torch's in the same round, as the median over the rounds.
Spikes are packed, as in the engines. The time to arrange the weights is included.
"""

from __future__ import annotations

import ctypes
import sys
import tempfile
from pathlib import Path

from benchmarks.common import arguments, finish
from benchmarks.event_kernels.case import SEED
from benchmarks.event_kernels.contest import Contest
from benchmarks.event_kernels.costs import measure_build
from benchmarks.event_kernels.timing import threads
from neuro_engine.kernels import build, native


def main() -> None:
    """Run the benchmark."""
    options = arguments(__doc__)
    level = build.level()
    if level is None or native.library() is None:
        sys.exit(f"there are no native kernels to measure: {build.find()[1]}")
    with tempfile.TemporaryDirectory() as name:
        folder, levels = Path(name), list(build.LEVELS)
        below = levels[levels.index(level) + 1 :] if level in levels else []
        lower = (below[0], ctypes.CDLL(str(build.compile_library(folder / "lower", below[0])))) if below else None
        contest = Contest(level, lower)
        with threads(1):
            rows = list(contest.rows(quick=options.quick))
            musts = contest.musts(quick=options.quick)
        rows.append(measure_build(level, folder))
    finish("kernels", options, [SEED], rows, musts)


if __name__ == "__main__":
    main()
