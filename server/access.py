"""The aggregator's main port, with TLS and access control."""

from __future__ import annotations

import asyncio
import logging
from pathlib import Path

import grpc

from neurofed.link import channels
from neurofed.link.addresses import join_address, split_address
from neurofed.security.file_names import REVOKED_FILE
from neurofed.security.invitations import InvitationFolder
from neurofed.security.local_guard import AioCallerGuard
from neurofed.security.options import Security, is_loopback
from neurofed.security.revocation import RevocationList
from server.fleet.certificates import FleetCertificates
from server.fleet.service import FleetService

_LOG = logging.getLogger(__name__)
_DAY_S = 86400.0


class AggregatorPorts:
    """The main port of an aggregator or a relay.

    Args:
        listen: `HOST:PORT` of the main port; port 0 picks a free port.
        security: certificate files; without them, the port has no TLS, and a loopback port serves only trusted users.
        revoked: the list of revoked certificates; None uses the one in the folder of the certificate files.

    Attributes:
        interceptors: the access control, which the gRPC server must get.
        certificates: renews the certificates of workers; None without TLS.

    Raises:
        AddressInUseError: if the port is taken.
        ConfigError: if the address needs TLS and there are no certificate files.
        CredentialsError: if a file cannot be used.
    """

    def __init__(self, listen: str, security: Security, revoked: Path | None = None) -> None:
        self._host, self._port = split_address(listen)
        self._credentials = security.credentials(self._host)
        self._tasks: set[asyncio.Task[None]] = set()
        self.interceptors: list[grpc.aio.ServerInterceptor] = []
        self.certificates: FleetCertificates | None = None
        if self._credentials and self._credentials.files:
            folder = security.folder or self._credentials.files[0].parent
            revocations = RevocationList(revoked or folder / REVOKED_FILE, InvitationFolder(folder).revoked_file)
            self.certificates = FleetCertificates(self._credentials, folder, revocations)
            self.interceptors.append(self.certificates.guard)
            self._tasks.add(asyncio.get_running_loop().create_task(self.certificates.guard.watch()))
        self._local_guard = AioCallerGuard(self._host)
        if not self._credentials and is_loopback(self._host):
            self.interceptors.append(self._local_guard)
        channels.require_free_port(self._host, self._port)

    def open(self, server: grpc.aio.Server) -> str:
        """Let a server listen at the main port, and return its address."""
        target = join_address(self._host, self._port)
        if self._credentials:
            self._port = server.add_secure_port(target, self._credentials.for_server())
        else:
            self._port = self._local_guard.port = server.add_insecure_port(target)
        return join_address(self._host, self._port)

    def log_expiries(self, fleet: FleetService) -> None:
        """From now on, warn once a day of certificates that expire soon. A relay has no page that could."""

        async def warn_daily() -> None:
            while True:
                for expiry in fleet.list_expiries():
                    if expiry.is_near:
                        _LOG.warning("the certificate of %s ends at %s: renew it", expiry, expiry.expires)
                await asyncio.sleep(_DAY_S)

        self._tasks.add(asyncio.get_running_loop().create_task(warn_daily()))

    async def close(self) -> None:
        """End the checks of certificates."""
        for task in self._tasks:
            task.cancel()
