"""The two ports for boards without a certificate: enrolment, and after it the download of the installer."""

from __future__ import annotations

import asyncio
import logging
from datetime import UTC, datetime, timedelta

import grpc

from neurofed.errors import NeuroFedError, StorageError
from neurofed.link import channels
from neurofed.link.addresses import join_address, split_address
from neurofed.security.credentials import Credentials
from neurofed.security.invitations import FOLDER_VARIABLE
from neurofed.security.tokens import JoinToken
from neurofed.v1.enrol_pb2_grpc import add_EnrolServiceServicer_to_server
from server.boards.downloads import DownloadServer
from server.boards.installer import Installer, build_installer
from server.enrolment import GRPC_OPTIONS, MAX_CALLS, EnrolService, Registrar

_LOG = logging.getLogger(__name__)


class BoardPorts:
    """Keeps both ports open from an operator's invitation until the last one has expired.

    Args:
        listen: `HOST:PORT` for enrolment; port 0 picks a free port.
        credentials: the aggregator's.
        registrar: has the tokens, and signs certificates.
        always_enrols: whether enrolment stays open, for the tokens that `neurofed provision` makes at any time.
    """

    def __init__(self, listen: str, credentials: Credentials, registrar: Registrar, *, always_enrols: bool) -> None:
        self.host, self.enrol_port = split_address(listen)
        self._credentials = credentials
        self._registrar = registrar
        self._always_enrols = always_enrols
        self._enrolment: grpc.aio.Server | None = None
        self._downloads: asyncio.Server | None = None
        self._closing: asyncio.Task[None] | None = None
        self._changing = asyncio.Lock()

    async def start(self) -> None:
        """Open the ports that are needed from the aggregator's start.

        Raises:
            AddressInUseError: if enrolment is always open, and its port is taken.
        """
        if self._always_enrols:
            await self._open_enrolment()
        if self._find_time_left_s() > 0:
            try:
                await self._open()
            except NeuroFedError as error:
                _LOG.error("the lines for boards do not work: %s", error)

    async def admit(self, name: str, lifetime: timedelta) -> tuple[JoinToken, Installer]:
        """Make a token, and open the ports for its lifetime.

        Raises:
            AddressInUseError: if a port is taken.
            CredentialsError: if the aggregator cannot sign certificates.
            StorageError: if the token cannot be stored.
        """
        authority = self._registrar.read_authority()
        installer = await asyncio.to_thread(build_installer, authority)
        async with self._changing:
            await self._open()
            try:
                token = self._registrar.tokens.new(name, lifetime, authority.decode(), installer.sha256)
            except StorageError as error:
                if self._always_enrols:
                    raise
                raise StorageError(f"{error}; or set {FOLDER_VARIABLE} to a writable folder") from None
        return token, installer

    async def close(self) -> None:
        """Close both ports."""
        if self._closing:
            self._closing.cancel()
        self._close_downloads()
        await self._close_enrolment()

    async def _open(self) -> None:
        if self._closing is None:  # first, so that a port also closes if the other one fails
            self._closing = asyncio.create_task(self._close_after_last_token())
        await self._open_enrolment()
        if self._downloads is None:
            port = self.enrol_port + 1
            channels.require_free_port(self.host, port, "--enrol-listen")
            self._downloads = await DownloadServer(self._registrar).listen(self.host, port)
            _LOG.info("invited boards download their installer at %s", join_address(self.host, port))

    async def _open_enrolment(self) -> None:
        if self._enrolment:
            return
        channels.require_free_port(self.host, self.enrol_port, "--enrol-listen")
        server = grpc.aio.server(options=GRPC_OPTIONS, maximum_concurrent_rpcs=MAX_CALLS)
        add_EnrolServiceServicer_to_server(EnrolService(self._registrar), server)
        address = join_address(self.host, self.enrol_port)
        self.enrol_port = server.add_secure_port(address, self._credentials.for_strangers())
        await server.start()
        self._enrolment = server
        _LOG.info("enrolling workers at %s", join_address(self.host, self.enrol_port))

    async def _close_after_last_token(self) -> None:
        """A used token counts too: its board repeats the request if the answer was lost."""
        while True:
            async with self._changing:
                left_s = self._find_time_left_s()
                if left_s <= 0:
                    self._close_downloads()
                    if not self._always_enrols:
                        await self._close_enrolment()
                    self._closing = None
                    return
            await asyncio.sleep(left_s)

    def _find_time_left_s(self) -> float:
        now = datetime.now(UTC)
        end = max((download.expires for download in self._registrar.tokens.list_downloads()), default=now)
        return (end - now).total_seconds()

    def _close_downloads(self) -> None:
        if self._downloads:
            self._downloads.close()
            self._downloads = None

    async def _close_enrolment(self) -> None:
        if self._enrolment:
            await self._enrolment.stop(None)
            self._enrolment = None
