"""The enrolment service: workers exchange a join token for a certificate."""

from __future__ import annotations

import hashlib
import logging
from pathlib import Path
from typing import Any, Protocol

import grpc
from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from neurofed.errors import DataError, TokenError
from neurofed.security.ca import PublicKey, cert_pem
from neurofed.security.identity import Role, get_serial
from neurofed.security.invitations import InvitationFolder
from neurofed.security.pki import CaFolder
from neurofed.security.tokens import TokenStore
from neurofed.v1 import enrol_pb2
from neurofed.v1.enrol_pb2_grpc import EnrolServiceServicer
from server.fleet.certificates import FleetCertificates

_LOG = logging.getLogger(__name__)
_MAX_CSR_BYTES = 8192
_CURVES = ("secp256r1", "secp384r1")

GRPC_OPTIONS: tuple[tuple[str, Any], ...] = (
    ("grpc.max_receive_message_length", 2 * _MAX_CSR_BYTES),
    ("grpc.so_reuseport", 0),
)
"""Limit of a message. It is small, because callers are not authenticated yet."""
MAX_CALLS = 16


class Registrar(Protocol):
    """Keeps the join tokens, and signs the first certificates of their workers."""

    tokens: TokenStore

    def read_authority(self) -> bytes:
        """PEM of the authority with which a new worker checks the aggregator."""

    def read_issued(self) -> list[x509.Certificate]:
        """The certificates that it has signed, oldest first."""

    def sign(self, name: str, key: PublicKey) -> x509.Certificate:
        """Sign a worker's certificate, and keep a copy."""

    def format_chain(self, certificate: x509.Certificate) -> bytes:
        """PEM of a certificate, with all that lies between it and the authority."""


class AuthorityRegistrar:
    """Signs with the authority's own key, in the folder of --enrol-dir."""

    def __init__(self, folder: Path) -> None:
        self._ca = CaFolder(folder)
        self.tokens = self._ca.tokens

    def read_authority(self) -> bytes:
        return self._ca.pem

    def read_issued(self) -> list[x509.Certificate]:
        return self._ca.read_issued()

    def sign(self, name: str, key: PublicKey) -> x509.Certificate:
        return self._ca.issue(Role.WORKER, name, key)

    def format_chain(self, certificate: x509.Certificate) -> bytes:
        return cert_pem(certificate)


class IssuerRegistrar:
    """Signs with the aggregator's issuer, so the authority's key can stay on another machine.

    Its methods raise `CredentialsError` if the aggregator has no issuer that can be used.
    """

    def __init__(self, certificates: FleetCertificates) -> None:
        self._certificates = certificates
        self._record = InvitationFolder(certificates.folder)
        self.tokens = self._record.tokens

    def read_authority(self) -> bytes:
        _, authority = self._certificates.load_issuer()
        return cert_pem(authority)

    def read_issued(self) -> list[x509.Certificate]:
        return self._record.read_issued()

    def sign(self, name: str, key: PublicKey) -> x509.Certificate:
        issuer, _ = self._certificates.load_issuer()
        certificate = issuer.enrol(name, key)
        self._record.record(certificate)
        return certificate

    def format_chain(self, certificate: x509.Certificate) -> bytes:
        issuer, _ = self._certificates.load_issuer()
        return cert_pem(certificate) + cert_pem(issuer.certificate)


class EnrolService(EnrolServiceServicer):
    """Exchanges join tokens for certificates; see enrol.proto.

    Args:
        registrar: signs the certificates, and has the tokens.
    """

    def __init__(self, registrar: Registrar) -> None:
        self._registrar = registrar

    async def Enrol(  # noqa: N802 (the name is from the protocol)
        self, request: enrol_pb2.EnrolRequest, context: grpc.aio.ServicerContext[Any, Any]
    ) -> enrol_pb2.EnrolResponse:
        """Sign a worker's key. Only key and name are taken from its request."""
        try:
            name, key = _read_request(request.csr)
            is_first_use = self._registrar.tokens.redeem(request.token, name, _key_fingerprint(key))
        except (DataError, TokenError) as error:
            _LOG.warning("enrolment from %s refused: %s", context.peer(), error)
            code = grpc.StatusCode.INVALID_ARGUMENT if isinstance(error, DataError) else grpc.StatusCode.UNAUTHENTICATED
            await context.abort(code, str(error))
        # A used token repeats its answer. A new certificate would undo a revocation
        earlier = [] if is_first_use else [one for one in self._registrar.read_issued() if one.public_key() == key]
        certificate = earlier[-1] if earlier else self._registrar.sign(name, key)
        _LOG.info("enrolled worker %s from %s, certificate %s", name, context.peer(), get_serial(certificate))
        return enrol_pb2.EnrolResponse(certificate=self._registrar.format_chain(certificate))


def _read_request(csr: bytes) -> tuple[str, PublicKey]:
    """Name and key of a signing request. Its signature proves that the sender has the private key.

    Raises:
        DataError: if the request is malformed.
    """
    try:
        if len(csr) > _MAX_CSR_BYTES:
            raise ValueError
        request = x509.load_der_x509_csr(csr)
        key = request.public_key()
        (name,) = request.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
        valid = request.is_signature_valid
    except (ValueError, TypeError, UnsupportedAlgorithm):
        raise DataError("not a certificate signing request with exactly one name") from None
    if not valid or not isinstance(key, ec.EllipticCurvePublicKey) or key.curve.name not in _CURVES:
        raise DataError(f"the request has no valid signature by a key on {' or '.join(_CURVES)}")
    return str(name.value), key


def _key_fingerprint(key: PublicKey) -> str:
    der = key.public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)
    return hashlib.sha256(der).hexdigest()
