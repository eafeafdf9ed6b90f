"""Notices that the worker's previous process has died in a task. A process that the kernel kills can log nothing."""

from __future__ import annotations

import contextlib
import fcntl
import json
import logging
from pathlib import Path
from typing import Final

from neuro_engine.nesting import parse_json
from neurofed.errors import UnfitError
from neurofed.system.deployment import read_deployment
from neurofed.system.memory import SMALLER_SETTINGS, read_limit_bytes
from worker.link.jobs import Execute, RunningTask, TaskReply

_LOG = logging.getLogger(__name__)
_FILE: Final = ".running-task.json"
MAX_CRASHES: Final = 3
"""A task that has killed the worker this often in a row fails without another attempt."""
_MORE_MEMORY: Final = {
    "compose": "raise NEUROFED_WORKER_MEMORY",
    "kubernetes": "raise the pod's memory limit",
    "board": "run install.sh with a larger --memory",
}


class CrashRecord:
    """Keeps a file in the state folder while a task runs. If the file is there at the start, that task has crashed.

    The task holds a lock on the file, so that a second process with the same folder takes it for no crash.

    Attributes:
        report: what has happened to the previous process, and what to do; empty if it has ended in order.
    """

    def __init__(self, state_dir: Path) -> None:
        self._path = state_dir / _FILE
        self._limit_bytes = read_limit_bytes()
        self._task_id = ""
        self._crashes = 0
        self._is_running = False
        self.report = ""
        with contextlib.suppress(OSError, ValueError, KeyError, TypeError):
            self._read()

    def _read(self) -> None:
        with self._path.open("r+") as file:
            fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            stored = parse_json(file.read())
            self._path.unlink()
        self._task_id = str(stored["task"])
        crashes = int(stored["crashes"]) + 1
        limit_bytes = int(stored["limit_bytes"])
        self._crashes = crashes if limit_bytes == self._limit_bytes else 0  # another limit deserves new attempts
        times = f" {crashes} times" if crashes > 1 else ""
        limit = f"its memory limit was {limit_bytes >> 20} MiB" if limit_bytes else "its memory limit is unknown"
        remedy = _MORE_MEMORY.get(read_deployment(), "give the worker more memory")
        self.report = (
            f"its process has died{times} in the task {self._task_id}, and {limit}. Unless it was killed or lost "
            f"power, it ran out of memory: use {SMALLER_SETTINGS}, or {remedy}"
        )
        _LOG.warning("the worker has restarted: %s", self.report)

    def watch(self, execute: Execute) -> Execute:
        """Wrap `execute`. It raises `UnfitError` once for a task that has crashed `MAX_CRASHES` times."""

        def execute_and_record(running: RunningTask) -> TaskReply:
            task_id = running.task.task_id
            crashes = self._crashes if task_id == self._task_id else 0
            if crashes >= MAX_CRASHES:
                self._crashes = 0  # a resumed run tries again
                raise UnfitError(self.report)
            with contextlib.ExitStack() as closing:
                with contextlib.suppress(OSError):  # a full disk must not fail the task
                    self._path.parent.mkdir(parents=True, exist_ok=True)
                    file = closing.enter_context(self._path.open("wb", buffering=0))
                    closing.callback(self.clear)
                    self._is_running = True
                    fcntl.lockf(file, fcntl.LOCK_EX)
                    record = {"task": task_id, "crashes": crashes, "limit_bytes": self._limit_bytes}
                    file.write(json.dumps(record).encode())
                return execute(running)

        return execute_and_record

    def clear(self) -> None:
        """The task has ended, or the process ends in order without waiting for it."""
        if self._is_running:
            self._is_running = False
            with contextlib.suppress(OSError):
                self._path.unlink()
