"""Reads and checks a CA certificate, a certificate and its key, and passes them to gRPC."""

from __future__ import annotations

import codecs
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

import grpc
from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from neurofed.errors import CredentialsError
from neurofed.security.ca import PrivateKey, key_pem
from neurofed.security.private import read_file, read_secret


@dataclass(frozen=True, slots=True)
class Credentials:
    """The certificates of one side of a TLS connection.

    Attributes:
        ca: PEM of the trusted authorities.
        cert: PEM of this side's certificate; empty for a worker that has none yet.
        key: PEM of its key.
        files: paths of certificate and key.
    """

    ca: bytes
    cert: bytes = b""
    key: bytes = b""
    files: tuple[Path, Path] | None = None

    def for_client(self) -> grpc.ChannelCredentials:
        """Credentials for a client."""
        return grpc.ssl_channel_credentials(self.ca, self.key or None, self.cert or None)

    def for_server(self) -> grpc.ServerCredentials:
        """Credentials for a server that accepts only clients with a certificate of this authority."""
        return grpc.ssl_server_credentials([(self.key, self.cert)], self.ca, require_client_auth=True)

    def for_strangers(self) -> grpc.ServerCredentials:
        """Credentials for a server that accepts clients without a certificate, for enrolment."""
        return grpc.ssl_server_credentials([(self.key, self.cert)])


def load(ca: Path, cert: Path, key: Path) -> Credentials:
    """Read and check credentials, because a failed handshake would not give the reason.

    Raises:
        CredentialsError: if a file is missing or malformed, the key is readable by other users or belongs to another
            certificate, or the certificate is not valid now.
    """
    ca_pem = _read_pem(ca, "the certificate of the authority")
    _require_certificate(ca, ca_pem)
    certificate = read_certificate(cert)
    now = datetime.now(UTC)
    if not certificate.not_valid_before_utc <= now <= certificate.not_valid_after_utc:
        raise CredentialsError(
            f"the certificate {cert} is valid from {certificate.not_valid_before_utc:%F %T} to "
            f"{certificate.not_valid_after_utc:%F %T}, but it is {now:%F %T} UTC: renew it with `neurofed provision "
            "issue --renew`, or join with a new token of `neurofed provision token`, or set this machine's clock"
        )
    private = read_key(key)
    if private.public_key() != certificate.public_key():
        raise CredentialsError(f"the key {key} does not belong to the certificate {cert}: use the files of one folder")
    return Credentials(ca_pem, _read_pem(cert, "a certificate"), key_pem(private), (cert, key))


def read_key(path: Path) -> PrivateKey:
    """Read a private key.

    Raises:
        CredentialsError: if it is missing, malformed, readable by other users, or not an elliptic-curve key.
    """
    pem = read_secret(path, "a private key")
    try:
        key = load_pem_private_key(pem, password=None)
    except (ValueError, TypeError, UnsupportedAlgorithm):
        key = None
    if not isinstance(key, PrivateKey):
        raise CredentialsError(
            f"{path} is not an elliptic-curve key in PEM without a passphrase: create one with `neurofed provision`"
        )
    return key


def read_certificate(path: Path) -> x509.Certificate:
    """Read the first certificate of a file.

    Raises:
        CredentialsError: if there is none.
    """
    return _require_certificate(path, _read_pem(path, "a certificate"))


def _read_pem(path: Path, description: str) -> bytes:
    """Read a PEM file, and remove a byte order mark, with which gRPC would skip the first certificate."""
    return read_file(path, description).removeprefix(codecs.BOM_UTF8)


def _require_certificate(path: Path, pem: bytes) -> x509.Certificate:
    try:
        return x509.load_pem_x509_certificate(pem)
    except ValueError:
        raise CredentialsError(f"{path} is not a certificate in PEM: create one with `neurofed provision`") from None
