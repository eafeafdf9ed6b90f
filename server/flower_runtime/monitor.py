"""Lets `neurofed monitor` and `neurofed stop` connect to a run on one of Flower's own engines."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import NoReturn

import grpc

from neurofed.errors import RunNotFoundError, RunStateError
from neurofed.events.summary import energy_j
from neurofed.link import channels
from neurofed.security.options import Security
from neurofed.v1.control_pb2 import RunEntry, RunSpec, ScoreSitesRequest
from server.access import AggregatorPorts
from server.fleet.service import FleetService
from server.runs.index import make_entry
from server.runs.run import Run
from server.runs.services import add_services

_LOG = logging.getLogger(__name__)
_GRACE_S = 2.0


class _SingleRunSource:
    """Replaces `RunManager` for the services, where a process has only one run."""

    def __init__(self, run: Run) -> None:
        self._run = run

    def get(self, run_id: str = "") -> Run:
        if run_id not in ("", self._run.run_id):
            raise RunNotFoundError(f"no run named {run_id!r}; there is only {self._run.run_id}")
        return self._run

    def entries(self) -> list[RunEntry]:
        snapshot = self._run.snapshot
        return [make_entry(snapshot, energy_j(snapshot.rounds))]

    def stop(self, run_id: str) -> None:
        self.get(run_id).stop()

    def submit(self, spec: RunSpec, run_id: str = "") -> NoReturn:
        raise RunStateError("this process does only one run; submit others to a `neurofed server`")

    def list_announcements(self, run_spec: RunSpec) -> NoReturn:
        self.submit(run_spec)

    def store_model(self, file_name: str, content: bytes) -> NoReturn:
        self.submit(RunSpec())

    def pause(self, run_id: str) -> NoReturn:
        raise RunStateError("a run on Flower's engines cannot pause or resume; stop it instead")

    def resume(self, run_id: str, min_workers: int = 0) -> NoReturn:
        self.pause(run_id)

    def use_model(self, run_id: str, model_round: int) -> NoReturn:
        raise RunStateError("the run is training on Flower's engines; stop it first")

    def list_models_in_use(self) -> NoReturn:
        raise RunStateError("a run on Flower's engines has no workers that predict; ask a `neurofed server`")

    def choose_model(self, run_id: str, pinned_round: int | None = None) -> NoReturn:
        self.list_models_in_use()

    def score_sites(self, request: ScoreSitesRequest) -> NoReturn:
        raise RunStateError("a run on Flower's engines cannot score stored models; ask a `neurofed server`")

    def find_folder(self, run_id: str) -> Path:
        return self.get(run_id).folder

    def unpin_model(self, name: str) -> NoReturn:
        self.list_models_in_use()


@contextlib.contextmanager
def serve_monitor(run: Run, listen: str) -> Iterator[str]:
    """Context manager: serves `neurofed monitor` and `neurofed stop` for a run.

    At the end, it waits up to 2 s until the connected monitors have the last events.

    Args:
        run: the run.
        listen: `HOST:PORT` of this machine. Port 0 selects a free port. The connection has no TLS.

    Yields:
        The address.

    Raises:
        AddressInUseError: if the port is in use.
        ConfigError: if the address can be reached from other machines.
    """
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever, name="monitored", daemon=True)
    thread.start()
    try:
        server, address = asyncio.run_coroutine_threadsafe(_serve(run, listen), loop).result()
        _LOG.info("run %s: `neurofed monitor` can connect to %s", run.run_id, address)
        try:
            yield address
        finally:
            asyncio.run_coroutine_threadsafe(server.stop(_GRACE_S), loop).result()
    finally:
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


async def _serve(run: Run, listen: str) -> tuple[grpc.aio.Server, str]:
    ports = AggregatorPorts(listen, Security())
    server = grpc.aio.server(interceptors=ports.interceptors, options=channels.OPTIONS)
    await add_services(server, _SingleRunSource(run), FleetService())
    address = ports.open(server)
    await server.start()
    return server, address
