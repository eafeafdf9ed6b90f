"""The process of a relay: an aggregator for its own workers, and a worker of the upper aggregator."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import signal
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path

import grpc
from flwr.app import RecordDict

from neurofed import flower
from neurofed.errors import ConfigError, StoppedError
from neurofed.link import channels
from neurofed.link.addresses import split_address
from neurofed.security.file_names import RENEWED_FOLDER
from neurofed.security.options import Security
from neurofed.storage.files import write_atomically
from neurofed.storage.modes import PUBLIC
from neurofed.transport.buffers import Rope
from neurofed.transport.site_records import ORIGINS
from neurofed.v1 import fleet_pb2, records_pb2
from server.access import AggregatorPorts
from server.fleet.service import FleetService
from server.fleet.workers import is_hand_out
from server.relay_app import Relay
from worker import board
from worker.link.fleet_client import FleetClient, WorkerIdentity
from worker.link.jobs import RunningTask, TaskCancelled
from worker.state import default_folder
from workloads import registry

_SHUTDOWN_GRACE_S = 5.0


@dataclass(frozen=True, slots=True)
class RelayOptions:
    """Options of a relay.

    Attributes:
        address: `HOST:PORT` of the upper aggregator.
        name: the relay's name as a worker.
        listen: `HOST:PORT` for the relay's workers; port 0 picks a free port.
        workers: number of workers to wait for.
        min_workers: fewest updates that a round needs; 0 means more than half of the workers.
        address_file: file for the relay's address, written when it is ready.
        security: certificate files for the connection to the upper aggregator, with a worker's certificate.
        listen_security: certificate files for the relay's workers, with a server's certificate.
        parent_pid: end when this parent process ends; 0 to ignore it.
    """

    address: str
    name: str
    listen: str
    workers: int
    min_workers: int = 0
    address_file: Path | None = None
    security: Security = field(default_factory=Security)
    listen_security: Security = field(default_factory=Security)
    parent_pid: int = 0


def main(options: RelayOptions) -> None:
    """Serve until the upper aggregator drains the relay, or a signal stops it.

    Raises:
        NeuroFedError: if the relay cannot listen or join.
    """
    logging.getLogger("flwr").setLevel(logging.WARNING)
    asyncio.run(_serve(options))


async def _serve(options: RelayOptions) -> None:
    access = AggregatorPorts(options.listen, options.listen_security)
    fleet = FleetService(certificates=access.certificates)
    access.log_expiries(fleet)
    server = grpc.aio.server(interceptors=access.interceptors, options=channels.AGGREGATOR_OPTIONS)
    fleet.add_to(server)
    address = access.open(server)
    await server.start()
    if options.address_file:
        write_atomically(options.address_file, address.encode(), PUBLIC)
    execute, security = _RelayExecutor(fleet, options), replace(options.security, check_dates=False)
    with contextlib.suppress(ConfigError):  # without a home folder, only the given files can be renewed
        security = replace(security, renewed=default_folder(options.name) / RENEWED_FOLDER)
    client = FleetClient(
        options.address,
        WorkerIdentity(options.name, "", 0, tuple(registry.available())),
        execute,
        credentials=security.credentials(split_address(options.address)[0]),
        still_wanted=lambda: not options.parent_pid or os.getppid() == options.parent_pid,
        heartbeat=partial(_create_heartbeat, execute.relay),
        offers=execute.relay.offers,
        on_ended_runs=fleet.announce_ended,
    )
    serving = asyncio.ensure_future(client.serve())
    for signal_number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(signal_number, serving.cancel)
    try:
        with contextlib.suppress(asyncio.CancelledError):
            await serving
    finally:
        fleet.drain("the aggregator is stopping")
        await asyncio.sleep(0.2)
        await server.stop(_SHUTDOWN_GRACE_S)
        await access.close()


def _create_heartbeat(relay: Relay) -> fleet_pb2.Heartbeat:
    heartbeat = board.heartbeat()
    heartbeat.refused.extend(relay.list_refused())
    heartbeat.relayed.CopyFrom(relay.models.describe_serving())
    heartbeat.models.extend(relay.models.list_models())
    return heartbeat


class _RelayExecutor:
    """Does one task at a time with the relay's workers, and reports their progress to the upper aggregator."""

    def __init__(self, fleet: FleetService, options: RelayOptions) -> None:
        self.relay = Relay(fleet, options.workers, options.min_workers, on_progress=self._report_progress)
        self._running: RunningTask | None = None
        self._events = 0

    def __call__(self, running: RunningTask) -> tuple[records_pb2.Content, Rope]:
        execute = self._pass_on if is_hand_out(running.task.task_id) else self._run
        if any(ORIGINS in config.values for config in running.task.content.configs.values()):
            execute = self._score_sites
        try:
            return flower.records_to_content(execute(running))
        except StoppedError:
            raise TaskCancelled(running.task.task_id) from None

    def _pass_on(self, running: RunningTask) -> RecordDict:
        report = partial(running.report, 0, 1, {})
        self.relay.models.pass_on(running.task, running.blob, lambda: not running.cancelled, report)
        return RecordDict()

    def _score_sites(self, running: RunningTask) -> RecordDict:
        def is_wanted() -> bool:
            running.report(0, 1, {})  # the relay has its own time limit, so it has not stalled
            return not running.cancelled

        return self.relay.score_sites(running.task, running.blob, is_wanted)

    def _run(self, running: RunningTask) -> RecordDict:
        self._running, self._events = running, 0
        try:
            records = flower.content_to_records(running.task.content, running.blob)
            return self.relay.run_task(records, running.task.run_id, running.task.kind)
        finally:
            self._running = None

    def _report_progress(self) -> None:
        """Report progress after an event of the relay's workers."""
        if self._running:
            self._events += 1
            self._running.transfers = self.relay.has_transfers()
            try:
                self._running.report_features(self.relay.find_slowest_features())
                self._running.report(self._events, self._events + 1, {})
            except TaskCancelled:
                raise StoppedError("the task was cancelled") from None
