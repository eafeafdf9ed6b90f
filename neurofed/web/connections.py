"""The HTTP server of pages, predictions and metrics. It accepts connections, and hands them to uvicorn.

uvicorn's own server accepts any number of connections, and waits for their headers without a time limit. Here, callers
beyond the limit wait in the kernel's queue, where they take none of the process's memory or file descriptors.
"""

from __future__ import annotations

import asyncio
import logging
import socket
import ssl
import threading
from email.utils import formatdate
from typing import Final

from starlette.types import ASGIApp
from uvicorn import Config
from uvicorn.protocols.http.h11_impl import H11Protocol
from uvicorn.server import ServerState

_LOG = logging.getLogger(__name__)
MAX_CONNECTIONS: Final = 64
"""The default, which suits a board."""
PAUSE_S = 10.0
"""The longest pause of a caller. The TLS handshake and the headers each have this time in all."""
_RETRY_S: Final = 0.1
_CLOSE_S: Final = 1.0


class _Connection(H11Protocol):
    """uvicorn's HTTP/1.1, with a time limit for the headers of each request. The application limits the body."""

    def __init__(self, config: Config, state: ServerState) -> None:
        super().__init__(config, state, {})
        self._closed = asyncio.Event()
        self._timer: asyncio.TimerHandle | None = None

    def data_received(self, data: bytes) -> None:
        self.server_state.default_headers = [(b"date", formatdate(usegmt=True).encode())]
        super().data_received(data)

    def on_response_complete(self) -> None:
        super().on_response_complete()
        self._restart_timer()

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        self._closed.set()

    async def serve(self, accepted: socket.socket, tls: ssl.SSLContext | None, stall_s: float) -> None:
        """Return when the connection has ended."""
        try:
            await self.loop.connect_accepted_socket(
                lambda: self,
                accepted,
                ssl=tls,
                ssl_handshake_timeout=PAUSE_S if tls else None,
                ssl_shutdown_timeout=stall_s if tls else None,
            )
        except OSError as error:
            _LOG.debug("an HTTP connection broke: %s", error)
            return
        self._restart_timer()
        try:
            await self._closed.wait()
        except asyncio.CancelledError:
            self.transport.abort()
            raise
        finally:
            self._stop_timer()

    def _restart_timer(self) -> None:
        self._stop_timer()
        self._timer = self.loop.call_later(PAUSE_S, self._close_if_idle)

    def _stop_timer(self) -> None:
        if self._timer:
            self._timer.cancel()

    def _close_if_idle(self) -> None:
        if not self.cycle:
            self.transport.abort()
        elif self.cycle.response_complete and not self.transport.is_closing():
            self.transport.close()  # a slow caller still gets the rest of the last answer


class HttpPort:
    """A port that listens from its creation on.

    Args:
        host: the interface.
        port: 0 selects a free one.
        tls: None for plain HTTP.
        stall_s: a connection ends if its caller reads nothing of an answer for this long.

    Attributes:
        number: the port in use.
    """

    def __init__(self, host: str, port: int, tls: ssl.SSLContext | None, stall_s: float = PAUSE_S) -> None:
        self._tls = tls
        self._stall_s = stall_s
        self._state = ServerState()
        family = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0][0]
        self._socket = socket.create_server((host, port), family=family, dualstack_ipv6=host == "::")
        self._socket.setblocking(False)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # headers and body are two writes
        if hasattr(socket, "TCP_USER_TIMEOUT"):
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, int(stall_s * 1000))
        self.number = int(self._socket.getsockname()[1])

    async def serve(self, app: ASGIApp, max_connections: int = MAX_CONNECTIONS) -> None:
        """Accept connections until this is cancelled."""
        logging.getLogger("uvicorn").setLevel(logging.ERROR)  # a caller must not fill the log
        config = Config(app, http=_Connection, ws="none", log_config=None, access_log=False, proxy_headers=False)
        config.load()
        places = asyncio.Semaphore(max_connections)
        while True:
            await places.acquire()
            try:
                accepted, _ = await asyncio.get_running_loop().sock_accept(self._socket)
            except OSError as error:  # such as a lack of file descriptors
                _LOG.debug("an HTTP connection was not accepted: %s", error)
                places.release()
                await asyncio.sleep(_RETRY_S)
                continue
            task = asyncio.create_task(_Connection(config, self._state).serve(accepted, self._tls, self._stall_s))
            self._state.tasks.add(task)
            task.add_done_callback(self._state.tasks.discard)
            task.add_done_callback(lambda _: places.release())

    async def close(self) -> None:
        """End all connections, after `serve` has ended. Answers that have begun get a moment to finish."""
        self._socket.close()
        for connection in list(self._state.connections):
            if not connection.transport.is_closing():
                connection.shutdown()
        if self._state.tasks:
            _, pending = await asyncio.wait(self._state.tasks, timeout=_CLOSE_S)
            for task in pending:
                task.cancel()


def serve_in_thread(
    app: ASGIApp, host: str, port: int, tls: ssl.SSLContext | None, max_connections: int = MAX_CONNECTIONS
) -> int:
    """Serve until the process ends. Returns the port, which is a free one if `port` is 0."""
    opened = HttpPort(host, port, tls)
    threading.Thread(target=asyncio.run, args=(opened.serve(app, max_connections),), name="serve", daemon=True).start()
    return opened.number
