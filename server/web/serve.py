"""The port of the web page: HTTP or HTTPS in the aggregator's event loop."""

from __future__ import annotations

import asyncio
import logging
from pathlib import Path
from typing import Final

from neurofed.errors import ConfigError
from neurofed.link import channels
from neurofed.link.addresses import join_address, split_address
from neurofed.security.options import Security, is_loopback
from neurofed.web.connections import HttpPort
from neurofed.web.gate import AccessControl, TrustedUsersOnly, read_tokens
from neurofed.web.logins import LOGINS_FILE
from server.boards.invitation import BoardInviter
from server.fleet.service import FleetService
from server.runs.queue import RunManager
from server.runs.subscription import STALL_S
from server.web.app import MAX_VIEWERS, build_app
from server.web.live_runs import Feeds

_LOG = logging.getLogger(__name__)
_MAX_CONNECTIONS: Final = 2 * MAX_VIEWERS
_TOKENS_ADVICE: Final = "for Prometheus or a reverse proxy, start it with --http-token-file instead"


class WebServer:
    """Serves the web page.

    Args:
        listen: `HOST:PORT`, or a port of the loopback interface; port 0 picks a free port.
        security: the aggregator's certificate; without one, HTTP instead of HTTPS.
        token_file: file with the tokens; None makes the trusted users of this machine operators.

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
        self._port = HttpPort(self._host, port, self._tls, STALL_S)
        self._task: asyncio.Task[None] | None = None
        self._feeds: Feeds | None = None

    @property
    def url(self) -> str:
        """The address of the web page."""
        address = join_address(self._host, self._port.number)
        return f"{'https' if self._tls else 'http'}://{address}/"

    def start(self, runs: RunManager, fleet: FleetService, folder: Path, inviter: BoardInviter) -> None:
        """Start to serve. Call this in the event loop.

        Args:
            runs: the runs.
            fleet: the workers.
            folder: folder that holds the runs.
            inviter: makes the invitations for boards.
        """
        self._feeds = Feeds(runs, fleet)
        hosts = frozenset({self._host, "localhost"})
        gate = AccessControl(
            build_app(runs, fleet, self._feeds, folder, inviter), self._tokens, hosts, folder / LOGINS_FILE
        )
        app = gate if self._tokens else TrustedUsersOnly(gate, _TOKENS_ADVICE)
        self._task = asyncio.create_task(self._port.serve(app, _MAX_CONNECTIONS))
        _LOG.info("the dashboard is at %s", self.url)

    async def close(self) -> None:
        """End all connections."""
        if self._task and self._feeds:
            self._feeds.close()
            self._task.cancel()
            await asyncio.wait({self._task})
        await self._port.close()
