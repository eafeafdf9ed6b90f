"""The aggregator's side of certificates: it renews those of workers, and knows when all of them expire."""

from __future__ import annotations

import logging
from collections.abc import Iterable
from datetime import UTC, datetime
from pathlib import Path
from typing import cast

from cryptography import x509

from neurofed.errors import CredentialsError
from neurofed.security.ca import CertificateAuthority, PublicKey, accepts_issuer, cert_pem, get_issue_time, get_lifetime
from neurofed.security.credentials import Credentials, read_certificate, read_certificates, read_key
from neurofed.security.expiry import ISSUER, CertificateExpiry, list_own_expiries, read_expiry
from neurofed.security.file_names import HOLDERS_FILE, ISSUER_CERT_FILE, ISSUER_KEY_FILE
from neurofed.security.guard import AccessGuard
from neurofed.security.identity import Peer, get_serial, identify_peer
from neurofed.security.private import stat_files
from neurofed.security.revocation import RevocationList
from neurofed.v1.fleet_pb2 import RenewCertificateResponse

_LOG = logging.getLogger(__name__)
_RENEW_AFTER = 1 / 3
"""Part of its lifetime after which a certificate is renewed. For the rest, a board can be switched off."""


class FleetCertificates:
    """The certificates of a federation, as an aggregator or a relay knows them.

    Args:
        credentials: its own.
        folder: the folder of its certificate. The files in it may appear or change at any time.
        revoked: the revoked certificates.

    Attributes:
        guard: checks the certificate of each call.
        credentials: as given.
        folder: as given.
        revoked: as given.
    """

    def __init__(self, credentials: Credentials, folder: Path, revoked: RevocationList) -> None:
        self.guard = AccessGuard(revoked)
        self.credentials, self.folder, self.revoked = credentials, folder, revoked
        self._holders: list[Peer] = []
        self._seen: object = None
        self._reported: set[str] = set()

    def renew(self, peer: Peer, certificate: x509.Certificate) -> RenewCertificateResponse:
        """Sign a worker's next certificate if it is due, for the same name, key and lifetime.

        The guard has refused the call before if the certificate is revoked or has expired.

        Raises:
            CredentialsError: if there is no issuer that can be used.
        """
        issuer, authority = self.load_issuer()
        issued, lifetime = get_issue_time(certificate), get_lifetime(certificate)
        due = issued + lifetime * _RENEW_AFTER
        if issued < get_issue_time(issuer.certificate):  # the worker needs the newer issuer and authority
            due = min(due, get_issue_time(issuer.certificate))
        if (due_in_s := (due - datetime.now(UTC)).total_seconds()) > 0:
            return RenewCertificateResponse(due_in_s=due_in_s)
        renewed = issuer.renew(peer, cast(PublicKey, certificate.public_key()), lifetime)
        _LOG.info("renewed the certificate of %s until %s: %s", peer, renewed.not_valid_after_utc, get_serial(renewed))
        chain = cert_pem(renewed) + cert_pem(issuer.certificate)
        return RenewCertificateResponse(chain=chain, authority=cert_pem(authority))

    def is_revoked(self, certificate: x509.Certificate) -> bool:
        """Whether a certificate is revoked, or the one whose renewal it is."""
        peer = identify_peer(certificate)
        return peer is not None and self.revoked.covers(peer)

    def load_issuer(self) -> tuple[CertificateAuthority, x509.Certificate]:
        """The issuer, and the authority above it.

        Raises:
            CredentialsError: if there is none, or if this aggregator would refuse what it signs.
        """
        path, remedy = self.folder / ISSUER_CERT_FILE, "run `neurofed provision renew`, and use the whole new folder"
        if not path.exists():
            raise CredentialsError(f"the aggregator has no {path} to sign the certificates of workers: {remedy}")
        issuer = CertificateAuthority(read_certificate(path), read_key(self.folder / ISSUER_KEY_FILE))
        above = [one for one in self.credentials.reload().authorities if accepts_issuer(one, issuer.certificate)]
        if not above or issuer.days_left < 0 or issuer.key.public_key() != issuer.certificate.public_key():
            raise CredentialsError(f"the aggregator's {path} has expired, or does not fit its key or the CA: {remedy}")
        return issuer, above[0]

    def list_expiries(self, workers: Iterable[x509.Certificate]) -> list[CertificateExpiry]:
        """The ends of all certificates that are not revoked, the earliest first.

        Args:
            workers: the certificates with which the workers last joined.
        """
        self._reload_holders()
        peers = [peer for peer in (*self._holders, *self.guard.users.values()) if not self.revoked.covers(peer)]
        found = [
            *(CertificateExpiry(str(peer.role), peer.name, peer.expires) for peer in peers),
            *(read_expiry(one) for one in workers if (peer := identify_peer(one)) and not self.revoked.covers(peer)),
            *list_own_expiries(self.credentials),
            *(CertificateExpiry(ISSUER, "workers", one.not_valid_after_utc) for one in self._read(ISSUER_CERT_FILE)),
        ]
        in_use = {(one.role, one.name): one for one in found}  # a certificate that was shown replaces the listed one
        return sorted(in_use.values(), key=lambda one: one.expires)

    def _reload_holders(self) -> None:
        if (state := stat_files([self.folder / HOLDERS_FILE])) != self._seen:
            if self._seen is not None:
                self.guard.users.clear()  # they may have new certificates
            self._seen = state
            self._holders = [peer for one in self._read(HOLDERS_FILE) if (peer := identify_peer(one))]

    def _read(self, name: str) -> list[x509.Certificate]:
        try:
            return read_certificates(self.folder / name)
        except CredentialsError as error:
            # A folder of an earlier version, or of another CA, does not have the file
            if (self.folder / name).exists() and name not in self._reported:
                self._reported.add(name)
                _LOG.warning("no alert announces the expiry of some certificates: %s", error)
            return []
