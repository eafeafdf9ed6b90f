"""The folder of `neurofed provision`: an authority, and a folder of credentials for each party.

ca/               the authority, the issued certificates and the join tokens; keep it where certificates are made
server/           the aggregator's --tls-dir, with the list of revoked certificates
worker-NAME/      a worker's --tls-dir
operator/ viewer/ the --tls-dir of users who start runs, and of users who watch them
"""

from __future__ import annotations

import ipaddress
import re
import tempfile
from collections.abc import Iterable, Sequence
from datetime import timedelta
from pathlib import Path

from cryptography import x509

from neurofed.errors import ConfigError, CredentialsError
from neurofed.security.ca import LEAF_DAYS, CertificateAuthority, PublicKey, cert_pem, fingerprint, key_pem, new_key
from neurofed.security.credentials import read_certificate, read_key
from neurofed.security.identity import NAME_PATTERN, Peer, Role, get_serial, identify_peer, read_hosts
from neurofed.security.options import CA_FILE, CERT_FILE, KEY_FILE, REVOKED_FILE
from neurofed.security.private import make_folder, write_private
from neurofed.security.revocation import read_serials
from neurofed.security.tokens import TokenStore
from neurofed.storage.files import convert_write_errors
from neurofed.storage.text_files import read_text

CA_KEY_FILE = "ca.key"
_HOST_PATTERN = re.compile(
    r"(?=.{1,253}$)[A-Za-z0-9]([A-Za-z0-9-]*[A-Za-z0-9])?(\.[A-Za-z0-9]([A-Za-z0-9-]*[A-Za-z0-9])?)*"
)
_LOOPBACK_HOSTS = ("localhost", "127.0.0.1", "::1")
_REVOKED_FILE_HEADER = "# One revoked serial number per line. The aggregator reads this file again after each change.\n"


class CaFolder:
    """An authority on disk.

    Args:
        folder: contains its certificate, its key, the issued certificates and the join tokens.

    Raises:
        CredentialsError: if there is no authority, or other users can read its key.
    """

    def __init__(self, folder: Path) -> None:
        self._issued = folder / "issued"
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

    def issue(
        self, role: Role, name: str, key: PublicKey, hosts: Sequence[str] = (), days: int = LEAF_DAYS
    ) -> x509.Certificate:
        """Sign a certificate, and keep a copy for a later revocation; see `Authority.issue`."""
        certificate = self._authority.issue(role, name, key, hosts, days)
        write_private(self._issued / f"{get_serial(certificate)}.crt", cert_pem(certificate))
        return certificate

    def list_issued(self) -> list[Peer]:
        """The holders of all certificates, by role, name and time."""
        peers = (identify_peer(read_certificate(path)) for path in self._issued.glob("*.crt"))
        return sorted((p for p in peers if p), key=lambda p: (p.role, p.name, p.expires, p.serial))


class Pki:
    """The whole folder.

    Args:
        root: the folder, made by `create`.

    Raises:
        CredentialsError: if `create` has not made it.
    """

    def __init__(self, root: Path) -> None:
        self._root = root
        self.ca = CaFolder(root / "ca")

    @classmethod
    def create(cls, root: Path, hosts: Sequence[str], workers: Iterable[str], days: int = LEAF_DAYS) -> Pki:
        """Create an authority, and certificates for a server, an operator, a viewer and the workers.

        Args:
            root: the new folder. After an error it does not exist.
            hosts: host names and IP addresses of the aggregator, besides the loopback ones.
            workers: names of the workers.
            days: how long the certificates are valid.

        Returns:
            An object for the folder.

        Raises:
            ConfigError: if the folder has files already, or a name or host is not valid.
            StorageError: if the folder cannot be written.
        """
        if root.exists() and not (root.is_dir() and not any(root.iterdir())):
            raise ConfigError(f"{root} exists and is not an empty folder: choose another folder")
        if root.resolve() == Path.cwd():  # replacing it would leave the user's shell in a deleted folder
            raise ConfigError(f"{root} is the current folder, which would be replaced: give the name of a new folder")
        parent = root.absolute().parent
        make_folder(parent)
        with convert_write_errors(root), tempfile.TemporaryDirectory(prefix=f".{root.name}.", dir=parent) as temporary:
            draft = Path(temporary) / "pki"
            authority = CertificateAuthority.create()
            write_private(draft / "ca" / CA_FILE, cert_pem(authority.certificate))
            write_private(draft / "ca" / CA_KEY_FILE, key_pem(authority.key))
            pki = cls(draft)
            pki.issue(Role.SERVER, Role.SERVER, hosts, days=days)
            write_private(draft / "server" / REVOKED_FILE, _REVOKED_FILE_HEADER.encode())
            for role, name in ((Role.OPERATOR, "operator"), (Role.VIEWER, "viewer")):
                pki.issue(role, name, days=days)
            for name in workers:
                pki.issue(Role.WORKER, name, days=days)
            draft.replace(root)
        return cls(root)

    def folder_of(self, role: Role, name: str) -> Path:
        """The folder of a holder's credentials."""
        return self._root / (role if name == role and role is not Role.WORKER else f"{role}-{name}")

    def issue(
        self, role: Role, name: str, hosts: Sequence[str] = (), *, renew: bool = False, days: int = LEAF_DAYS
    ) -> Path:
        """Make a folder of credentials, or renew the certificate in an existing one for the same key.

        Args:
            role: role of the holder.
            name: name of the holder.
            hosts: host names and IP addresses of a server, besides the loopback addresses. A renewed certificate
                without `hosts` keeps the old ones.
            renew: replace the certificate in an existing folder.
            days: how long the certificate is valid.

        Returns:
            The folder.

        Raises:
            ConfigError: if a name or host is not valid, or if there is a certificate without `renew`, or none with it.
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
        if role is Role.SERVER:
            hosts = _choose_server_hosts(hosts, folder / CERT_FILE)
        key = read_key(folder / KEY_FILE) if renew else new_key()
        certificate = self.ca.issue(role, name, key.public_key(), hosts, days)
        write_private(folder / CA_FILE, self.ca.pem)
        write_private(folder / KEY_FILE, key_pem(key))
        write_private(folder / CERT_FILE, cert_pem(certificate))
        return folder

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
        """Add certificates to the server's list of revoked ones.

        Args:
            names: serial numbers, or names, which mean all their certificates.

        Returns:
            The holders of the newly revoked certificates.

        Raises:
            ConfigError: if there is no certificate for a name.
        """
        issued, wanted = self.ca.list_issued(), list(names)
        for name in wanted:
            if not any(name in (peer.name, peer.serial) for peer in issued):
                known = ", ".join(sorted({peer.name for peer in issued}))
                raise ConfigError(f"no certificate has the name or serial number {name!r} (known names: {known})")
        revoked = self.list_revoked()
        found = [p for p in issued if (p.name in wanted or p.serial in wanted) and p.serial not in revoked]
        path = self._root / "server" / REVOKED_FILE
        old = (
            read_text(path, "a list of revoked certificates", CredentialsError)
            if path.exists()
            else _REVOKED_FILE_HEADER
        )
        lines = [*old.removesuffix("\n").split("\n"), *(f"{peer.serial}  # {peer}" for peer in found)]
        write_private(path, "".join(f"{line}\n" for line in lines).encode())
        return found

    def list_revoked(self) -> frozenset[str]:
        """The serial numbers on the server's list."""
        path = self._root / "server" / REVOKED_FILE
        return read_serials(path) if path.exists() else frozenset()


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
