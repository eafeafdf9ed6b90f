"""The folder of `neurofed provision`: an authority, and a folder of credentials for each party.

ca/               the authority, the issued certificates and the join tokens; keep it where certificates are made
server/           the aggregator's --tls-dir, with the issuer, the list of revoked certificates, and its invitations
worker-NAME/      a worker's --tls-dir
operator/ viewer/ the --tls-dir of users who start runs, and of users who watch them
"""

from __future__ import annotations

import ipaddress
import os
import re
import shlex
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import cast

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.types import CertificatePublicKeyTypes

from neurofed.errors import ConfigError, CredentialsError
from neurofed.security.ca import (
    CA_DAYS,
    LEAF_DAYS,
    CertificateAuthority,
    PublicKey,
    accepts_issuer,
    cert_pem,
    fingerprint,
    fits_slow_clocks,
    get_lifetime,
    is_signed_by,
    key_pem,
    new_key,
)
from neurofed.security.credentials import read_certificate, read_key
from neurofed.security.file_names import (
    CA_FILE,
    CERT_FILE,
    HOLDERS_FILE,
    ISSUER_CERT_FILE,
    ISSUER_KEY_FILE,
    KEY_FILE,
    REVOKED_FILE,
)
from neurofed.security.identity import NAME_PATTERN, Peer, Role, get_serial, identify_peer, read_hosts
from neurofed.security.invitations import InvitationFolder
from neurofed.security.private import write_private
from neurofed.security.revocation import add_serials, read_serials
from neurofed.security.tokens import TokenRecord, TokenStore
from neurofed.storage.files import convert_write_errors
from neurofed.storage.modes import SECRET, to_folder_mode
from neurofed.storage.whole_folders import build_folder, build_or_add_to_folder

CA_KEY_FILE = "ca.key"
_RENEW_WITHIN_DAYS = 365
"""`Pki.renew` replaces a long-lived certificate that has less time left."""
_HOST_PATTERN = re.compile(
    r"(?=.{1,253}$)[A-Za-z0-9]([A-Za-z0-9-]*[A-Za-z0-9])?(\.[A-Za-z0-9]([A-Za-z0-9-]*[A-Za-z0-9])?)*"
)
_LOOPBACK_HOSTS = ("localhost", "127.0.0.1", "::1")


class CaFolder:
    """An authority on disk.

    Args:
        folder: contains its certificate, its key, the issued certificates and the join tokens.

    Raises:
        CredentialsError: if there is no authority, or other users can read its key.
    """

    def __init__(self, folder: Path) -> None:
        self._folder, self._issued = folder, folder / "issued"
        self.tokens = TokenStore(folder / "tokens")
        self._authority = CertificateAuthority(read_certificate(folder / CA_FILE), read_key(folder / CA_KEY_FILE))

    @property
    def pem(self) -> bytes:
        """The authority's certificate."""
        return cert_pem(self._authority.certificate)

    @property
    def fingerprint(self) -> str:
        """SHA-256 of the authority's certificate."""
        return fingerprint(self._authority.certificate)

    @property
    def authority(self) -> CertificateAuthority:
        """Its certificate and key."""
        return self._authority

    def extend(self) -> None:
        """Sign the authority's certificate again, for the same key. All certificates stay valid."""
        self._authority = CertificateAuthority.create(CA_DAYS, self._authority.key)
        write_private(self._folder / CA_FILE, self.pem)

    def issue(
        self, role: Role, name: str, key: PublicKey, hosts: Sequence[str] = (), days: float = LEAF_DAYS
    ) -> x509.Certificate:
        """Sign a certificate, and keep a copy for a later revocation; see `Authority.issue`."""
        certificate = self._authority.issue(role, name, key, hosts, days)
        write_private(self._issued / f"{get_serial(certificate)}.crt", cert_pem(certificate))
        return certificate

    def list_issued(self) -> list[Peer]:
        """The holders of all certificates, by role, name and time."""
        peers = map(identify_peer, self.read_issued())
        return sorted((p for p in peers if p), key=lambda p: (p.role, p.name, p.expires, p.serial))

    def read_issued(self) -> list[x509.Certificate]:
        """All certificates. Those of workers are in the order of their signing."""
        return sorted(map(read_certificate, self._issued.glob("*.crt")), key=lambda one: one.not_valid_before_utc)


class Pki:
    """The whole folder.

    Args:
        root: the folder, made by `create`.

    Raises:
        CredentialsError: if `create` has not made it.
    """

    def __init__(self, root: Path) -> None:
        if not os.path.lexists(root / "ca") and (not root.exists() or os.access(root, os.X_OK)):
            raise CredentialsError(
                f"{root} has no certificate authority: check the path, or create one with `neurofed provision init "
                f"{shlex.quote(str(root))} --host HOST`, where HOST is the name of the aggregator"
            )
        self._root = root
        self.ca = CaFolder(root / "ca")

    @classmethod
    def create(cls, root: Path, hosts: Sequence[str], workers: Iterable[str], days: float | None = None) -> Pki:
        """Create an authority, and certificates for a server, an operator, a viewer and the workers.

        Args:
            root: the new folder. After an error it does not exist.
            hosts: host names and IP addresses of the aggregator, besides the loopback ones.
            workers: names of the workers.
            days: how long the certificates are valid; see `issue`.

        Returns:
            An object for the folder.

        Raises:
            ConfigError: if the folder has files already, or a name or host is not valid.
            StorageError: if the folder cannot be written.
        """
        if root.exists() and not (root.is_dir() and not any(root.iterdir())):
            raise ConfigError(
                f"{root} exists and is not an empty folder: `neurofed provision issue` adds a certificate to it. For a "
                "new federation, choose another folder"
            )
        if root.resolve() == Path.cwd():  # replacing it would leave the user's shell in a deleted folder
            raise ConfigError(f"{root} is the current folder, which would be replaced: give the name of a new folder")
        with build_folder(root, SECRET) as draft, convert_write_errors(root):
            draft.chmod(to_folder_mode(SECRET))  # also if an empty folder was open to others
            authority = CertificateAuthority.create()
            write_private(draft / "ca" / CA_FILE, cert_pem(authority.certificate))
            write_private(draft / "ca" / CA_KEY_FILE, key_pem(authority.key))
            pki = cls(draft)
            pki.issue(Role.SERVER, Role.SERVER, hosts, days=days)
            add_serials(draft / "server" / REVOKED_FILE, {})
            for role, name in ((Role.OPERATOR, "operator"), (Role.VIEWER, "viewer")):
                pki.issue(role, name, days=days)
            for name in workers:
                pki.issue(Role.WORKER, name, days=days)
        return cls(root)

    def folder_of(self, role: Role, name: str) -> Path:
        """The folder of a holder's credentials."""
        return self._root / (role if name == role and role is not Role.WORKER else f"{role}-{name}")

    def issue(
        self,
        role: Role,
        name: str,
        hosts: Sequence[str] = (),
        *,
        renew: bool = False,
        days: float | None = None,
        relay: bool = False,
    ) -> Path:
        """Make a folder of credentials, or renew the certificate in an existing one for the same key.

        Args:
            role: role of the holder.
            name: name of the holder.
            hosts: host names and IP addresses of a server, besides the loopback addresses. A renewed certificate
                without `hosts` keeps the old ones.
            renew: replace the certificate in an existing folder.
            days: how long the certificate is valid. None means a year for workers, which renew it, and for named users;
                for servers, `operator` and `viewer`, it means as long as the authority.
            relay: give a server an issuer, as the one named `server` has.

        Returns:
            The folder.

        Raises:
            ConfigError: if a name or host is not valid, or if there is a certificate without `renew`, or none or a
                revoked one with it.
        """
        _require_valid_name(name)
        folder = self.folder_of(role, name)
        if renew and not (folder / CERT_FILE).exists():
            hint = "; a worker that joined with a token needs a new token" if role is Role.WORKER else ""
            raise ConfigError(f"{folder} has no certificate to renew: issue one without --renew{hint}")
        if not renew and (folder / CERT_FILE).exists():
            raise ConfigError(f"{folder} already has a certificate: renew it with --renew")
        if hosts and role is not Role.SERVER:
            raise ConfigError(f"--host is only for the role server, not for {role}: remove it")
        if relay and role is not Role.SERVER:
            raise ConfigError(f"--relay is only for the role server, not for {role}: remove it")
        old = identify_peer(read_certificate(folder / CERT_FILE)) if renew else None
        if old and {old.serial, old.first_serial} & self.list_revoked():
            raise ConfigError(
                f"the certificate in {folder} is revoked: delete the folder, and issue one with a new key"
            )
        if days is None:
            days = self.ca.authority.days_left if _is_long_lived(role, name) else LEAF_DAYS
        if role is Role.SERVER:
            hosts = _choose_server_hosts(hosts, folder / CERT_FILE)
        key = read_key(folder / KEY_FILE) if renew else new_key()
        with build_or_add_to_folder(folder, SECRET) as draft:
            if role is Role.SERVER and (relay or (name == role and not renew)):
                self._write_issuer(draft)
            certificate = self.ca.issue(role, name, key.public_key(), hosts, days)
            write_private(draft / CA_FILE, self.ca.pem)
            write_private(draft / KEY_FILE, key_pem(key))
            write_private(draft / CERT_FILE, cert_pem(certificate))
        if role is not Role.WORKER:
            self._write_holders()
        return folder

    def renew(self, days: float | None = None) -> list[Path]:
        """Renew what is due, for the same keys. A folder of an earlier version gets its issuer and start dates.

        The authority and the certificates that last as long are due in their last year, and a worker's certificate in
        the second half of its lifetime. Revoked certificates and those of named users stay as they are.

        Args:
            days: how long the certificates of servers, `operator` and `viewer` are valid; None: as the authority.

        Returns:
            The folders that have changed.

        Raises:
            ConfigError: if the aggregator's folder is missing.
        """
        aggregator, changed = self.folder_of(Role.SERVER, Role.SERVER), []
        if not (aggregator / CERT_FILE).exists():
            raise ConfigError(f"{aggregator} has no certificate: copy the aggregator's --tls-dir there")
        authority = self.ca.authority
        is_outdated = not (self._has_current_issuer(aggregator) and fits_slow_clocks(authority.certificate))
        if authority.days_left < _RENEW_WITHIN_DAYS or is_outdated:
            self.ca.extend()
            changed.append(self._root / "ca")
        for folder, peer, certificate in self._list_holders():
            before = _read_public_files(folder)
            write_private(folder / CA_FILE, self.ca.pem)
            renews_workers = folder == aggregator or (folder / ISSUER_KEY_FILE).exists()
            if renews_workers and (is_outdated or not self._has_current_issuer(folder)):
                self._write_issuer(folder)  # a newer issuer makes the workers fetch the authority's certificate
            days_left = (peer.expires - datetime.now(UTC)) / timedelta(days=1)
            lifetime_days = get_lifetime(certificate) / timedelta(days=1)
            if peer.role is Role.WORKER and days_left < lifetime_days / 2:
                self._sign_again(folder, peer, certificate, lifetime_days)
            elif _is_long_lived(peer.role, peer.name) and days_left < _RENEW_WITHIN_DAYS:
                self._sign_again(folder, peer, certificate, self.ca.authority.days_left if days is None else days)
            elif _is_long_lived(peer.role, peer.name) and not fits_slow_clocks(certificate):
                self._sign_again(folder, peer, certificate, days_left)
            if _read_public_files(folder) != before:
                changed.append(folder)
        self._write_holders()
        return changed

    def _sign_again(self, folder: Path, peer: Peer, certificate: x509.Certificate, days: float) -> None:
        """Renew a certificate. This needs no private key, which may have been moved to its holder."""
        key, hosts = cast(PublicKey, certificate.public_key()), read_hosts(cert_pem(certificate))
        write_private(folder / CERT_FILE, cert_pem(self.ca.issue(peer.role, peer.name, key, hosts, days)))

    def _list_holders(self) -> list[tuple[Path, Peer, x509.Certificate]]:
        """The folders of credentials, without those whose key had a certificate that is revoked."""
        revoked_keys = self._list_revoked_keys()
        found = [(path.parent, read_certificate(path)) for path in sorted(self._root.glob(f"*/{CERT_FILE}"))]
        return [
            (folder, peer, certificate)
            for folder, certificate in found
            if (peer := identify_peer(certificate))
            and is_signed_by(certificate, self.ca.authority.certificate)  # not a worker's own renewal
            and certificate.public_key() not in revoked_keys
        ]

    def has_revoked_key(self, worker: str) -> bool:
        """Whether a worker has a folder, and a certificate for its key is revoked."""
        path = self.folder_of(Role.WORKER, worker) / CERT_FILE
        return path.exists() and read_certificate(path).public_key() in self._list_revoked_keys()

    def _list_revoked_keys(self) -> list[CertificatePublicKeyTypes]:
        revoked = self.list_revoked()
        return [one.public_key() for one in self.ca.read_issued() if get_serial(one) in revoked]

    def _has_current_issuer(self, folder: Path) -> bool:
        """Whether a folder has an issuer that the authority accepts, and that lasts as long."""
        if not (folder / ISSUER_CERT_FILE).exists() or not (folder / ISSUER_KEY_FILE).exists():
            return False
        authority, issuer = self.ca.authority.certificate, read_certificate(folder / ISSUER_CERT_FILE)
        gap = authority.not_valid_after_utc - issuer.not_valid_after_utc
        return accepts_issuer(authority, issuer) and gap < timedelta(days=1)

    def _write_issuer(self, folder: Path) -> None:
        """Create an issuer, or renew the folder's for the same key."""
        path = folder / ISSUER_KEY_FILE
        issuer = self.ca.authority.create_issuer(read_key(path) if path.exists() else new_key())
        write_private(path, key_pem(issuer.key))
        write_private(folder / ISSUER_CERT_FILE, cert_pem(issuer.certificate))

    def _write_holders(self) -> None:
        """Give the aggregator the certificates of servers and users, so that it can warn before they expire."""
        pems = [cert_pem(certificate) for _, peer, certificate in self._list_holders() if peer.role is not Role.WORKER]
        write_private(self.folder_of(Role.SERVER, Role.SERVER) / HOLDERS_FILE, b"".join(pems))

    def token(self, name: str, lifetime: timedelta, path: Path) -> None:
        """Create a join token for a worker, and write it to a file.

        Raises:
            ConfigError: if the name is not valid, or the file exists already.
        """
        _require_valid_name(name)
        if path.exists():
            raise ConfigError(f"{path} already exists: choose another file")
        self.ca.tokens.new(name, lifetime, self.ca.pem.decode()).write(path)

    def revoke(self, names: Iterable[str]) -> list[Peer]:
        """Add certificates, and tokens that can still be used, to the server's list of revoked ones.

        Args:
            names: serial numbers, or names, which mean all their certificates and tokens. A token that a holder has
                used ends too, because the holder could use it again.

        Returns:
            The holders of the newly revoked certificates.

        Raises:
            ConfigError: if there is no certificate or token for a name.
        """
        issued, tokens = self.list_issued(), self.list_open_tokens()
        wanted = list(names)
        known = {peer.name for peer in issued} | {token.name for token in tokens}
        for name in wanted:
            if name not in known and not any(name == peer.serial for peer in issued):
                raise ConfigError(
                    f"no certificate has the name or serial number {name!r} (known names: {', '.join(sorted(known))})"
                )
        path = self._root / "server" / REVOKED_FILE
        listed = read_serials(path) if path.exists() else frozenset()  # relays get only this file
        found = [p for p in issued if (p.name in wanted or p.serial in wanted) and p.serial not in listed]
        gone = {*wanted, *(peer.name for peer in found)}
        ended = (token for token in tokens if token.name in wanted or gone.intersection(token.holders.values()))
        withdrawn = {token.serial: f"invitation {token.name!r}" for token in ended}
        add_serials(path, {peer.serial: str(peer) for peer in found} | withdrawn)
        return found

    def list_open_tokens(self) -> list[TokenRecord]:
        """The join tokens and invitations with which a new worker can enrol."""
        revoked = self.list_revoked()
        stores = (self.ca.tokens, InvitationFolder(self._root / "server").tokens)
        return [
            record for store in stores for record in store.list_records() if record.name and record.is_open(revoked)
        ]

    def list_issued(self) -> list[Peer]:
        """The holders of the authority's certificates, and after them the boards that the aggregator has enrolled."""
        enrolled = map(identify_peer, InvitationFolder(self._root / "server").read_issued())
        return [*self.ca.list_issued(), *filter(None, enrolled)]

    def list_revoked(self) -> frozenset[str]:
        """The serial numbers on the server's list, and those that operators have removed through the aggregator."""
        paths = (self._root / "server" / REVOKED_FILE, InvitationFolder(self._root / "server").revoked_file)
        return frozenset().union(*(read_serials(path) for path in paths if path.exists()))


def _is_long_lived(role: Role, name: str) -> bool:
    """Whether a certificate lasts as long as the authority: the federation needs it, and it cannot renew itself."""
    return role is Role.SERVER or (role is not Role.WORKER and name == role)


def _read_public_files(folder: Path) -> list[bytes]:
    return [path.read_bytes() for path in sorted(folder.glob("*.crt")) if path.name != HOLDERS_FILE]


def _require_valid_name(name: str) -> None:
    if not NAME_PATTERN.fullmatch(name):
        raise ConfigError(f"invalid name {name!r}: use up to 64 letters, digits, '.', '_' or '-', such as board-1")


def _choose_server_hosts(hosts: Sequence[str], certificate: Path) -> list[str]:
    """The hosts for the server's certificate."""
    for host in hosts:
        if not _is_host(host):
            raise ConfigError(f"invalid host {host!r}: give a host name or an IP address, without a port")
    if not hosts and certificate.exists():
        return read_hosts(cert_pem(read_certificate(certificate)))
    return list(dict.fromkeys((*hosts, *_LOOPBACK_HOSTS)))


def _is_host(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return bool(_HOST_PATTERN.fullmatch(host)) and not host.replace(".", "").isdecimal()
    return True
