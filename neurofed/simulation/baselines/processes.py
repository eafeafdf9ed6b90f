"""Trains baselines in several processes. Each gets a baseline at a time through a pipe, and sends its progress as JSON.

They are new interpreters: `multiprocessing` would import the user's script again, which starts the run once more.
"""

from __future__ import annotations

import json
import multiprocessing
import subprocess
import sys
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from multiprocessing.connection import Connection, wait
from pathlib import Path
from typing import cast

from neuro_engine.nesting import parse_json
from neurofed import errors
from neurofed.local_fleet import LocalData, count_processes_per_device
from neurofed.simulation.baselines.plan import Baseline, Progress

_PROGRAM = f"from {__name__} import serve; serve()"


def train_in_processes(
    folder: Path,
    data: LocalData | None,
    baselines: Sequence[Baseline],
    report: Callable[[Progress], object],
    processes: int,
    devices: Sequence[str],
) -> None:
    """Train baselines in their order. All processes have ended on return, also after an error.

    Raises:
        NeuroFedError: that of a process.
    """
    waiting, count = list(reversed(baselines)), min(processes, len(baselines))
    with ExitStack() as stack:
        busy = []
        for index in range(count):
            device = devices[index % len(devices)]
            sharers = count_processes_per_device(devices, count)[device]
            connection = _start_process(stack)
            _send(connection, [str(folder), data and [data.name, str(data.folder)], device, sharers])
            _send(connection, waiting.pop())
            busy.append(connection)
        while busy:
            for connection in cast(list[Connection], wait(busy)):
                if progress := _receive_progress(connection):
                    report(progress)
                elif waiting:
                    _send(connection, waiting.pop())
                else:
                    busy.remove(connection)
                    connection.close()  # the process ends, and frees its memory


def _start_process(stack: ExitStack) -> Connection:
    ours, theirs = multiprocessing.Pipe()
    with theirs:
        # -P: the user's folder may contain a worker.py. In its own session, it does not get the user's Ctrl-C.
        command = [sys.executable, "-P", "-c", _PROGRAM, str(theirs.fileno())]
        process = stack.enter_context(subprocess.Popen(command, pass_fds=[theirs.fileno()], start_new_session=True))
    stack.callback(process.kill)  # its files are written atomically
    return stack.enter_context(ours)


def _send(connection: Connection, message: object) -> None:
    with suppress(BrokenPipeError, ConnectionResetError):  # the next read finds out why
        connection.send_bytes(json.dumps(message).encode())


def _receive_progress(connection: Connection) -> Progress | None:
    """None if the process has finished its baseline."""
    try:
        message = parse_json(connection.recv_bytes())
    except (EOFError, OSError):
        raise errors.RunFailedError(
            "a process that trained a baseline has ended, possibly because memory was full: continue with --resume"
        ) from None
    if isinstance(message, dict):
        raise (errors.by_exit_code(message["exit_code"]) or errors.RunFailedError)(message["error"])
    return message and Progress(*message)


def serve() -> None:
    """The main function of a process. It ends when the pipe is closed."""
    import torch

    from neurofed.simulation.baselines.training import BaselineTrainer
    from neurofed.system import log
    from workloads.training import device
    from workloads.training.optimizers import spare_compiler

    log.configure("ERROR")  # the run's workers have already logged the files that cannot be read
    torch.set_num_threads(1)
    spare_compiler()
    connection = Connection(int(sys.argv[1]))
    try:
        folder, data, device_name, sharers = parse_json(connection.recv_bytes())
        device.use(device_name, sharers)
        trainer = BaselineTrainer(Path(folder), data and LocalData(data[0], Path(data[1])))
        while True:
            baseline = Baseline(*parse_json(connection.recv_bytes()))
            trainer.train(baseline, lambda progress: connection.send_bytes(json.dumps(progress).encode()))
            _send(connection, None)
    except (EOFError, ConnectionError):
        return
    except errors.NeuroFedError as error:
        _send(connection, {"error": str(error), "exit_code": error.exit_code})
