"""Aggregators and workers for tests: forks of a process that has imported what they need, which takes seconds."""

from __future__ import annotations

import atexit
import functools
import gc
import importlib
import json
import os
import runpy
import signal
import subprocess
import sys
import tempfile
import threading
import time
import tomllib
import traceback
import types
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from neurofed import cli, local_fleet

_SHARED = (
    *("neurofed.cli.aggregator", "neurofed.cli.serve", "neurofed.relay", "server.app", "server.runs.queue"),
    *("server.runs.run", "server.training_app", "worker.app", "workloads.video_classification.task"),
    "torch.utils.flop_counter",
)
_FIRST_FOLDER, _FIRST_ENVIRONMENT = Path.cwd(), dict(os.environ)
"""The parent outlives the test that starts it, and a test ends all processes that are left in its folder."""


class Fork:
    """A process started by `fork`; as a `subprocess.Popen`."""

    def __init__(self, pid: int, arguments: tuple[str, ...]) -> None:
        self.pid, self.args = pid, arguments
        self.returncode: int | None = None

    def poll(self) -> int | None:
        """Its exit code, or None while it runs. Nobody waits for it, so that the kernel keeps the code."""
        if self.returncode is None:
            state = Path(f"/proc/{self.pid}/stat").read_text().rpartition(")")[2].split()
            if state[0] == "Z" and int(state[17]) <= 1:  # else other threads still hold its files and ports
                self.returncode = os.waitstatus_to_exitcode(int(state[49]))
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        """Its exit code, once it has ended."""
        began_s = time.monotonic()
        while (code := self.poll()) is None:
            if timeout is not None and time.monotonic() - began_s > timeout:
                raise subprocess.TimeoutExpired(self.args, timeout)
            time.sleep(0.02)
        return code

    def send_signal(self, number: int) -> None:
        """Send a signal, if it has not ended."""
        if self.poll() is None:
            os.kill(self.pid, number)

    def terminate(self) -> None:
        """Ask it to end."""
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        """End it."""
        self.send_signal(signal.SIGKILL)


def run(*arguments: str, folder: Path, timeout: float = 150.0, **options: Any) -> subprocess.CompletedProcess[str]:
    """Fork a process and wait for its end; arguments as for `fork`."""
    with tempfile.TemporaryDirectory() as outputs:
        output, errors = Path(outputs, "out"), Path(outputs, "err")
        process = fork(*arguments, folder=folder, output=output, errors=errors, **options)
        try:
            code = process.wait(timeout)
        finally:
            process.kill()
        return subprocess.CompletedProcess(arguments, code, output.read_text(), errors.read_text())


def fork(
    *arguments: str,
    folder: Path,
    output: Path,
    errors: Path | None = None,
    module: str = "neurofed",
    environment: Mapping[str, str] = os.environ,
) -> Fork:
    """Run `python -m MODULE ARGUMENTS` in a folder; it ends with this process.

    Args:
        arguments: of the module.
        folder: the working directory.
        output: a file for its standard output.
        errors: one for its standard error; None is the same.
        module: what to run.
        environment: its environment; its PYTHONPATH counts too.
    """
    parent = _parent()
    assert parent.stdin
    assert parent.stdout
    for file in (output, errors or output):
        file.touch()
    files = [os.devnull, str(output), str(errors or output)]
    order = {
        "arguments": [module, *arguments],
        "folder": str(folder),
        "files": files,
        "environment": dict(environment),
    }
    parent.stdin.write(json.dumps(order) + "\n")
    parent.stdin.flush()
    return Fork(int(parent.stdout.readline()), arguments)


def as_installed(project: Path, site: Path) -> dict[str, str]:
    """Variables under which the project is found as if it had been installed: by what its pyproject.toml says."""
    table = tomllib.loads((project / "pyproject.toml").read_text())["project"]
    metadata = site / f"{table['name'].replace('-', '_')}-{table['version']}.dist-info"
    metadata.mkdir(parents=True)
    (metadata / "METADATA").write_text(f"Metadata-Version: 2.1\nName: {table['name']}\nVersion: {table['version']}\n")
    points = "".join(
        f"[{group}]\n" + "".join(f"{name} = {where}\n" for name, where in entries.items())
        for group, entries in table["entry-points"].items()
    )
    (metadata / "entry_points.txt").write_text(points)
    path = os.pathsep.join([str(site), str(project), *filter(None, [os.environ.get("PYTHONPATH")])])
    return {**os.environ, "PYTHONPATH": path, "OMP_NUM_THREADS": "1"}


@functools.cache
def _parent() -> subprocess.Popen[str]:
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    parent = subprocess.Popen([sys.executable, __file__], cwd=_FIRST_FOLDER, env=_FIRST_ENVIRONMENT, **pipes)
    atexit.register(parent.communicate)  # it ends with its input, and its forks with it
    return parent


def _serve() -> None:
    sys.path[0] = str(Path(__file__).parents[1])  # the modules beside this one must not hide others, such as docker
    cli.set_environment()
    os.environ["OPENBLAS_NUM_THREADS"] = "1"  # a thread of numpy's would not be there in the forks
    gc.disable()
    for module in _SHARED:
        importlib.import_module(module)
    importlib.import_module("support.hold").install()
    gc.freeze()
    sys.path.append(sys.path[0])  # the tests' folder, whose place a fork gives to its own
    pids = []
    for line in sys.stdin:
        pid = os.fork()
        if not pid:
            return _become(**json.loads(line))
        pids.append(pid)
        sys.stdout.write(f"{pid}\n")
        sys.stdout.flush()
    for pid in pids:
        os.kill(pid, signal.SIGKILL)
    return None


def _become(arguments: list[str], folder: str, files: Sequence[str], environment: Mapping[str, str]) -> None:
    gc.enable()
    os.setsid()
    os.chdir(folder)
    for stream, name in enumerate(files):
        file = os.open(name, os.O_APPEND | (os.O_WRONLY if stream else os.O_RDONLY))
        os.dup2(file, stream)
        os.close(file)
    sys.path[:1] = [folder, *filter(None, environment.get("PYTHONPATH", "").split(os.pathsep))]
    # What `neurofed run` starts needs torch too
    local_fleet.subprocess = types.SimpleNamespace(**{**vars(subprocess), "Popen": _fork_child})
    _run(arguments, environment)


def _fork_child(command: Sequence[str], *, env: Mapping[str, str], **_: Any) -> Fork:
    """As `subprocess.Popen` of `python -P -m MODULE ARGUMENTS` in a session of its own, with pipes for its streams."""
    orders, answers = os.pipe(), os.pipe()
    if not (pid := os.fork()):
        os.setsid()
        os.dup2(orders[0], 0)
        os.dup2(answers[1], 1)
        os.closerange(3, os.sysconf("SC_OPEN_MAX"))
        _run(command[command.index("-m") + 1 :], env)
    child = Fork(pid, tuple(command))
    os.close(orders[0])
    os.close(answers[1])
    child.stdin, child.stdout = os.fdopen(orders[1], "wb", 0), os.fdopen(answers[0], "rb", 0)
    return child


def _run(arguments: Sequence[str], environment: Mapping[str, str]) -> None:
    os.environ.clear()
    os.environ.update(environment)
    sys.stdin, sys.argv = os.fdopen(0, closefd=False), list(arguments)
    code = 0
    try:
        runpy.run_module(arguments[0], run_name="__main__", alter_sys=True)
    except SystemExit as end:
        if isinstance(end.code, int | None):
            code = end.code or 0
        else:  # as Python ends after sys.exit("a message")
            sys.stderr.write(f"{end.code}\n")
            code = 1
    except BaseException:
        traceback.print_exc()
        code = 1
    # Python's own end would write to all memory that is still shared, which takes half a second.
    threading._shutdown()
    atexit._run_exitfuncs()
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(code)


if __name__ == "__main__":
    _serve()
