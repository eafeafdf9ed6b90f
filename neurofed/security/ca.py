"""The certificate authority: creates keys, and signs certificates.

The authority signs the first certificate of each holder, and an issuer. The aggregator gets the issuer's key. With it,
it enrols invited boards, and renews the certificates of workers. TLS accepts nothing else that the issuer signs.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from neurofed.security.identity import Peer, Role, build_renewed_subject, build_role_prefix, build_subject

CA_DAYS = 3650
LEAF_DAYS = 365
_CLOCK_SKEW_MARGIN = timedelta(minutes=5)
"""Those of workers and issuers are valid from this time before their creation. Only an aggregator checks them."""
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
"""All other certificates are valid from this time. Boards check them, and a board without a battery may start here."""
_DAY = timedelta(days=1)

PublicKey = ec.EllipticCurvePublicKey
PrivateKey = ec.EllipticCurvePrivateKey


def new_key() -> PrivateKey:
    """A new key on the curve P-256, which every TLS library supports."""
    return ec.generate_private_key(ec.SECP256R1())


def key_pem(key: PrivateKey) -> bytes:
    """A private key as PEM."""
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def cert_pem(certificate: x509.Certificate) -> bytes:
    """A certificate as PEM."""
    return certificate.public_bytes(serialization.Encoding.PEM)


def fingerprint(certificate: x509.Certificate) -> str:
    """SHA-256 of a certificate, for manual comparison."""
    return f"sha256:{certificate.fingerprint(hashes.SHA256()).hex()}"


def get_issue_time(certificate: x509.Certificate) -> datetime:
    """When the certificate of a worker or an issuer was signed."""
    return certificate.not_valid_before_utc + _CLOCK_SKEW_MARGIN


def get_lifetime(certificate: x509.Certificate) -> timedelta:
    """The time from a certificate's signing to its expiry."""
    return certificate.not_valid_after_utc - get_issue_time(certificate)


def fits_slow_clocks(certificate: x509.Certificate) -> bool:
    """Whether a certificate is valid also for a clock that is far behind. Those of earlier versions are not."""
    return certificate.not_valid_before_utc <= _EPOCH


def is_signed_by(certificate: x509.Certificate, signer: x509.Certificate) -> bool:
    """Whether a certificate has the signature of another one's key."""
    try:
        certificate.verify_directly_issued_by(signer)
    except (ValueError, TypeError, InvalidSignature):
        return False
    return True


def accepts_issuer(authority: x509.Certificate, issuer: x509.Certificate) -> bool:
    """Whether TLS accepts an issuer below an authority. Authorities of earlier versions allow none."""
    try:
        constraints = authority.extensions.get_extension_for_class(x509.BasicConstraints).value
    except x509.ExtensionNotFound:
        return False
    return constraints.path_length != 0 and is_signed_by(issuer, authority)


@dataclass(frozen=True, slots=True)
class CertificateAuthority:
    """A certificate authority, or its issuer.

    Attributes:
        certificate: the CA certificate, which all parties trust, or the issuer's.
        key: the key that signs certificates.
    """

    certificate: x509.Certificate
    key: PrivateKey

    @classmethod
    def create(cls, days: float = CA_DAYS, key: PrivateKey | None = None) -> CertificateAuthority:
        """A new authority. With the `key` of an earlier one, both certificates verify what either has signed."""
        key = key or new_key()
        subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "neurofed CA")])
        builder = (
            _start_certificate(subject, subject, key.public_key(), days, backdate=True)
            .add_extension(x509.BasicConstraints(ca=True, path_length=1), critical=True)
            .add_extension(_build_key_usage(signs_certificates=True), critical=True)
        )
        return cls(builder.sign(key, hashes.SHA256()), key)

    @property
    def days_left(self) -> float:
        """Days until the certificate expires."""
        return (self.certificate.not_valid_after_utc - datetime.now(UTC)) / _DAY

    def create_issuer(self, key: PrivateKey) -> CertificateAuthority:
        """An issuer that lasts as long as this authority. It can sign only clients, and only with the role worker."""
        subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "neurofed issuer of workers")])
        only_workers = x509.NameConstraints([x509.DirectoryName(build_role_prefix(Role.WORKER))], None)
        builder = (
            _start_certificate(subject, self.certificate.subject, key.public_key(), self.days_left)
            .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
            .add_extension(_build_key_usage(signs_certificates=True), critical=True)
            .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH]), critical=False)
            .add_extension(only_workers, critical=True)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(self.key.public_key()), critical=False)
        )
        return CertificateAuthority(builder.sign(self.key, hashes.SHA256()), key)

    def issue(
        self, role: Role, name: str, key: PublicKey, hosts: Sequence[str] = (), days: float = LEAF_DAYS
    ) -> x509.Certificate:
        """Sign a certificate.

        Args:
            role: role of the holder. Only a server's certificate can accept calls; it cannot make calls.
            name: name of the holder.
            key: the holder's public key.
            hosts: host names and IP addresses of the server.
            days: how long the certificate is valid.

        Returns:
            The certificate.
        """
        usage = ExtendedKeyUsageOID.SERVER_AUTH if role is Role.SERVER else ExtendedKeyUsageOID.CLIENT_AUTH
        names = [*map(_host_to_general_name, hosts)]
        return self._sign(build_subject(role, name), usage, key, names, days, backdate=role is not Role.WORKER)

    def enrol(self, name: str, key: PublicKey) -> x509.Certificate:
        """Sign the first certificate of a worker, as an issuer."""
        return self._sign_worker(build_subject(Role.WORKER, name), name, key, LEAF_DAYS)

    def renew(self, peer: Peer, key: PublicKey, lifetime: timedelta) -> x509.Certificate:
        """Sign the next certificate of a worker."""
        return self._sign_worker(build_renewed_subject(peer), peer.name, key, lifetime / _DAY)

    def _sign_worker(self, subject: x509.Name, name: str, key: PublicKey, days: float) -> x509.Certificate:
        # Below name constraints, gRPC refuses a certificate without an alternative name
        names = [x509.UniformResourceIdentifier(f"urn:neurofed:worker:{name}")]
        return self._sign(subject, ExtendedKeyUsageOID.CLIENT_AUTH, key, names, days)

    def _sign(
        self,
        subject: x509.Name,
        usage: x509.ObjectIdentifier,
        key: PublicKey,
        names: Sequence[x509.GeneralName],
        days: float,
        *,
        backdate: bool = False,
    ) -> x509.Certificate:
        authority = x509.AuthorityKeyIdentifier.from_issuer_public_key(self.key.public_key())
        builder = (
            _start_certificate(subject, self.certificate.subject, key, days, backdate=backdate)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(_build_key_usage(signs_certificates=False), critical=True)
            .add_extension(x509.ExtendedKeyUsage([usage]), critical=False)
            .add_extension(authority, critical=False)
        )
        if names:
            builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
        return builder.sign(self.key, hashes.SHA256())


def _start_certificate(
    subject: x509.Name, issuer: x509.Name, key: PublicKey, days: float, *, backdate: bool = False
) -> x509.CertificateBuilder:
    now = datetime.now(UTC)
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(_EPOCH if backdate else now - _CLOCK_SKEW_MARGIN)
        .not_valid_after(now + timedelta(days=days))
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
    )


def _build_key_usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signs_certificates,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _host_to_general_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)
