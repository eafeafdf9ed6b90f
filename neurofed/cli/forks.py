"""Runs neurofed commands as forks of one process, so that they share one import of torch.

The import takes two seconds of CPU time and 200 MiB. The calling process writes lines of JSON to this one's standard
input, and reads a line of JSON for each:

    [LOG, [ARGUMENT, ...]]    start a command, whose output is added to the file LOG; the answer is its process id
    PID                       the answer is the exit code of this command, or null while it runs
"""

from __future__ import annotations

import gc
import importlib
import json
import os
import signal
import sys
from pathlib import Path

from neuro_engine.nesting import parse_json
from neurofed import cli
from neurofed.system.siblings import SIBLING_PACKAGES, import_siblings

_AGGREGATOR_MODULES, _WORKER_MODULES = ("flwr.app", "torch"), ("worker.app",)
"""Modules to import before the first fork, which is the aggregator, and before the others."""
_CAN_FORK = sys.platform != "darwin"
"""The system libraries of macOS may crash in a fork. There each command is a new process."""


def main() -> None:
    """Run commands until the calling process closes this one's standard input, or ends."""
    cli.set_environment()
    gc.disable()  # collecting garbage would write to memory that the forks share
    import_siblings(*SIBLING_PACKAGES)
    _preload_modules(_AGGREGATOR_MODULES)
    running: set[int] = set()
    for line in iter(sys.stdin.readline, ""):
        request = parse_json(line)
        answer = _poll_exit_code(request, running) if isinstance(request, int) else _fork_command(request, running)
        sys.stdout.write(json.dumps(answer) + "\n")
        sys.stdout.flush()
        _preload_modules(_WORKER_MODULES)
    for pid in running:
        os.kill(pid, signal.SIGTERM)  # safe for ended processes, too: their ids stay reserved until waitpid
    for pid in running:
        os.waitpid(pid, 0)


def _preload_modules(modules: tuple[str, ...]) -> None:
    if _CAN_FORK:
        for module in modules:
            importlib.import_module(module)
    gc.freeze()


def _poll_exit_code(pid: int, running: set[int]) -> int | None:
    ended, status = os.waitpid(pid, os.WNOHANG)
    if not ended:
        return None
    running.discard(pid)
    return os.waitstatus_to_exitcode(status)


def _fork_command(request: tuple[str, list[str]], running: set[int]) -> int:
    log, arguments = request
    if pid := os.fork() if _CAN_FORK else _spawn_command(log, arguments):
        running.add(pid)
        return pid
    with Path(os.devnull).open() as nothing, Path(log).open("ab") as output:
        for stream, file in enumerate((nothing, output, output)):
            os.dup2(file.fileno(), stream)
    gc.enable()
    sys.argv = ["neurofed", *arguments, "--parent-pid", str(os.getppid())]
    cli.main()
    sys.exit()


def _spawn_command(log: str, arguments: list[str]) -> int:
    command = [sys.executable, "-P", "-m", "neurofed", *arguments, "--parent-pid", str(os.getpid())]
    with Path(os.devnull).open() as nothing, Path(log).open("ab") as output:
        streams = [(os.POSIX_SPAWN_DUP2, file.fileno(), n) for n, file in enumerate((nothing, output, output))]
        return os.posix_spawn(sys.executable, command, os.environ, file_actions=streams)


if __name__ == "__main__":
    main()
