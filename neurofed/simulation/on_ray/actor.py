"""The class of the actors. It must also work on a node with another version of NeuroFed, or with none."""

from __future__ import annotations

import contextlib
import pickle
import socket
from collections.abc import Iterator
from typing import Any

from neurofed.version import __version__


def define_actor() -> type:
    """Ray pickles a local class with its code, so the node need not import this module.

    The only global names that this code may use are those of the standard library.
    """
    expected = __version__

    @contextlib.contextmanager
    def name_node() -> Iterator[None]:
        try:
            yield
        except Exception as error:
            raise RuntimeError(f"on the node {socket.gethostname()}, {str(error) or repr(error)}") from error

    def create_process(setup: bytes) -> object:
        try:
            from neurofed.version import __version__ as found
        except ImportError:
            raise RuntimeError(f"NeuroFed is not installed: install {expected} in the Python of Ray") from None
        if found != expected:
            raise RuntimeError(f"NeuroFed has the version {found}, but the run needs {expected}: install that one")
        from neurofed.simulation.on_ray.node import NodeProcess

        return NodeProcess(pickle.loads(setup))  # noqa: S301 (it is the driver's)

    class SimulatorProcess:
        """Checks the node's version, and then passes each call to a `NodeProcess`. `setup` is a pickled `NodeSetup`."""

        def __init__(self, setup: bytes) -> None:
            self._setup = setup
            self._process: Any = None

        def start(self) -> None:
            """Unlike an error in `__init__`, one in this method reaches the driver as it is."""
            if not self._process:
                with name_node():
                    self._process = create_process(self._setup)

        def run_task(self, task: object, model: object, missing: object, piece: object) -> object:
            """See `NodeProcess.run_task`."""
            self.start()  # Ray may have restarted a free actor
            with name_node():
                return self._process.run_task(task, model, missing, piece)

    return SimulatorProcess
