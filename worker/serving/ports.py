"""Opens the two ports of `--serve`."""

from __future__ import annotations

import logging
from typing import NamedTuple

import grpc

from neurofed.errors import ConfigError
from neurofed.link import channels
from neurofed.link.addresses import split_address
from neurofed.security.options import Security, is_loopback
from worker.serving import http, rpc
from worker.serving.model import ModelAtWork

_LOG = logging.getLogger(__name__)
_LAST_PORT = 65535


class Ports(NamedTuple):
    """The URL for HTTP, the server for gRPC, and its address."""

    url: str
    server: grpc.Server
    address: str


def serve(model: ModelAtWork, listen: str, security: Security) -> Ports:
    """Start background threads that answer predictions.

    Args:
        model: the model that answers.
        listen: `HOST:PORT` for HTTP, or only a port of the loopback interface. gRPC has the next port. Port 0 selects
            free ports.
        security: the certificate. Outside the loopback interface, the ports use TLS, and clients need a certificate of
            the same authority.

    Raises:
        AddressInUseError: if a port is in use.
        ConfigError: if files would be sent unencrypted to other machines.
        CredentialsError: if a certificate or key cannot be used.
    """
    host, port = split_address(f"127.0.0.1:{listen}" if listen.isdecimal() else listen)
    if port == _LAST_PORT:
        raise ConfigError(f"--serve cannot use port {port}, because gRPC takes the next one; choose a lower port")
    credentials, next_port = None if is_loopback(host) else security.credentials(host), port and port + 1
    for each in (port, next_port):
        channels.require_free(host, each, "--serve")
    ports = Ports(http.start(model, host, port, credentials), *rpc.start(model, host, next_port, credentials))
    _LOG.info("predictions at %s/predict and over gRPC at %s", ports.url, ports.address)
    return ports
