"""The port at which a board downloads its installer.

It has no TLS, because the board knows no certificate yet: the digest in the invitation protects the file. It is no
uvicorn server, because wget shows only the status line of a refusal, and uvicorn cannot put a reason there.
"""

from __future__ import annotations

import asyncio
import logging
import re
import socket

from neurofed.errors import ConfigError, CredentialsError
from neurofed.security.tokens import describe_uses
from server.boards.installer import Installer, build_installer
from server.boards.registry import BoardRegistry

_LOG = logging.getLogger(__name__)
_REQUEST = re.compile(rb"GET /([0-9a-f]{64}) HTTP/1\.[01]\r\n")
_MAX_REQUEST_BYTES = 8192
_MAX_CONNECTIONS = 32
_REQUEST_S = 10.0
_CHUNK_BYTES = 1 << 16
_CHUNK_S = 60.0
"""A download ends if a chunk takes longer. That is below 0.01 Mbit/s."""


class _RefusalError(Exception):
    """Its text is the status and the reason of an HTTP response."""


class DownloadServer:
    """Answers `GET /HASH` with the installer, if HASH is that of a token that can still be used.

    Args:
        registry: has the tokens.
    """

    def __init__(self, registry: BoardRegistry) -> None:
        self._registry = registry
        self._connections = 0

    async def listen(self, host: str, port: int) -> asyncio.Server:
        """Open the port."""
        return await asyncio.start_server(self._serve, host, port, limit=_MAX_REQUEST_BYTES)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._connections += 1
        try:
            if self._connections <= _MAX_CONNECTIONS:
                await self._answer(reader, writer)
        except (OSError, asyncio.IncompleteReadError, asyncio.LimitOverrunError) as error:  # also a timeout
            _LOG.debug("a download of the installer broke off: %r", error)
        finally:
            self._connections -= 1
            writer.transport.abort()

    async def _answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        request = await asyncio.wait_for(reader.readuntil(b"\r\n\r\n"), _REQUEST_S)
        found = _REQUEST.match(request)
        token_hash, address = found[1].decode() if found else "", writer.get_extra_info("peername")[0]
        try:
            installer = await asyncio.to_thread(self._find_installer, token_hash)
        except _RefusalError as refusal:
            self._registry.note_contact(token_hash, address, str(refusal).partition(" ")[2])
            await _respond(writer, str(refusal), b"")
            return
        self._registry.note_contact(token_hash, address)
        try:
            await _respond(writer, "200 OK", installer.content)
        except TimeoutError:
            self._registry.note_contact(token_hash, address, "The download has stalled. Check the board's link")
            raise
        _LOG.info("%s has downloaded the installer", address)

    def _find_installer(self, token_hash: str) -> Installer:
        registrar = self._registry.registrar
        record = registrar.tokens.find(token_hash)
        if record is None or not record.installer_sha256:
            raise _RefusalError("404 This aggregator does not know the invitation. Make a new one")
        if record.is_spent:
            raise _RefusalError(f"410 This invitation was already used{describe_uses(record)}. Make a new one")
        if record.has_expired:
            raise _RefusalError("410 This invitation has expired. Make a new one")
        if record.serial in self._registry.revoked:
            raise _RefusalError("410 This invitation was withdrawn, or replaced by a newer one")
        try:
            installer = build_installer(registrar.read_authority(), record.arguments, record.package_key)
        except (ConfigError, CredentialsError) as error:
            _LOG.error("%s", error)
            raise _RefusalError("500 The aggregator cannot enrol boards. See its log") from None
        if installer.sha256 != record.installer_sha256:
            changed = "The aggregator or the package" if "--package" in record.arguments else "The aggregator"
            raise _RefusalError(f"410 {changed} was updated after this invitation was made. Make a new one")
        return installer


async def _respond(writer: asyncio.StreamWriter, status: str, body: bytes) -> None:
    """Send a response, and return when the kernel has all of it."""
    writer.transport.set_write_buffer_limits(0)
    if hasattr(socket, "TCP_NOTSENT_LOWAT"):  # else the kernel takes megabytes, and then nothing for minutes
        writer.get_extra_info("socket").setsockopt(socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT, _CHUNK_BYTES)
    writer.write(f"HTTP/1.1 {status}\r\nContent-Length: {len(body)}\r\nConnection: close\r\n\r\n".encode())
    for start in range(0, len(body), _CHUNK_BYTES):
        writer.write(body[start : start + _CHUNK_BYTES])
        await asyncio.wait_for(writer.drain(), _CHUNK_S)
