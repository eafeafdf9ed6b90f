"""The holder of a certificate: its organisational unit is the role, its common name is the name."""

from __future__ import annotations

import re
from dataclasses import dataclass
from datetime import UTC, datetime
from enum import StrEnum
from functools import lru_cache
from typing import Any

import grpc
from cryptography import x509
from cryptography.x509.oid import NameOID

NAME_PATTERN = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")
"""Valid names. They are used in certificates, logs and file names."""


class Role(StrEnum):
    """The role of a certificate's holder."""

    SERVER = "server"
    WORKER = "worker"
    OPERATOR = "operator"
    VIEWER = "viewer"


@dataclass(frozen=True, slots=True)
class Peer:
    """The holder of a certificate.

    Attributes:
        role: its role.
        name: its name.
        serial: number of its certificate, in hexadecimal.
        expires: when the certificate expires.
        first_serial: number of the certificate that the authority signed, if this one is a renewal of it.
    """

    role: Role
    name: str
    serial: str
    expires: datetime
    first_serial: str = ""

    def __str__(self) -> str:
        return f"{self.role} {self.name!r}"

    @property
    def expired(self) -> bool:
        """Whether the certificate has expired, which can happen during a connection."""
        return datetime.now(UTC) > self.expires


def get_serial(certificate: x509.Certificate) -> str:
    """The serial number of a certificate, in hexadecimal."""
    return f"{certificate.serial_number:x}"


def build_role_prefix(role: Role) -> x509.Name:
    """The start of all subjects with a role."""
    return x509.Name(
        [
            x509.NameAttribute(NameOID.ORGANIZATION_NAME, "neurofed"),
            x509.NameAttribute(NameOID.ORGANIZATIONAL_UNIT_NAME, role),
        ]
    )


def build_subject(role: Role, name: str) -> x509.Name:
    """The subject of a certificate with role and name."""
    return x509.Name([*build_role_prefix(role), x509.NameAttribute(NameOID.COMMON_NAME, name)])


def build_renewed_subject(peer: Peer) -> x509.Name:
    """The subject of a renewed certificate. It names the first certificate, so that revoking that one covers it."""
    first = x509.NameAttribute(NameOID.SERIAL_NUMBER, peer.first_serial or peer.serial)
    return x509.Name([*build_subject(peer.role, peer.name), first])


def read_hosts(pem: bytes) -> list[str]:
    """The host names and IP addresses in a server's certificate."""
    try:
        names = x509.load_pem_x509_certificate(pem).extensions.get_extension_for_class(x509.SubjectAlternativeName)
    except x509.ExtensionNotFound:
        return []
    return [str(name.value) for name in names.value]


def identify_peer(certificate: x509.Certificate) -> Peer | None:
    """The holder of a certificate; None if its subject has no valid role and name."""
    units = certificate.subject.get_attributes_for_oid(NameOID.ORGANIZATIONAL_UNIT_NAME)
    names = certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    if len(units) != 1 or len(names) != 1 or units[0].value not in list(Role):
        return None
    name = str(names[0].value)
    if not NAME_PATTERN.fullmatch(name):
        return None
    first = next((str(entry.value) for entry in certificate.subject.get_attributes_for_oid(NameOID.SERIAL_NUMBER)), "")
    return Peer(Role(str(units[0].value)), name, get_serial(certificate), certificate.not_valid_after_utc, first)


@lru_cache(maxsize=1024)
def _parse_certificate(pem: bytes) -> x509.Certificate:
    return x509.load_pem_x509_certificate(pem)


def read_caller_certificate(context: grpc.aio.ServicerContext[Any, Any]) -> x509.Certificate | None:
    """The caller's certificate; None without TLS. The handshake has proved that the caller has its key."""
    pem = next(iter(context.auth_context().get("x509_pem_cert", ())), None)
    return _parse_certificate(pem) if pem else None


def identify_caller(context: grpc.aio.ServicerContext[Any, Any]) -> Peer | None:
    """The caller; None without TLS, and if its certificate has no valid role and name."""
    certificate = read_caller_certificate(context)
    return identify_peer(certificate) if certificate else None


async def require_name(context: grpc.aio.ServicerContext[Any, Any], name: str) -> None:
    """End a call if its name differs from the name in the caller's certificate."""
    peer = identify_caller(context)
    if peer is not None and peer.name != name:
        await context.abort(
            grpc.StatusCode.PERMISSION_DENIED,
            f"the name {name!r} differs from {peer.name!r} in this worker's certificate: use --name {peer.name}",
        )
