"""Enrolment of a worker: it creates a key, and exchanges its join token for a certificate."""

from __future__ import annotations

import logging
import time
from datetime import UTC, datetime
from pathlib import Path

import grpc
from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization

from neurofed.errors import CredentialsError, UnreachableError
from neurofed.link import channels
from neurofed.security.ca import PrivateKey, key_pem, new_key
from neurofed.security.credentials import Credentials, read_certificate, read_key
from neurofed.security.identity import Role, build_subject, identify_peer
from neurofed.security.options import CA_FILE, CERT_FILE, KEY_FILE
from neurofed.security.private import write_private
from neurofed.security.tokens import JoinToken
from neurofed.v1 import enrol_pb2
from neurofed.v1.enrol_pb2_grpc import EnrolServiceStub

_LOG = logging.getLogger(__name__)
_TIMEOUT_S = 20.0
_RETRY_DELAY_S = 2.0


def enrol(address: str, token_file: Path, folder: Path, give_up_after_s: float | None = None) -> None:
    """Get a certificate for a join token, and store it with its key. A valid certificate in the folder is kept.

    The key is written first and the certificate last. So after an interruption, the next call uses the same key, for
    which the token is still valid.

    Args:
        address: `HOST:PORT` where the aggregator enrols workers.
        token_file: file with the token.
        folder: folder for key and certificates.
        give_up_after_s: how long to try to reach the aggregator; None means without limit.

    Raises:
        SecurityError: if the token, the aggregator or its answer is not valid.
        UnreachableError: if the aggregator does not answer in time.
    """
    if (folder / CERT_FILE).exists():
        # Replace only an expired certificate. If it is not valid yet, the clock is wrong, and a new one would not help.
        expired = read_certificate(folder / CERT_FILE).not_valid_after_utc < datetime.now(UTC)
        if not expired or not token_file.exists():
            return
        _LOG.info("the certificate in %s has expired: requesting a new one with the join token", folder)
    token = JoinToken.read(token_file)
    key = _read_or_create_key(folder / KEY_FILE)
    csr = x509.CertificateSigningRequestBuilder().subject_name(build_subject(Role.WORKER, token.name))
    request = enrol_pb2.EnrolRequest(
        token=token.secret, csr=csr.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.DER)
    )
    certificate = _verify_certificate(_request_with_retries(address, token, request, give_up_after_s), token, key)
    write_private(folder / CA_FILE, token.ca.encode())
    write_private(folder / CERT_FILE, certificate)
    _LOG.info("enrolled as %s: the certificate is in %s", token.name, folder)


def _read_or_create_key(path: Path) -> PrivateKey:
    """The key of an earlier attempt, or a new one."""
    if not path.exists():
        key = new_key()
        write_private(path, key_pem(key))
        return key
    return read_key(path)


def _request_with_retries(
    address: str, token: JoinToken, request: enrol_pb2.EnrolRequest, give_up_after_s: float | None
) -> bytes:
    started_s = time.monotonic()
    while True:
        try:
            return _request_certificate(address, Credentials(token.ca.encode()), request)
        except UnreachableError:
            if give_up_after_s is not None and time.monotonic() - started_s > give_up_after_s:
                raise
            _LOG.info(
                "no answer for enrolment at %s (it needs `neurofed server --enrol-dir`): trying again in %g s",
                address,
                _RETRY_DELAY_S,
            )
            time.sleep(_RETRY_DELAY_S)


def _request_certificate(address: str, credentials: Credentials, request: enrol_pb2.EnrolRequest) -> bytes:
    try:
        with channels.channel(address, credentials) as channel:
            response: enrol_pb2.EnrolResponse = EnrolServiceStub(channel).Enrol(request, timeout=_TIMEOUT_S)
    except grpc.RpcError as error:
        raise channels.as_error(error, address, credentials) from None
    return response.certificate


def _verify_certificate(pem: bytes, token: JoinToken, key: PrivateKey) -> bytes:
    """Check the certificate, and return it."""
    try:
        certificate = x509.load_pem_x509_certificate(pem)
        certificate.verify_directly_issued_by(x509.load_pem_x509_certificate(token.ca.encode()))
    except (ValueError, TypeError, InvalidSignature):
        raise CredentialsError(
            "enrolment failed: the aggregator's answer is not a certificate of the join token's CA"
        ) from None
    peer = identify_peer(certificate)
    if (
        peer is None
        or (peer.role, peer.name) != (Role.WORKER, token.name)
        or certificate.public_key() != key.public_key()
    ):
        raise CredentialsError(
            f"enrolment failed: the certificate for {peer} does not match the worker {token.name!r} or its key"
        )
    return pem
