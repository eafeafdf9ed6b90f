"""The two ports for boards without a certificate: enrolment, and after it the download of the installer."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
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
from server.boards.registry import BoardRegistry
from server.enrolment import GRPC_OPTIONS, MAX_CALLS, EnrolService

_LOG = logging.getLogger(__name__)
_CLOCK_POLL_S = 60.0
"""Invitations expire by the clock, which may jump."""


class BoardPorts:
    """Keeps both ports open from an operator's invitation until the last one has expired.

    Args:
        listen: `HOST:PORT` for enrolment; port 0 picks a free port.
        credentials: the aggregator's.
        registry: has the tokens, and decides who gets a certificate.
        always_enrols: whether enrolment stays open, for the tokens that `neurofed provision` makes at any time.
    """

    def __init__(self, listen: str, credentials: Credentials, registry: BoardRegistry, *, always_enrols: bool) -> None:
        self.host, self.enrol_port = split_address(listen)
        self._credentials = credentials
        self.registry, self._registrar = registry, registry.registrar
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
                _LOG.error("the invitations for boards do not work: %s", error)

    async def admit(
        self, name: str, lifetime: timedelta, uses: int = 1, list_arguments: Callable[[], Sequence[str]] = tuple
    ) -> tuple[JoinToken, Installer]:
        """Make a token, and open the ports for its lifetime. It replaces the open invitations with its name.

        Args:
            name: see `TokenRecord`.
            lifetime: how long it is valid.
            uses: how many boards can enrol with it.
            list_arguments: gives the installer's options. It is called when the ports' numbers are known.

        Raises:
            AddressInUseError: if a port is taken.
            CredentialsError: if the aggregator cannot sign certificates.
            StorageError: if the token cannot be stored.
        """
        authority = self._registrar.read_authority()
        async with self._changing:
            await self._open()
            arguments = list_arguments()
            installer = await asyncio.to_thread(build_installer, authority, arguments)
            self.registry.revoke_tokens(self.registry.find_invitations(name))
            try:
                token = self._registrar.tokens.new(
                    name,
                    lifetime,
                    authority.decode(),
                    uses=uses,
                    installer_sha256=installer.sha256,
                    arguments=arguments,
                    package_key=installer.package_key,
                )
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
            self._downloads = await DownloadServer(self.registry).listen(self.host, port)
            _LOG.info("invited boards download their installer at %s", join_address(self.host, port))

    async def _open_enrolment(self) -> None:
        if self._enrolment:
            return
        channels.require_free_port(self.host, self.enrol_port, "--enrol-listen")
        server = grpc.aio.server(options=GRPC_OPTIONS, maximum_concurrent_rpcs=MAX_CALLS)
        add_EnrolServiceServicer_to_server(EnrolService(self.registry), server)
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
            await asyncio.sleep(min(left_s, _CLOCK_POLL_S))

    def _find_time_left_s(self) -> float:
        now = datetime.now(UTC)
        invitations = (record for record in self._registrar.tokens.list_records() if record.installer_sha256)
        end = max((invitation.expires for invitation in invitations), default=now)
        return (end - now).total_seconds()

    def _close_downloads(self) -> None:
        if self._downloads:
            self._downloads.close()
            self._downloads = None

    async def _close_enrolment(self) -> None:
        if self._enrolment:
            await self._enrolment.stop(None)
            self._enrolment = None
