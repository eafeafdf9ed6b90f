"""The class of the actors. It must also work on a node with another version of NeuroFed, or with none."""

from __future__ import annotations

from typing import Any

from neurofed.version import __version__


def define_actor() -> type:
    """Ray pickles a local class with its code, so the node need not import this module. Use no global name in it."""
    expected = __version__

    class SimulatorProcess:
        """Checks the node's version, and then passes each call to a `NodeProcess`. `setup` is a pickled `NodeSetup`."""

        def __init__(self, setup: bytes) -> None:
            self._setup = setup
            self._process: Any = None

        def start(self) -> None:
            """Unlike an error in `__init__`, one in this method reaches the driver as it is."""
            if self._process:
                return
            try:
                from neurofed.version import __version__ as found
            except ImportError:
                raise RuntimeError(f"NeuroFed is not installed: install {expected} in the Python of Ray") from None
            if found != expected:
                raise RuntimeError(f"NeuroFed has the version {found}, but the run needs {expected}: install that one")
            import pickle

            from neurofed.simulation.on_ray.node import NodeProcess

            self._process = NodeProcess(pickle.loads(self._setup))  # noqa: S301 (it is the driver's)

        def run_task(self, task: object, model: object, missing: object, piece: object) -> object:
            """See `NodeProcess.run_task`."""
            self.start()  # Ray may have restarted a free actor
            return self._process.run_task(task, model, missing, piece)

    return SimulatorProcess
