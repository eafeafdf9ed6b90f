"""The enrolment service: workers exchange a join token for a certificate."""

from __future__ import annotations

import hashlib
import logging
from typing import Any

import grpc
from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from neurofed.errors import DataError, TokenError
from neurofed.link.addresses import read_peer_host
from neurofed.security.ca import PublicKey
from neurofed.security.identity import get_serial, identify_peer
from neurofed.security.tokens import hash_secret
from neurofed.v1 import enrol_pb2
from neurofed.v1.enrol_pb2_grpc import EnrolServiceServicer
from server.boards.registry import BoardRegistry

_LOG = logging.getLogger(__name__)
_MAX_CSR_BYTES = 8192
_CURVES = ("secp256r1", "secp384r1")

GRPC_OPTIONS: tuple[tuple[str, Any], ...] = (
    ("grpc.max_receive_message_length", 2 * _MAX_CSR_BYTES),
    ("grpc.so_reuseport", 0),
)
"""Limit of a message. It is small, because callers are not authenticated yet."""
MAX_CALLS = 16


class EnrolService(EnrolServiceServicer):
    """Exchanges join tokens for certificates; see enrol.proto.

    Args:
        registry: decides who gets a certificate.
    """

    def __init__(self, registry: BoardRegistry) -> None:
        self._registry = registry

    async def Enrol(  # noqa: N802 (the name is from the protocol)
        self, request: enrol_pb2.EnrolRequest, context: grpc.aio.ServicerContext[Any, Any]
    ) -> enrol_pb2.EnrolResponse:
        """Sign a worker's key. Only key and name are taken from its request."""
        token_hash, address = hash_secret(request.token), read_peer_host(context.peer())
        try:
            name, key = _read_request(request.csr)
            certificate = self._registry.enrol(request.token, name, key, _key_fingerprint(key))
        except (DataError, TokenError) as error:
            _LOG.warning("enrolment from %s refused: %s", address, error)
            self._registry.note_contact(token_hash, address, str(error))
            code = grpc.StatusCode.INVALID_ARGUMENT if isinstance(error, DataError) else grpc.StatusCode.UNAUTHENTICATED
            await context.abort(code, str(error))
        self._registry.note_contact(token_hash, address)
        _LOG.info("enrolled %s from %s, certificate %s", identify_peer(certificate), address, get_serial(certificate))
        return enrol_pb2.EnrolResponse(certificate=self._registry.registrar.format_chain(certificate))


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
