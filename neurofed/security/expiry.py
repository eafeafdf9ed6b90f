"""When certificates expire, and which of them need care."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from cryptography import x509

from neurofed.security.ca import get_lifetime
from neurofed.security.credentials import Credentials
from neurofed.security.identity import identify_peer

NOTICE = timedelta(days=30)
"""The alert starts this long before a certificate expires."""
AUTHORITY, ISSUER = "authority", "issuer"
"""The roles of the certificates that sign others."""


class CertificateExpiry(NamedTuple):
    """The end of a certificate.

    Attributes:
        role: a `Role`, `AUTHORITY` or `ISSUER`.
        name: the holder's name.
        expires: when it expires.
        notice: how long before that it needs care.
    """

    role: str
    name: str
    expires: datetime
    notice: timedelta = NOTICE

    def __str__(self) -> str:
        return f"{self.role} {self.name}"

    @property
    def is_near(self) -> bool:
        """Whether the certificate needs care."""
        return datetime.now(UTC) > self.expires - self.notice


def read_expiry(certificate: x509.Certificate) -> CertificateExpiry:
    """The end of a holder's certificate. One that renews itself needs no care in the first half of its lifetime."""
    peer, expires = identify_peer(certificate), certificate.not_valid_after_utc
    if peer is None:  # the server certificate of another CA needs no role
        return CertificateExpiry("server", "server", expires)
    notice = min(NOTICE, get_lifetime(certificate) / 2) if peer.first_serial else NOTICE
    return CertificateExpiry(str(peer.role), peer.name, expires, notice)


def list_own_expiries(credentials: Credentials) -> list[CertificateExpiry]:
    """The ends of a process's certificate, and of the authorities that it trusts."""
    credentials = credentials.reload()
    authorities = [
        CertificateExpiry(AUTHORITY, f"ca-{number}" if number > 1 else "ca", authority.not_valid_after_utc)
        for number, authority in enumerate(credentials.authorities, 1)
    ]
    return [read_expiry(credentials.certificate), *authorities]
