"""gRPC channels: options for both sides, and the conversion of gRPC's errors."""

from __future__ import annotations

import errno
import re
import socket
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

import grpc

from neurofed import errors
from neurofed.errors import ConfigError, LinkError, NeuroFedError
from neurofed.link.addresses import join_address, split_address
from neurofed.link.proxy import describe_route, find_proxy
from neurofed.security.local_guard import ListenerGuard, require_trusted_listener
from neurofed.security.local_users import choose_server
from neurofed.security.options import is_loopback
from neurofed.system.socket_owners import Endpoint

if TYPE_CHECKING:
    from neurofed.security.credentials import Credentials

MAX_MESSAGE_BYTES = 8 << 20
"""Largest message: above the largest frame (a chunk of 1 MiB, or a manifest), but too small to exhaust memory."""

OPTIONS: tuple[tuple[str, Any], ...] = (
    ("grpc.max_send_message_length", MAX_MESSAGE_BYTES),
    ("grpc.max_receive_message_length", MAX_MESSAGE_BYTES),
    ("grpc.keepalive_time_ms", 20_000),
    ("grpc.keepalive_timeout_ms", 10_000),
    ("grpc.keepalive_permit_without_calls", 1),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.http2.min_ping_interval_without_data_ms", 10_000),
    ("grpc.initial_reconnect_backoff_ms", 200),
    ("grpc.max_reconnect_backoff_ms", 5_000),
    ("grpc.http2.bdp_probe", 0),
    ("grpc.http2.lookahead_bytes", (4 << 20) - 1),
    ("grpc.so_reuseport", 0),
    ("grpc.enable_http_proxy", 0),
)
"""HTTP/2's window is fixed, and as large as that of a transfer: the fleet protocol has its own flow control.
Without SO_REUSEPORT, a second aggregator on the same port fails instead of taking half of the workers."""

AGGREGATOR_OPTIONS = tuple((dict(OPTIONS) | {"grpc.keepalive_time_ms": 6_000}).items())
"""An aggregator pings a worker as soon as a heartbeat is overdue. gRPC counts every byte as a sign of life, so this
notices a dead worker in the middle of a chunk that may take longer. TCP gives up such a ping after 10 s."""

EXIT_CODE_KEY = "exit-code"
"""Metadata key of a failed call with the exit code of the aggregator's `NeuroFedError`."""
_ERRORS_BY_STATUS: Mapping[grpc.StatusCode, type[NeuroFedError]] = {
    grpc.StatusCode.FAILED_PRECONDITION: errors.VersionMismatchError,
    grpc.StatusCode.ALREADY_EXISTS: errors.NameInUseError,
    grpc.StatusCode.PERMISSION_DENIED: errors.AccessError,
    grpc.StatusCode.UNAUTHENTICATED: errors.TokenError,
}


def channel(
    address: str, credentials: Credentials | None = None, options: Sequence[tuple[str, Any]] = OPTIONS
) -> grpc.Channel:
    """A channel for blocking calls.

    Args:
        address: `HOST:PORT` of the other side.
        credentials: certificates, from `Security.credentials`; None means no TLS. On the loopback interface, a call
            without TLS fails unless a trusted user holds the port.
        options: gRPC's options.

    Raises:
        ConfigError: if the address is malformed.
    """
    target, options = _route(address, options)
    if credentials:
        return grpc.secure_channel(target, credentials.for_client(), options=options)
    if server := _find_local_server(address):
        return grpc.intercept_channel(grpc.insecure_channel(_format(server), options=options), ListenerGuard(server))
    return grpc.insecure_channel(target, options=options)


def aio_channel(address: str, credentials: Credentials | None = None) -> grpc.aio.Channel:
    """The same for calls in an event loop. The port is checked once, so open a new channel after a lost connection.

    Raises:
        AccessError: if an untrusted user holds a loopback port that is called without TLS.
        UnreachableError: if nobody holds it.
    """
    target, options = _route(address, OPTIONS)
    if credentials:
        return grpc.aio.secure_channel(target, credentials.for_client(), options=options)
    if server := _find_local_server(address):
        try:
            require_trusted_listener(server)
        except grpc.RpcError as error:
            raise as_error(error, address) from None
        target = _format(server)
    return grpc.aio.insecure_channel(target, options=options)


def _find_local_server(address: str) -> Endpoint | None:
    host, port = split_address(address)
    return choose_server(host, port) if is_loopback(host) else None


def _format(server: Endpoint) -> str:
    return join_address(str(server.address), server.port)


def _route(address: str, options: Sequence[tuple[str, Any]]) -> tuple[str, list[tuple[str, Any]]]:
    """The target of a channel, and its options with those for the proxy."""
    host, port = split_address(address)
    proxy = find_proxy(host)
    route = {"grpc.enable_http_proxy": 1, "grpc.http_proxy": proxy.url} if proxy else {}
    return join_address(host, port), list((dict(options) | route).items())


def require_free_port(host: str, port: int, option: str = "--listen") -> None:
    """Check that a server can listen on an address, because gRPC's own error does not give the reason.

    Raises:
        AddressInUseError: if the port is taken.
        ConfigError: if the host is not an address of this machine.
    """
    where = join_address(host, port)
    try:
        infos = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
        for family, kind, protocol, _, target in infos[:1]:
            with socket.socket(family, kind, protocol) as probe:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                probe.bind(target)
    except OSError as error:
        if error.errno == errno.EADDRINUSE:
            raise errors.AddressInUseError(
                f"{where} is in use by another process: stop that process, or choose another port with {option}"
            ) from None
        raise ConfigError(
            f"{option}: cannot listen on {where} ({error.strerror or error}): choose an address of this machine"
        ) from None


def as_error(error: grpc.RpcError, address: str, credentials: Credentials | None = None) -> NeuroFedError:
    """Convert an error of a gRPC call to a `NeuroFedError`. If the connection failed, find out why."""
    code, details = error.code(), error.details() or ""
    text = next((str(entry.value) for entry in error.trailing_metadata() or () if entry.key == EXIT_CODE_KEY), "")
    exit_code = int(text) if re.fullmatch(r"\d{1,3}", text) else 0
    if kind := errors.by_exit_code(exit_code) or _ERRORS_BY_STATUS.get(code):
        return kind(details or kind.__doc__)
    host, port = split_address(address)
    where = join_address(host, port) + describe_route(host)  # with the default port, if it was left out
    if code == grpc.StatusCode.DEADLINE_EXCEEDED:
        return errors.UnreachableError(
            f"the aggregator at {where} did not answer in time: check the network, and try again"
        )
    if code == grpc.StatusCode.UNAVAILABLE:
        from neurofed.link.handshake import diagnose_tls

        return diagnose_tls(host, port, credentials) or errors.UnreachableError(
            f"no aggregator answers at {where} ({details}): check the address, or start one with `neurofed server`"
        )
    return LinkError(f"{where}: {code.name.lower().replace('_', ' ')}: {details}")
