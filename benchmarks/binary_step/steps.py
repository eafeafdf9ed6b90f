"""Training steps of this checkout and of version 0.8. Each has its own process, and they take turns."""

from __future__ import annotations

import os
import statistics
import subprocess
import sys
from collections.abc import Sequence
from contextlib import ExitStack
from functools import cached_property
from pathlib import Path
from typing import Self

from support.results import Row

from benchmarks.support.snn.timing import quartiles

RELEASE = "78dfdcee"
"""The commit of version 0.8."""
_CONTESTANT = Path(__file__).with_name("contestant.py")


class Contestants:
    """Context manager: a process for each version.

    Args:
        sources: the folders of version 0.8 and of this checkout.
        level: the build of the kernels.
        work: a folder for data.
        quick: whether the networks are tiny.
    """

    def __init__(self, sources: Sequence[Path], level: str, work: Path, *, quick: bool) -> None:
        self._sources, self._arguments = sources, [str(work), level, "quick" if quick else "full"]
        self._stack = ExitStack()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    @cached_property
    def _processes(self) -> list[subprocess.Popen[str]]:
        started = (start_with_code(source, _CONTESTANT, self._arguments) for source in self._sources)
        return [self._stack.enter_context(process) for process in started]

    def compare(self, net: str, turns: int, steps: int) -> Row:
        """Time a network in so many turns, each of so many steps."""
        for process in self._processes:
            _ask(process, f"prepare {net}")
        times_s = [[_ask(process, f"steps {steps}") / steps for process in self._processes] for _ in range(turns)]
        low, speed, high = quartiles([earlier_s / now_s for earlier_s, now_s in times_s])
        earlier_ms, now_ms = (1e3 * statistics.median(column) for column in zip(*times_s, strict=True))
        return {"cpu_ms": now_ms, "earlier_cpu_ms": earlier_ms, "speed": speed, "speed_low": low, "speed_high": high}


def start_with_code(source: Path, program: Path, arguments: Sequence[str]) -> subprocess.Popen[str]:
    """Start a program of this checkout so that it imports the code in `source`. Its input and output are pipes."""
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(map(str, (source, source / "tests")))}
    command = [sys.executable, "-P", str(program), *arguments]
    return subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, cwd=source, env=environment
    )


def _ask(process: subprocess.Popen[str], request: str) -> float:
    assert process.stdin is not None
    assert process.stdout is not None
    print(request, file=process.stdin, flush=True)
    if not (answer := process.stdout.readline()):
        raise RuntimeError(f"a contestant ended at {request!r}: its error is above")
    return float(answer)
