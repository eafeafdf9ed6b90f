"""The port of the web page: HTTP or HTTPS in the aggregator's event loop."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import uvicorn

from neurofed.errors import ConfigError
from neurofed.link import channels
from neurofed.link.addresses import join_address, split_address
from neurofed.security.options import Security, is_loopback
from neurofed.web.gate import AccessControl, read_tokens
from server.boards.invitation import BoardInviter
from server.fleet.service import FleetService
from server.runs.queue import RunManager
from server.runs.subscription import STALL_S
from server.web.app import build_app
from server.web.live_runs import Feeds

_LOG = logging.getLogger(__name__)
_BACKLOG: Final = 128
_GRACE_S: Final = 1
_MAX_CONNECTIONS: Final = 1024


class _Server(uvicorn.Server):
    """A server that does not handle signals, because the aggregator does, and that sleeps between requests."""

    def __init__(self, config: uvicorn.Config) -> None:
        super().__init__(config)
        self._closing = asyncio.Event()

    def close(self) -> None:
        """End soon."""
        self.should_exit = True
        self._closing.set()

    async def main_loop(self) -> None:
        """Wait for the end. uvicorn looks for it ten times a second, but only its clock of whole seconds must go on."""
        while not await self.on_tick(0):
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._closing.wait(), 1.0)

    @contextlib.contextmanager
    def capture_signals(self) -> Iterator[None]:
        """Do nothing."""
        yield


class WebServer:
    """Serves the web page.

    Args:
        listen: `HOST:PORT`, or a port of the loopback interface; port 0 picks a free port.
        security: the aggregator's certificate; without one, HTTP instead of HTTPS.
        token_file: file with the tokens; None lets all users of this machine do everything.

    Raises:
        AddressInUseError: if the port is taken.
        ConfigError: if other machines can reach the page and there are no tokens or no certificate.
        CredentialsError: if a file cannot be used.
    """

    def __init__(self, listen: str, security: Security, token_file: Path | None) -> None:
        self._host, port = split_address(f"127.0.0.1:{listen}" if listen.isdecimal() else listen)
        credentials = security.credentials(self._host)
        if token_file is None and not is_loopback(self._host):
            raise ConfigError(
                f"--http {listen} needs --http-token-file, because other machines can reach it; "
                "write a file with a line `operator TOKEN` and mode 600"
            )
        self._tokens = read_tokens(token_file) if token_file else {}
        self._tls = credentials.for_https(require_client=False) if credentials else None
        channels.require_free_port(self._host, port, "--http")
        self._socket = _listen(self._host, port)
        self._task: asyncio.Task[None] | None = None
        self._feeds: Feeds | None = None

    @property
    def url(self) -> str:
        """The address of the web page."""
        address = join_address(self._host, self._socket.getsockname()[1])
        return f"{'https' if self._tls else 'http'}://{address}/"

    def start(self, runs: RunManager, fleet: FleetService, folder: Path, inviter: BoardInviter) -> None:
        """Start to serve. Call this in the event loop.

        Args:
            runs: the runs.
            fleet: the workers.
            folder: folder that holds the runs.
            inviter: makes the lines for boards.
        """
        logging.getLogger("uvicorn").setLevel(logging.WARNING)
        self._feeds = Feeds(runs, fleet)
        gate = AccessControl(
            build_app(runs, fleet, self._feeds, folder, inviter), self._tokens, frozenset({self._host, "localhost"})
        )
        config = uvicorn.Config(
            gate,
            lifespan="off",
            ws="none",
            log_config=None,
            access_log=False,
            server_header=False,
            proxy_headers=False,
            limit_concurrency=_MAX_CONNECTIONS,
            timeout_graceful_shutdown=_GRACE_S,
        )
        config.load()
        config.ssl = self._tls  # uvicorn's own context would keep the first certificate
        self._server = _Server(config)
        self._task = asyncio.get_running_loop().create_task(self._server.serve([self._socket]))
        _LOG.info("the web page is at %s", self.url)

    async def close(self) -> None:
        """End all connections."""
        if self._task is None or self._feeds is None:
            self._socket.close()
            return
        self._feeds.close()
        self._server.close()
        await asyncio.wait({self._task}, timeout=_GRACE_S + 2)


def _listen(host: str, port: int) -> socket.socket:
    """A listening socket. The kernel ends its connections if the other side does not accept data for too long."""
    family, kind, protocol, _, target = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0]
    listening = socket.socket(family, kind, protocol)
    listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    if hasattr(socket, "TCP_USER_TIMEOUT"):
        listening.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, int(STALL_S * 1000))
    listening.bind(target)
    listening.listen(_BACKLOG)
    return listening
