"""Runs the commands and the Python code of one page, in the current folder."""

from __future__ import annotations

import contextlib
import io
import json
import os
import re
import shlex
import subprocess
import time
import traceback
from pathlib import Path
from typing import Any

from support.processes import Fork, fork

_STAYING = {
    "neurofed server": "aggregator listening",
    "neurofed worker join": "joined the aggregator",
    "neurofed relay": "joined the aggregator",
    "flower-superlink": "Starting",
    "flower-supernode": "SuperNode ID",
}
"""Commands that stay up, and what they say when they are ready."""
_PATIENCE_S = 600
_PRINTED = io.StringIO()
"""One buffer serves all blocks, because a library's logger keeps the stream that it saw on import."""


class StepError(Exception):
    """A command or a piece of code has failed."""


class Reader:
    """Each step gets a log in `logs`. A step that fails raises `StepError`."""

    def __init__(self, logs: Path) -> None:
        self._logs = logs
        self._staying: list[Fork | subprocess.Popen[bytes]] = []
        self._names: dict[str, Any] = {"__name__": "page"}

    def run_python(self, code: str) -> None:
        """All code of a page shares its names, as in a notebook."""
        log = self._begin_log(code)
        _PRINTED.seek(0)
        _PRINTED.truncate()
        with contextlib.redirect_stdout(_PRINTED), contextlib.redirect_stderr(_PRINTED):
            try:
                exec(code, self._names)
            except Exception as error:
                traceback.print_exc()
                raise StepError(f"{error!r}; see {log}") from None
            finally:
                log.write_text(log.read_text() + _PRINTED.getvalue())

    def run_command(self, command: str) -> None:
        """Return when the command has ended, or is ready if it stays up. A new aggregator replaces all that stayed."""
        program, _, arguments = command.partition(" ")
        if program == "export":
            os.environ.update(word.split("=", 1) for word in shlex.split(arguments))
            return
        if program == "umask":
            os.umask(int(arguments, 8))
            return
        if command.startswith("neurofed server"):
            self.close()
        log = self._begin_log(command)
        process = self._start(command, log)
        self._staying.append(process)
        ready = next((words for start, words in _STAYING.items() if command.startswith(start)), None)
        deadline_s = time.monotonic() + _PATIENCE_S
        while process.poll() is None and not (ready and ready in log.read_text()):
            if time.monotonic() > deadline_s:
                raise StepError(f"`{command}` hangs; see {log}")
            time.sleep(0.1)
        if process.returncode != (None if ready else 0):
            raise StepError(f"`{command}` ended with {process.returncode}; see {log}")

    def check_runs(self) -> None:
        """A submitted run can fail after `submit` has succeeded."""
        for path in Path().glob("runs/*/report.json"):
            report = json.loads(path.read_text())
            if report["state"] == "failed":
                raise StepError(f"{path.parent} has failed: {report['reason']}")

    def close(self) -> None:
        """End the commands that stayed up, the newest first."""
        while self._staying:
            process = self._staying.pop()
            process.terminate()
            process.wait(_PATIENCE_S)

    def _begin_log(self, step: str) -> Path:
        log = self._logs / f"{len(list(self._logs.glob('*.log'))):02}.log"
        log.write_text(f"$ {step}\n")
        return log

    def _start(self, command: str, log: Path) -> Fork | subprocess.Popen[bytes]:
        if command.startswith("neurofed ") and not re.search(r"[*$|<>;]", command):  # a fork needs no imports
            return fork(*shlex.split(command)[1:], folder=Path.cwd(), output=log)
        with log.open("a") as file:
            streams = {"stdin": subprocess.DEVNULL, "stdout": file, "stderr": file}
            return subprocess.Popen(["bash", "-euo", "pipefail", "-c", command], **streams)
