"""Finds out why a connection failed.

For most failed TLS handshakes, gRPC reports only a closed socket. So the handshake is repeated with Python's standard
library, which gives the reason.
"""

from __future__ import annotations

import ssl
from typing import TYPE_CHECKING

from neurofed.errors import UntrustedError
from neurofed.link.addresses import join_address
from neurofed.link.proxy import open_connection

if TYPE_CHECKING:
    from neurofed.security.credentials import Credentials

_TIMEOUT_S = 3.0
_HTTP2_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes([0, 0, 0, 4, 0, 0, 0, 0, 0])
"""Start of an HTTP/2 connection. A server that accepts the client's certificate answers it."""

_WRONG_HOST_REMEDY = (
    "call the aggregator by a name in its certificate, or renew that with `neurofed provision issue --host`"
)
_REMEDIES = {
    9: "compare the clocks of both machines, or run `neurofed provision renew` for certificates that fit a slow clock",
    10: "renew it with `neurofed provision renew`, or set the clock of this machine",
    62: _WRONG_HOST_REMEDY,
    64: _WRONG_HOST_REMEDY,
}
"""What to do, by OpenSSL's code of the error (X509_V_ERR_...)."""


def diagnose_tls(host: str, port: int, credentials: Credentials | None) -> UntrustedError | None:
    """Find out whether a connection fails because of TLS or a certificate.

    Args:
        host: host of the other side.
        port: port of the other side.
        credentials: certificates of this side; None means no TLS.

    Returns:
        The problem; None if there is another reason, such as no listener.
    """
    where = join_address(host, port)
    try:
        if credentials is None:
            return _probe_without_certificate(host, port, where)
        # An aggregator that stops during the handshake looks like a refusal, but not twice
        return _probe_with_certificate(host, port, where, credentials) and _probe_with_certificate(
            host, port, where, credentials
        )
    except OSError:
        return None


def _probe_without_certificate(host: str, port: int, where: str) -> UntrustedError | None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE  # only the start of a handshake is sent
    context.set_alpn_protocols(["h2"])
    try:
        with open_connection(host, port, _TIMEOUT_S) as connection, context.wrap_socket(connection):
            return UntrustedError(f"the aggregator at {where} requires TLS: use --tls-dir, or tls_dir in Python")
    except ssl.SSLError:
        return None


def _probe_with_certificate(host: str, port: int, where: str, credentials: Credentials) -> UntrustedError | None:
    context = ssl.create_default_context(cadata=credentials.ca.decode())
    context.set_alpn_protocols(["h2"])
    if credentials.files:
        context.load_cert_chain(*credentials.files)
    try:
        with (
            open_connection(host, port, _TIMEOUT_S) as connection,
            context.wrap_socket(connection, server_hostname=host) as secured,
        ):
            if _is_answered(secured):
                return None
    except ssl.SSLCertVerificationError as error:
        reason = error.verify_message.rstrip(".")
        remedy = _REMEDIES.get(error.verify_code, "use folders from one `neurofed provision init`")
        return UntrustedError(f"cannot verify the certificate of the aggregator at {where}: {reason}: {remedy}")
    except ssl.SSLError as error:
        if error.reason == "WRONG_VERSION_NUMBER":
            return UntrustedError(f"the aggregator at {where} does not use TLS: start it with --tls-dir")
        return None
    return UntrustedError(
        f"{where} refused this certificate: use a valid certificate of the same CA, for a worker, an operator or a "
        "viewer, and check that machine's clock"
    )


def _is_answered(connection: ssl.SSLSocket) -> bool:
    """True if the server answers after the handshake, which means that it accepts the client's certificate."""
    try:
        connection.sendall(_HTTP2_PREFACE)
        return bool(connection.recv(1))
    except (ssl.SSLError, ConnectionError):
        return False
