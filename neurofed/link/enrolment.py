"""Enrolment of a worker: it creates a key, and exchanges its join token for a certificate."""

from __future__ import annotations

import itertools
import logging
import time
from datetime import UTC, datetime
from pathlib import Path

import grpc
from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization

from neurofed.errors import CredentialsError, NeuroFedError, TokenError, UnreachableError
from neurofed.link import channels
from neurofed.security.ca import PrivateKey, get_issue_time, key_pem, new_key
from neurofed.security.credentials import Credentials, read_certificate, read_key
from neurofed.security.file_names import CA_FILE, CERT_FILE, KEY_FILE
from neurofed.security.identity import Role, build_subject, identify_peer
from neurofed.security.private import read_file, write_private
from neurofed.security.tokens import NEW_TOKEN_ADVICE, JoinToken, hash_secret, is_name_for
from neurofed.storage.files import convert_write_errors
from neurofed.system.sdnotify import notify
from neurofed.v1 import enrol_pb2
from neurofed.v1.enrol_pb2_grpc import EnrolServiceStub

_LOG = logging.getLogger(__name__)
_TIMEOUT_S = 20.0
_RETRY_DELAY_S = 2.0
_NEXT_KEY_FILE = "next.key"
"""The key for a fresh token, until its certificate has arrived. The old key may be revoked, or a copy of another."""
_USED_TOKEN_FILE = "token.sha256"  # noqa: S105 (the name of a file)
"""The hash of the last token that the worker has used, or that the aggregator has refused."""
_USED_NAME_FILE = "token-name.sha256"
"""The hash of the name that the worker asked for with that token. Versions up to 0.7 do not write it."""


class EnrolmentClient:
    """A worker's use of its token file. A fresh token replaces key and certificate, also before these expire.

    Args:
        address: `HOST:PORT` where the aggregator enrols workers.
        token_file: file with the token. It may appear or change while the worker runs.
        folder: folder for key and certificates.
    """

    def __init__(self, address: str, token_file: Path, folder: Path) -> None:
        self._address, self._token_file, self._folder = address, token_file, folder
        self._last_problem = ""

    def prepare(self, give_up_after_s: float | None = None, *, accept_expired: bool = False) -> None:
        """Get a certificate before the worker starts. Only a worker without a usable one waits for the aggregator.

        Args:
            give_up_after_s: how long to try to reach the aggregator; None means without limit.
            accept_expired: whether the worker can start with an expired certificate.

        Raises:
            SecurityError: if the token, the aggregator or its answer is not valid.
            UnreachableError: if the aggregator does not answer in time.
        """
        if (self._folder / CERT_FILE).exists():
            self._adopt_next_key()
            expired = read_certificate(self._folder / CERT_FILE).not_valid_after_utc < datetime.now(UTC)
            if accept_expired or not expired or self._read_unused_token() is None:
                self.use_fresh_token()
                return
            _LOG.info("the certificate in %s has expired: requesting a new one with the join token", self._folder)
        self._enrol(JoinToken.read(self._token_file), give_up_after_s)

    def use_fresh_token(self) -> str | None:
        """If the file has an unused token, try once to get a certificate for it. A failure is only logged.

        Returns:
            The name in the new certificate; None if there is no new one.
        """
        try:
            token = self._read_unused_token()
            if token is None:
                return None
            # The port for enrolment may have been closed since. The board's own clock may be wrong
            if token.has_expired_at(get_issue_time(read_certificate(self._folder / CERT_FILE))):
                raise TokenError(f"it expired at {token.expires}: {NEW_TOKEN_ADVICE}")
            try:
                return self._enrol(token, give_up_after_s=0)
            except TokenError:
                self._mark_used(token)
                raise
        except (NeuroFedError, OSError) as error:
            if str(error) != self._last_problem:
                _LOG.warning("the join token is not used, and the certificate stays: %s", error)
            self._last_problem = str(error)
            return None

    def _enrol(self, token: JoinToken, give_up_after_s: float | None) -> str:
        """Returns the name in the certificate.

        The key is written first. So after an interruption, the next try has the key for which the token is valid.
        """
        key = _read_or_create_key(self._folder / (_NEXT_KEY_FILE if (self._folder / CERT_FILE).exists() else KEY_FILE))
        csr = x509.CertificateSigningRequestBuilder().subject_name(build_subject(Role.WORKER, token.name))
        request = enrol_pb2.EnrolRequest(
            token=token.secret, csr=csr.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.DER)
        )
        answer = _request_with_retries(self._address, token, request, give_up_after_s)
        name = _verify_certificate(answer, token, key)
        write_private(self._folder / CA_FILE, token.ca.encode())
        write_private(self._folder / CERT_FILE, answer)
        self._adopt_next_key()
        self._mark_used(token)
        _LOG.info("enrolled as %s: the certificate is in %s", name, self._folder)
        return name

    def _adopt_next_key(self) -> None:
        """Replace the key if the certificate is for the next one."""
        path = self._folder / _NEXT_KEY_FILE
        if path.exists() and read_key(path).public_key() == read_certificate(self._folder / CERT_FILE).public_key():
            with convert_write_errors(path):
                path.replace(self._folder / KEY_FILE)

    def _read_unused_token(self) -> JoinToken | None:
        if not self._token_file.exists():
            return None
        token, path = JoinToken.read(self._token_file), self._folder / _USED_TOKEN_FILE
        used = read_file(path, "the hash of a join token") if path.exists() else None
        if used is not None and len(used) != len(_hash_token(token)):
            _LOG.warning("%s is damaged, so the join token is tried again", path)
        if used == _hash_token(token) and not self._asks_for_new_name(token):
            return None
        return token

    def _asks_for_new_name(self, token: JoinToken) -> bool:
        """The copy of an SD card uses an invitation for many boards again, with its own host name."""
        path = self._folder / _USED_NAME_FILE
        if not path.exists():
            return False
        used = read_file(path, "the hash of a worker's name")
        if len(used) != len(_hash_name(token)):
            _LOG.warning("%s is damaged, so the worker keeps its name; another name needs a new invitation", path)
            return False
        return used != _hash_name(token)

    def _mark_used(self, token: JoinToken) -> None:
        write_private(self._folder / _USED_TOKEN_FILE, _hash_token(token))
        write_private(self._folder / _USED_NAME_FILE, _hash_name(token))


def _hash_name(token: JoinToken) -> bytes:
    return hash_secret(token.name).encode()


def _hash_token(token: JoinToken) -> bytes:
    return hash_secret(token.secret).encode()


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
                "no answer for enrolment at %s (a firewall must allow this port, and a token of `neurofed provision` "
                "needs `neurofed server --enrol-dir`): trying again in %g s",
                address,
                _RETRY_DELAY_S,
            )
            notify(STATUS=f"no answer for enrolment at {address}")
            time.sleep(_RETRY_DELAY_S)


def _request_certificate(address: str, credentials: Credentials, request: enrol_pb2.EnrolRequest) -> bytes:
    try:
        with channels.channel(address, credentials) as channel:
            response: enrol_pb2.EnrolResponse = EnrolServiceStub(channel).Enrol(request, timeout=_TIMEOUT_S)
    except grpc.RpcError as error:
        raise channels.as_error(error, address, credentials) from None
    return response.certificate


def _verify_certificate(pem: bytes, token: JoinToken, key: PrivateKey) -> str:
    """Check the certificate, and its issuer if one follows it. Returns the worker's name."""
    try:
        chain = [*x509.load_pem_x509_certificates(pem), x509.load_pem_x509_certificate(token.ca.encode())]
        for signed, signer in itertools.pairwise(chain):
            signed.verify_directly_issued_by(signer)
    except (ValueError, TypeError, InvalidSignature):
        raise CredentialsError(
            "enrolment failed: the aggregator's answer is not a certificate of the join token's CA"
        ) from None
    certificate = chain[0]
    peer = identify_peer(certificate)
    if (
        peer is None
        or peer.role is not Role.WORKER
        or not is_name_for(peer.name, token.name)
        or certificate.public_key() != key.public_key()
    ):
        raise CredentialsError(
            f"enrolment failed: the certificate for {peer} does not match the worker {token.name!r} or its key"
        )
    return peer.name
