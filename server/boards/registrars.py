"""Who signs the first certificate of a board: the authority itself, or the aggregator's issuer."""

from __future__ import annotations

from pathlib import Path
from typing import Protocol

from cryptography import x509

from neurofed.security.ca import PublicKey, cert_pem
from neurofed.security.identity import Role
from neurofed.security.invitations import InvitationFolder
from neurofed.security.pki import CaFolder
from neurofed.security.tokens import TokenStore
from server.fleet.certificates import FleetCertificates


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
