"""The start of a simulation with many clients, beside that of version 0.10. It needs git's history."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from functools import partial
from pathlib import Path

from support.releases import ROOT, unpack_release
from support.results import Row

from benchmarks.binary_step import many_clients
from benchmarks.whole_commands import compare

_PROGRAM = "import runpy, sys; print(runpy.run_path(sys.argv[1])['time_start_s'](int(sys.argv[2])))"


def measure_start(few: int, turns: int) -> Row:
    """With so many clients, and with ten times as many. For the latter, both versions take turns."""
    with tempfile.TemporaryDirectory() as folder:
        release = unpack_release("0.10.0", Path(folder))
        many = compare(partial(_time_s, ROOT, 10 * few), partial(_time_s, release, 10 * few), turns)
    few_s = _time_s(ROOT, few)
    times = {"few_s": few_s, "many_s": many["ours_s"], "release_s": many["other_s"]}
    return {"clients": few, **times, "start_growth": many["ours_s"] / few_s, "over_release": many["ratio"]}


def _time_s(code: Path, clients: int) -> float:
    """In a new process, which imports NeuroFed from the folder `code`."""
    command = [sys.executable, "-c", _PROGRAM, many_clients.__file__, str(clients)]
    output = subprocess.check_output(command, cwd=code, env={**os.environ, "OMP_NUM_THREADS": "1"})
    return float(output.splitlines()[-1])
