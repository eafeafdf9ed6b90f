"""One-time join tokens: the worker's file, and the aggregator's store, which has only hashes."""

from __future__ import annotations

import hashlib
import json
import logging
import secrets
from dataclasses import asdict, dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

from neurofed.errors import CredentialsError, TokenError
from neurofed.security.private import read_secret, write_private

_LOG = logging.getLogger(__name__)
NEW_TOKEN_ADVICE = "create a new one with `neurofed invite` or `neurofed provision token`"  # noqa: S105 (no secret)


@dataclass(frozen=True, slots=True)
class JoinToken:
    """The content of a worker's token file.

    Attributes:
        name: name of the worker.
        secret: the secret of the token.
        expires: time when it expires, in ISO 8601; empty if only the aggregator knows it.
        ca: PEM of the CA, to check the aggregator's certificate from the first call on.
    """

    name: str
    secret: str
    expires: str
    ca: str

    def has_expired_at(self, moment: datetime) -> bool:
        """Whether it had expired at this time. The aggregator judges a time that cannot be read."""
        try:
            return moment > datetime.fromisoformat(self.expires)
        except (ValueError, TypeError):
            return False

    def write(self, path: Path) -> None:
        """Write the worker's token file."""
        write_private(path, json.dumps(asdict(self), indent=1).encode())

    @classmethod
    def read(cls, path: Path) -> JoinToken:
        """Read a worker's token file.

        Raises:
            CredentialsError: if it is missing, malformed, or readable by other users.
        """
        try:
            fields = json.loads(read_secret(path, "a join token"))
            token = cls(**fields)
        except (ValueError, TypeError, RecursionError):
            token = None
        if token is None or not all(isinstance(value, str) for value in asdict(token).values()):
            raise CredentialsError(f"{path} is not a token file: create one with `neurofed provision token`")
        return token


@dataclass(frozen=True, slots=True)
class InstallerDownload:
    """The installer that a token's board may download.

    Attributes:
        sha256: the installer's digest.
        expires: time when the token expires.
        is_used: whether a worker has enrolled with the token.
    """

    sha256: str
    expires: datetime
    is_used: bool


def hash_secret(secret: str) -> str:
    """The hash under which an aggregator knows a token."""
    return hashlib.sha256(secret.encode()).hexdigest()


class TokenStore:
    """The valid tokens of an aggregator: one file for each, named after the hash of its secret.

    Args:
        folder: folder of the files. A token is valid as soon as its file exists.
    """

    def __init__(self, folder: Path) -> None:
        self._folder = folder

    def new(self, name: str, lifetime: timedelta, ca: str, installer_sha256: str = "") -> JoinToken:
        """Create a token. With `installer_sha256`, the token's hash also lets a board download that installer."""
        expires = (datetime.now(UTC) + lifetime).isoformat(timespec="seconds")
        token = JoinToken(name, secrets.token_urlsafe(32), expires, ca)
        entry = {"name": name, "expires": expires, "used_by": ""}
        if installer_sha256:
            entry["installer_sha256"] = installer_sha256
        self._write(self._path(token.secret), entry)
        return token

    def find_download(self, token_hash: str) -> InstallerDownload | None:
        """The download that belongs to a token; None if there is none. `token_hash` must be hexadecimal."""
        try:
            entry = json.loads((self._folder / f"{token_hash}.json").read_bytes())
            expires = datetime.fromisoformat(entry["expires"])
            return InstallerDownload(entry["installer_sha256"], expires, bool(entry["used_by"]))
        except (OSError, ValueError, KeyError, TypeError):
            return None

    def list_downloads(self) -> list[InstallerDownload]:
        """The downloads of all tokens, also the expired ones."""
        found = (self.find_download(path.stem) for path in self._folder.glob("*.json"))
        return [download for download in found if download]

    def redeem(self, secret: str, name: str, key: str) -> bool:
        """Use a token. After that it is valid only for the same key.

        Args:
            secret: the token's secret.
            name: name of the worker that uses it.
            key: fingerprint of the worker's public key.

        Returns:
            True at its first use.

        Raises:
            TokenError: if the token is not valid.
        """
        path = self._path(secret)
        try:
            entry: dict[str, str] = json.loads(path.read_bytes())
        except FileNotFoundError:
            raise TokenError(f"the join token is unknown to this aggregator: {NEW_TOKEN_ADVICE}") from None
        except ValueError:
            _LOG.error("%s is damaged, so its join token is not valid", path)
            raise TokenError(f"the aggregator's record of the join token is damaged: {NEW_TOKEN_ADVICE}") from None
        if entry["name"] != name:
            raise TokenError(f"the join token belongs to the worker {entry['name']!r}, not to {name!r}")
        if entry["used_by"] not in ("", key):
            raise TokenError(f"the join token was already used: {NEW_TOKEN_ADVICE}")
        if datetime.now(UTC) > datetime.fromisoformat(entry["expires"]):
            raise TokenError(f"the join token expired at {entry['expires']}: {NEW_TOKEN_ADVICE}")
        if not entry["used_by"]:
            self._write(path, {**entry, "used_by": key})
        return not entry["used_by"]

    def _path(self, secret: str) -> Path:
        return self._folder / f"{hash_secret(secret)}.json"

    @staticmethod
    def _write(path: Path, entry: dict[str, str]) -> None:
        write_private(path, json.dumps(entry).encode())
