"""The aggregator process: starts all its parts, and stops them in order."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import signal
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING

import grpc
from grpc_reflection.v1alpha import reflection

from neurofed.errors import ConfigError
from neurofed.health import touch_health_file
from neurofed.link import channels
from neurofed.link.addresses import join_address, split_address
from neurofed.security.options import Security
from neurofed.storage.files import write_atomically
from neurofed.storage.modes import PUBLIC
from neurofed.transport import heap
from server.access import AggregatorPorts
from server.boards.invitation import BoardInviter
from server.boards.ports import BoardPorts
from server.boards.registrars import AuthorityRegistrar, IssuerRegistrar
from server.boards.registry import BoardRegistry
from server.fleet.certificates import FleetCertificates
from server.fleet.roster_file import ROSTER_FILE
from server.fleet.service import FleetService
from server.runs.ownership import own_folder
from server.runs.queue import RunManager
from server.runs.services import SERVICES, add_services
from workloads.training import device

if TYPE_CHECKING:
    from server.web.serve import WebServer

_LOG = logging.getLogger(__name__)
_GRACE_S = 5.0
_LARGE_BYTES, _SPARE_BYTES = 4 << 20, 8 << 20


@dataclass(frozen=True, slots=True)
class ServerOptions:
    """Options of the aggregator.

    Attributes:
        listen: `HOST:PORT` to listen on; port 0 picks a free port.
        out: folder of the runs.
        resume: name of a run to continue, whatever its state; unfinished runs always continue.
        address_file: file for the aggregator's address, written when it is ready.
        torch_threads: CPU threads for the evaluation of the global model.
        device: the CPU or GPU that evaluates it, see `neuro_engine.device.choose_device`.
        device_sharers: number of processes that share the GPU's memory.
        grace_s: how long a disconnected worker may take to reconnect.
        reflection: whether to allow gRPC reflection.
        parent_pid: end when this parent process ends; 0 to ignore it.
        security: certificate files.
        tls_revoked: the list of revoked certificates; None uses the one beside the certificate, if there is one.
        enrol_dir: folder of the authority that signs certificates for join tokens; None uses the issuer.
        enrol_listen: `HOST:PORT` for enrolment; None uses the port after that of `listen`.
        http: `HOST:PORT` of the web page; None for no web page.
        http_token_file: file with the tokens of the web page; None admits the trusted users of this machine.
        http_enrol: whether operators of the web page may make join tokens with `enrol_dir`.
        data: folders of test data, by the name of the workers' data.
        public_address: `HOST:PORT` that boards call; None uses a host of the certificate, and the port of `listen`.
    """

    listen: str
    out: Path
    resume: str | None = None
    address_file: Path | None = None
    torch_threads: int = 2
    device: str = "cpu"
    device_sharers: int = 1
    grace_s: float = 5.0
    reflection: bool = False
    parent_pid: int = 0
    security: Security = field(default_factory=Security)
    tls_revoked: Path | None = None
    enrol_dir: Path | None = None
    enrol_listen: str | None = None
    http: str | None = None
    http_token_file: Path | None = None
    http_enrol: bool = False
    data: Mapping[str, Path] = field(default_factory=dict)
    public_address: str | None = None


async def serve(options: ServerOptions) -> None:
    """Run the aggregator until SIGTERM or SIGINT.

    Raises:
        AddressInUseError: if a port is taken.
        ConfigError: if an address needs TLS and there are no certificate files.
        RunNotFoundError: if there is no run to resume.
        RunStateError: if another aggregator owns the folder of the runs.
        SecurityError: if a key or certificate cannot be used.
        UnfitError: if this machine does not have the device.
    """
    ports = AggregatorPorts(options.listen, options.security, options.tls_revoked)
    web = _create_web_server(options)
    with contextlib.nullcontext() if options.parent_pid else own_folder(options.out):
        await _serve_folder(options, ports, web)


async def _serve_folder(options: ServerOptions, ports: AggregatorPorts, web: WebServer | None) -> None:
    heap.retain_freed_memory(_LARGE_BYTES, _SPARE_BYTES, heaps=1)
    _set_threads(options.torch_threads)
    device.use(options.device, options.device_sharers)
    stopped = asyncio.Event()
    for signal_number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(signal_number, stopped.set)
    roster_file = None if options.parent_pid else options.out / ROSTER_FILE  # workers of a single run end with it
    fleet = FleetService(
        grace_s=options.grace_s, folder=options.out, roster_file=roster_file, certificates=ports.certificates
    )
    ports.log_expiries(fleet)
    fleet.workers_return = not options.parent_pid
    runs = RunManager(options.out, fleet, options.data, single_run=bool(options.parent_pid))
    if not options.parent_pid:  # an aggregator for a single run does not continue other runs
        runs.recover()
    if options.resume is not None:
        runs.resume(options.resume)
    server = grpc.aio.server(interceptors=ports.interceptors, options=channels.AGGREGATOR_OPTIONS)
    address = ports.open(server)
    inviter = await _create_inviter(options, address, ports.certificates, fleet)
    fleet.add_to(server)
    health = await add_services(server, runs, fleet, inviter)
    if options.reflection:
        reflection.enable_server_reflection((*SERVICES[1:], reflection.SERVICE_NAME), server)
    await server.start()
    runs.start()
    if web:
        web.start(runs, fleet, options.out, inviter)
    if options.address_file:
        write_atomically(options.address_file, "\n".join((address, *((web.url,) if web else ()))).encode(), PUBLIC)
    _LOG.info("aggregator listening on %s, runs in %s", address, os.path.abspath(options.out))  # noqa: PTH100
    await _await_shutdown(stopped, options.parent_pid)
    _LOG.info("stopping")
    await health.enter_graceful_shutdown()
    single_run = bool(options.parent_pid)
    await asyncio.to_thread(runs.close, stop=single_run)
    if single_run:  # otherwise the workers wait for the next aggregator, which continues the runs
        fleet.drain("the aggregator is stopping")
        await asyncio.sleep(0.2)
    if web:
        await web.close()
    await server.stop(_GRACE_S)
    fleet.save()
    await ports.close()
    if inviter.ports:
        await inviter.ports.close()


def _create_web_server(options: ServerOptions) -> WebServer | None:
    if options.http_enrol and not (options.http and options.http_token_file and options.enrol_dir):
        raise ConfigError("--http-enrol needs --http, --http-token-file and --enrol-dir; add the missing ones")
    if options.http is None:
        if options.http_token_file:
            raise ConfigError("--http-token-file needs the dashboard; add --http HOST:PORT")
        return None
    from server.web.serve import WebServer

    return WebServer(options.http, options.security, options.http_token_file)


async def _create_inviter(
    options: ServerOptions, address: str, certificates: FleetCertificates | None, fleet: FleetService
) -> BoardInviter:
    if certificates is None:
        if options.enrol_dir:
            raise ConfigError("--enrol-dir needs TLS; add --tls-dir")
        return BoardInviter(address, options.public_address, insecure=options.security.insecure)
    host, port = split_address(address)
    listen = options.enrol_listen or join_address(host, port + 1)
    registrar = AuthorityRegistrar(options.enrol_dir) if options.enrol_dir else IssuerRegistrar(certificates)
    registry = BoardRegistry(registrar, certificates, fleet)
    ports = BoardPorts(listen, certificates.credentials, registry, always_enrols=bool(options.enrol_dir))
    await ports.start()
    # Without logins, the page asks for no secret, and a proxy of its owner would pass on anybody's request
    has_logins = bool(options.http_token_file)
    makes_tokens = options.http_enrol if options.enrol_dir else has_logins
    public, credentials = options.public_address, certificates.credentials
    return BoardInviter(address, public, credentials, ports, makes_tokens, page_has_logins=has_logins)


async def _await_shutdown(stopped: asyncio.Event, parent_pid: int) -> None:
    """Wait for a signal, or for the end of the parent process."""
    while not stopped.is_set() and (not parent_pid or os.getppid() == parent_pid):
        touch_health_file()
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(stopped.wait(), 1.0)


def _set_threads(threads: int) -> None:
    from neuro_engine.threads import use_threads

    use_threads(threads)


def main(options: ServerOptions) -> None:
    """Run the aggregator until it is stopped."""
    logging.getLogger("flwr").setLevel(logging.WARNING)
    asyncio.run(serve(options))
