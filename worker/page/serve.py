"""The port of a board's page, its token, and its certificate."""

from __future__ import annotations

import base64
import contextlib
import ipaddress
import logging
import secrets
import socket
import ssl
import threading
import time
from pathlib import Path
from typing import Final

from neurofed.link import channels
from neurofed.link.addresses import join_address, split_address
from neurofed.security.identity import Role
from neurofed.security.options import Security, is_loopback
from neurofed.security.private import write_private
from neurofed.security.self_signed import load_self_signed
from neurofed.web import connections
from neurofed.web.gate import AccessControl, read_tokens
from neurofed.web.logins import LOGINS_FILE
from worker.page.app import Board, build_app

_LOG = logging.getLogger(__name__)
TOKEN_FILE: Final = "page.token"  # noqa: S105 (a file's name)
CERTIFICATE_FILE: Final = "page.pem"
_ALL_INTERFACES: Final = ("0.0.0.0", "::")  # noqa: S104 (compared, not bound)
_ADDRESS_INTERVAL_S: Final = 30.0


def serve_page(board: Board, listen: str, state_dir: Path, tls_dir: Path | None = None, aggregator: str = "") -> str:
    """Serve the page in a background thread. Returns its address. Heartbeats report it, also after a change.

    Args:
        board: what the page shows.
        listen: `HOST:PORT`, or a port of the loopback interface. Any other interface gets HTTPS.
        state_dir: has the tokens, and the certificate that the worker signs itself. Both are made if they are missing.
        tls_dir: folder with a server certificate to use instead.
        aggregator: its `HOST:PORT`. A page on all interfaces names the one that leads there.

    Raises:
        NeuroFedError: if the port, the tokens or the certificate cannot be used.
    """
    host, port = split_address(f"127.0.0.1:{listen}" if listen.isdecimal() else listen)
    channels.require_free_port(host, port, "--page")
    if not (token_file := state_dir / TOKEN_FILE).exists():
        write_private(token_file, f"{Role.OPERATOR} {_make_token()}\n".encode())
    tls = None if is_loopback(host) else _load_certificate(host, state_dir, tls_dir)
    gate = AccessControl(build_app(board), read_tokens(token_file), frozenset(), state_dir / LOGINS_FILE)
    port = connections.serve_in_thread(gate, host, port, tls)

    def update_url() -> str:
        address = join_address(_choose_public_host(host, aggregator), port)
        board.model.activity.page_url = f"{'https' if tls else 'http'}://{address}/"
        return board.model.activity.page_url

    def follow_address() -> None:
        while True:
            time.sleep(_ADDRESS_INTERVAL_S)
            update_url()

    url = update_url()
    if host in _ALL_INTERFACES:  # in a thread, because looking up the aggregator's name would delay heartbeats
        threading.Thread(target=follow_address, name="page address", daemon=True).start()
    _LOG.info("the board's page is at %s, and its token is in %s", url, token_file)
    return url


def _make_token() -> str:
    """100 random bits that can be typed on a phone."""
    letters = base64.b32encode(secrets.token_bytes(15)).decode().lower()
    return "-".join(letters[start : start + 5] for start in range(0, 20, 5))


def _load_certificate(host: str, state_dir: Path, tls_dir: Path | None) -> ssl.SSLContext:
    """Browsers refuse the worker's own certificate, which is that of a client."""
    if tls_dir and (credentials := Security(tls_dir, check_dates=False).credentials(host)):
        return credentials.for_https(require_client=False)
    context, fingerprint = load_self_signed(state_dir / CERTIFICATE_FILE)
    _LOG.info("a browser warns of the page's certificate: accept it if its SHA-256 fingerprint is %s", fingerprint)
    return context


def _choose_public_host(host: str, aggregator: str) -> str:
    if host not in _ALL_INTERFACES:
        return host
    with contextlib.suppress(OSError), socket.socket(type=socket.SOCK_DGRAM) as probe:
        if aggregator:
            probe.connect(split_address(aggregator))  # only chooses a route, and sends nothing
            if not ipaddress.ip_address(own := str(probe.getsockname()[0])).is_loopback:
                return own
    return socket.gethostname()
