"""A clock that jumps, for child processes only. The machine's clock does not change."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path

_START_UP = """\
import pathlib, sys, time
_offset, _read_ns = pathlib.Path(__file__).with_name("offset"), time.time_ns
_is_grpc = lambda: sys._getframe(2).f_globals.get("__name__", "").startswith("grpc")
time.time_ns = lambda: _read_ns() + int(_offset.read_bytes()) * 10**9
time.time = lambda: (_read_ns() if _is_grpc() else time.time_ns()) / 1e9
"""


class JumpingClock:
    """Shifts `time.time` in the processes that get its environment. `datetime` and the times of files stay true.

    So does the clock of gRPC's Python code, whose deadlines its C code compares with the true time.
    """

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        folder.mkdir(parents=True)
        (folder / "sitecustomize.py").write_text(_START_UP)
        self.shift(0)

    def shift(self, offset_s: int) -> None:
        """From now on, show the true time plus an offset."""
        (self._folder / "next").write_text(str(offset_s))
        (self._folder / "next").replace(self._folder / "offset")

    def add_to(self, environment: Mapping[str, str]) -> dict[str, str]:
        """An environment whose Python processes have this clock."""
        paths = filter(None, [str(self._folder), environment.get("PYTHONPATH")])
        return {**environment, "PYTHONPATH": os.pathsep.join(paths)}
