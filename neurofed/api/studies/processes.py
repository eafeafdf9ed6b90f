"""Trains several runs of a study at once, each in a process that then takes the next run.

These processes are new interpreters. A fork could hang in the user's threads, and multiprocessing would run the user's
script again. They end as soon as the study's process ends, even if that is killed.
"""

from __future__ import annotations

import os
import queue
import signal
import subprocess
import sys
import threading
import traceback
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from multiprocessing import Pipe
from multiprocessing.connection import Connection, wait
from pathlib import Path
from typing import Any, NamedTuple, TypeAlias

from neurofed.api.interrupts import stop_on_interrupt
from neurofed.errors import NeuroFedError, RunFailedError, StoppedError
from neurofed.storage.files import make_private_folder
from neurofed.system.processors import count_cores
from neurofed.system.siblings import SIBLING_PACKAGES, import_siblings


class Order(NamedTuple):
    """A run to train.

    Attributes:
        position: its index among the study's combinations.
        run_id: its name.
        resumes: whether it continues from a checkpoint.
        processes: those for its clients; 0 means the default.
        devices: where it trains.
    """

    position: int
    run_id: str
    resumes: bool = False
    processes: int = 0
    devices: tuple[str, ...] = ("cpu",)


class Outcome(NamedTuple):
    """How a run has ended. The exit code is 0 if it is complete."""

    exit_code: int = 0
    reason: str = ""


Train: TypeAlias = Callable[[Order], Outcome]
_STOP = "stop"
_STOPPED = Outcome(StoppedError.exit_code, "the run was stopped")


def attempt(train: Train, order: Order) -> Outcome:
    """Train a run. Its failure must not end the study."""
    try:
        return train(order)
    except KeyboardInterrupt:
        return _STOPPED
    except NeuroFedError as error:
        return Outcome(error.exit_code, str(error))


class _Process:
    """A process that trains on one device. It inherits the descriptor `lock`."""

    def __init__(self, train: Train, device: str, threads: int, lock: int) -> None:
        self.device = device
        self.connection, other_end = Pipe()
        with other_end:
            self._process = subprocess.Popen(
                [sys.executable, "-P", "-c", f"import {__name__} as x; x.serve({other_end.fileno()})"],
                stdin=subprocess.DEVNULL,
                env={"OMP_NUM_THREADS": str(threads), "OPENBLAS_NUM_THREADS": "1", **os.environ},
                pass_fds=(other_end.fileno(), lock),
                start_new_session=True,  # Ctrl-C reaches it only as the message `_STOP`
            )
        self.send(sys.path)
        self.send(train)

    def send(self, message: object) -> None:
        with suppress(OSError):  # `receive` reports that it has ended
            self.connection.send(message)

    def receive(self) -> Outcome | None:
        """None if the process has ended."""
        try:
            outcome: Outcome = self.connection.recv()
        except (EOFError, OSError):
            return None
        return outcome

    def close(self) -> None:
        self.connection.close()
        self._process.kill()
        self._process.wait()


def train_in_processes(
    train: Train, orders: Sequence[Order], devices: Sequence[str], logs: Path, lock: int
) -> Iterator[tuple[Order, Outcome | None]]:
    """Yield each run without an outcome when it begins, and again when it has ended. Ctrl-C stops all runs.

    Args:
        train: is pickled for each process.
        orders: the runs.
        devices: one for each process.
        logs: the folder for the output of each run.
        lock: the descriptor of the study's lock.
    """
    make_private_folder(logs)
    threads = max(1, count_cores() // len(devices))
    waiting, busy, free = deque(orders), dict[_Process, Order](), list[_Process]()

    def stop() -> None:
        waiting.clear()
        for process in busy:
            process.send(_STOP)

    try:
        free += (_Process(train, device, threads, lock) for device in devices)
        with stop_on_interrupt(stop):
            while waiting or busy:
                while waiting and free:
                    process = free.pop()
                    order = busy[process] = waiting.popleft()._replace(devices=(process.device,))
                    process.send((order, logs / f"{order.run_id}.log"))
                    yield order, None
                ready = wait([process.connection for process in busy]) if busy else []
                for process in [process for process in busy if process.connection in ready]:
                    order, outcome = busy.pop(process), process.receive()
                    if outcome is None:
                        process.close()
                        free += [_Process(train, process.device, threads, lock)] if waiting else []
                        reason = "its process was ended, possibly because memory was full: try fewer processes"
                        outcome = Outcome(RunFailedError.exit_code, reason)
                    else:
                        free.append(process)
                    yield order, outcome
    finally:
        for process in (*busy, *free):
            process.close()


def serve(descriptor: int) -> None:
    """The main function of a process."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    import_siblings(*SIBLING_PACKAGES)  # before the user's folder is on the path
    connection = Connection(descriptor)
    os.set_inheritable(descriptor, False)
    sys.path[:] = connection.recv()
    train: Train = connection.recv()
    orders: queue.SimpleQueue[Any] = queue.SimpleQueue()
    stopped = threading.Event()
    threading.Thread(target=_listen, args=(connection, orders, stopped), daemon=True).start()
    while True:
        order, log = orders.get()
        _redirect_output(log)
        try:
            signal.signal(signal.SIGINT, signal.default_int_handler)
            outcome = _STOPPED if stopped.is_set() else attempt(train, order)
        except KeyboardInterrupt:
            outcome = _STOPPED
        except Exception as error:  # the user's code may raise anything
            traceback.print_exc()
            outcome = Outcome(RunFailedError.exit_code, f"{type(error).__name__}: {error} (see {log})")
        finally:
            signal.signal(signal.SIGINT, signal.SIG_IGN)
        sys.stdout.flush()
        connection.send(outcome)


def _listen(connection: Connection, orders: queue.SimpleQueue[Any], stopped: threading.Event) -> None:
    with suppress(EOFError, OSError):
        while True:
            if (message := connection.recv()) == _STOP:
                stopped.set()
                os.kill(os.getpid(), signal.SIGINT)
            else:
                orders.put(message)
    os._exit(0)  # a run that is in progress has its checkpoints


def _redirect_output(log: Path) -> None:
    with log.open("ab") as file:
        for stream in (sys.stdout, sys.stderr):
            os.dup2(file.fileno(), stream.fileno())
