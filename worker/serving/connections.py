"""Accepts the connections of the HTTP port, and hands them to uvicorn.

uvicorn's own server accepts any number of connections, and waits for their headers without a time limit. Here, callers
beyond the limit wait in the kernel's queue, where they take none of the worker's memory or file descriptors.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
import ssl
import threading
from typing import Final

from starlette.types import ASGIApp
from uvicorn import Config
from uvicorn.protocols.http.h11_impl import H11Protocol
from uvicorn.server import ServerState

from worker.serving import MAX_REQUESTS

_LOG = logging.getLogger(__name__)
MAX_CONNECTIONS: Final = 2 * MAX_REQUESTS
"""More than the requests, so that a busy worker can say so, and answers /health."""
PAUSE_S = 10.0
"""The longest pause of a caller. The TLS handshake and the headers each have this time in all."""
_RETRY_S: Final = 0.1


class _Connection(H11Protocol):
    """uvicorn's HTTP/1.1, with a time limit for the headers."""

    def __init__(self, config: Config, state: ServerState) -> None:
        super().__init__(config, state, {})
        self._closed = asyncio.Event()

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        self._closed.set()

    async def serve(self, accepted: socket.socket, tls: ssl.SSLContext | None) -> None:
        """Return when the connection has ended."""
        limit_s = PAUSE_S if tls else None
        try:
            await self.loop.connect_accepted_socket(
                lambda: self, accepted, ssl=tls, ssl_handshake_timeout=limit_s, ssl_shutdown_timeout=limit_s
            )
        except OSError as error:
            _LOG.debug("a connection for predictions broke: %s", error)
            return
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self._closed.wait(), PAUSE_S)
        if not self.cycle:
            self.transport.abort()
        await self._closed.wait()


async def _accept_forever(listening: socket.socket, config: Config, tls: ssl.SSLContext | None) -> None:
    state = ServerState()
    places = asyncio.Semaphore(MAX_CONNECTIONS)
    while True:
        await places.acquire()
        try:
            accepted, _ = await asyncio.get_running_loop().sock_accept(listening)
        except OSError as error:  # such as a lack of file descriptors
            _LOG.debug("a connection for predictions was not accepted: %s", error)
            places.release()
            await asyncio.sleep(_RETRY_S)
            continue
        task = asyncio.create_task(_Connection(config, state).serve(accepted, tls))
        state.tasks.add(task)
        task.add_done_callback(state.tasks.discard)
        task.add_done_callback(lambda _: places.release())


def serve_in_thread(app: ASGIApp, host: str, port: int, tls: ssl.SSLContext | None) -> int:
    """Serve until the process ends. Returns the port, which is a free one if `port` is 0."""
    logging.getLogger("uvicorn").setLevel(logging.ERROR)  # a caller must not fill the log
    config = Config(app, http=_Connection, ws="none", log_config=None, access_log=False, proxy_headers=False)
    config.load()
    family = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0][0]
    listening = socket.create_server((host, port), family=family, dualstack_ipv6=host == "::")
    listening.setblocking(False)
    if hasattr(socket, "TCP_USER_TIMEOUT"):  # ends a connection whose caller does not read the answer
        listening.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, int(PAUSE_S * 1000))
    accepting = _accept_forever(listening, config, tls)
    threading.Thread(target=asyncio.run, args=(accepting,), name="serve", daemon=True).start()
    return int(listening.getsockname()[1])
