"""Join tokens: the worker's file, and the aggregator's store, which has only hashes."""

from __future__ import annotations

import hashlib
import itertools
import json
import logging
import re
import secrets
from collections.abc import Container, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

from neuro_engine.nesting import parse_json
from neurofed.errors import CredentialsError, TokenError
from neurofed.security.identity import NAME_PATTERN
from neurofed.security.private import read_secret, write_private

_LOG = logging.getLogger(__name__)
NEW_TOKEN_ADVICE = "create a new one with `neurofed invite` or `neurofed provision token`"  # noqa: S105 (no secret)
_SERIAL_DIGITS = 32
_STEM_CHARS = 58
"""A name with a number after it must stay within 64 characters."""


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
            fields = parse_json(read_secret(path, "a join token"))
            token = cls(**fields)
        except (ValueError, TypeError):
            token = None
        if token is None or not all(isinstance(value, str) for value in asdict(token).values()):
            raise CredentialsError(f"{path} is not a token file: create one with `neurofed provision token`")
        return token


@dataclass(frozen=True, slots=True)
class TokenRecord:
    """What an aggregator knows of a token.

    Attributes:
        token_hash: the hash of its secret.
        name: name of its worker. With several uses, it only names the token. Empty for an upgrade of boards.
        expires: time when it expires.
        uses: how many workers can enrol with it.
        holders: the names of those that have, by the fingerprint of their key.
        installer_sha256: digest of the installer that its hash lets a board download; empty if there is none.
        arguments: the options with which that installer runs.
        package_key: the key of the packages in that installer; empty if it has none.
    """

    token_hash: str
    name: str
    expires: datetime
    uses: int = 1
    holders: Mapping[str, str] = field(default_factory=dict)
    installer_sha256: str = ""
    arguments: tuple[str, ...] = ()
    package_key: str = ""

    @property
    def serial(self) -> str:
        """Its number in a list of revoked certificates, which withdraws it. A download needs the whole hash."""
        return self.token_hash[:_SERIAL_DIGITS].lstrip("0")

    @property
    def title(self) -> str:
        """The name under which an operator sees it, and withdraws it."""
        return self.name or "upgrade"

    @property
    def is_spent(self) -> bool:
        """Whether no further worker can enrol with it."""
        return len(self.holders) >= self.uses

    @property
    def has_expired(self) -> bool:
        """Whether its time is over."""
        return datetime.now(UTC) > self.expires

    def is_open(self, revoked: Container[str]) -> bool:
        """Whether a board can still use it, to enrol or to upgrade."""
        return not (self.is_spent or self.has_expired or self.serial in revoked)


def hash_secret(secret: str) -> str:
    """The hash under which an aggregator knows a token."""
    return hashlib.sha256(secret.encode()).hexdigest()


class TokenStore:
    """The tokens of an aggregator: one file for each, named after the hash of its secret.

    Args:
        folder: folder of the files. A token is valid as soon as its file exists.
    """

    def __init__(self, folder: Path) -> None:
        self._folder = folder

    def new(
        self,
        name: str,
        lifetime: timedelta,
        ca: str,
        *,
        uses: int = 1,
        installer_sha256: str = "",
        arguments: Sequence[str] = (),
        package_key: str = "",
    ) -> JoinToken:
        """Create a token. `TokenRecord` explains the arguments."""
        expires = (datetime.now(UTC) + lifetime).replace(microsecond=0)
        secret = secrets.token_urlsafe(32)
        installer = installer_sha256, tuple(arguments), package_key
        self._write(TokenRecord(hash_secret(secret), name, expires, uses, {}, *installer))
        return JoinToken(name, secret, expires.isoformat(), ca)

    def find(self, token_hash: str) -> TokenRecord | None:
        """The record of a token; None if there is none, or if it is damaged. `token_hash` must be hexadecimal."""
        try:
            return self._read(token_hash)
        except (OSError, ValueError):
            return None

    def list_records(self) -> list[TokenRecord]:
        """All tokens, also the spent and expired ones, in the order of their expiry."""
        found = (self.find(path.stem) for path in self._folder.glob("*.json"))
        return sorted(filter(None, found), key=lambda record: record.expires)

    def redeem(
        self, secret: str, name: str, key: str, taken: Container[str] = (), revoked: Container[str] = ()
    ) -> TokenRecord:
        """Use a token. The same key can use it again, and keeps its name.

        Args:
            secret: the token's secret.
            name: the name that the worker asks for.
            key: fingerprint of the worker's public key.
            taken: names that a token with several uses does not give. Its worker then gets a number after its name.
            revoked: the list of revoked certificates.

        Returns:
            The record, whose `holders` have the worker's name.

        Raises:
            TokenError: if the token is not valid.
        """
        record = self._require(secret)
        if record.uses == 1 and record.name != name:
            raise TokenError(f"the join token belongs to the worker {record.name!r}, not to {name!r}")
        if record.is_spent and key not in record.holders:
            raise TokenError(f"the join token was already used{describe_uses(record)}: {NEW_TOKEN_ADVICE}")
        if record.has_expired:
            raise TokenError(f"the join token expired at {record.expires.isoformat()}: {NEW_TOKEN_ADVICE}")
        if key in record.holders:
            return record
        if record.serial in revoked:
            raise TokenError(f"an operator has withdrawn the join token: {NEW_TOKEN_ADVICE}")
        if record.uses > 1:
            name = _choose_free_name(name, taken)
        record = replace(record, holders={**record.holders, key: name})
        self._write(record)
        return record

    def _require(self, secret: str) -> TokenRecord:
        try:
            return self._read(hash_secret(secret))
        except FileNotFoundError:
            raise TokenError(f"the join token is unknown to this aggregator: {NEW_TOKEN_ADVICE}") from None
        except ValueError:
            _LOG.error("%s is damaged, so its join token is not valid", self._path(hash_secret(secret)))
            raise TokenError(f"the aggregator's record of the join token is damaged: {NEW_TOKEN_ADVICE}") from None

    def _path(self, token_hash: str) -> Path:
        return self._folder / f"{token_hash}.json"

    def _read(self, token_hash: str) -> TokenRecord:
        entry = parse_json(self._path(token_hash).read_bytes())
        try:
            first_holder = {entry["used_by"]: entry["name"]} if entry["used_by"] else {}
            return TokenRecord(
                token_hash,
                entry["name"],
                datetime.fromisoformat(entry["expires"]),
                entry.get("uses", 1),
                entry.get("holders", first_holder),
                entry.get("installer_sha256", ""),
                tuple(entry.get("arguments", ())),
                entry.get("package_key", ""),
            )
        except (KeyError, TypeError) as error:
            raise ValueError(error) from None

    def _write(self, record: TokenRecord) -> None:
        first_key = next(iter(record.holders), "")
        entry: dict[str, object] = {"name": record.name, "expires": record.expires.isoformat(), "used_by": first_key}
        if record.installer_sha256:
            entry |= {"installer_sha256": record.installer_sha256, "arguments": record.arguments}
        if record.package_key:
            entry["package_key"] = record.package_key
        if record.uses > 1:
            entry |= {"uses": record.uses, "holders": record.holders}
        write_private(self._path(record.token_hash), json.dumps(entry).encode())


def describe_uses(record: TokenRecord) -> str:
    """The words that follow "already used"."""
    return f" by all of its {record.uses} boards" if record.uses > 1 else ""


def is_name_for(name: str, wanted: str) -> bool:
    """Whether `TokenStore.redeem` can give this name to a worker that asks for another."""
    numbered = rf"{re.escape(wanted[:_STEM_CHARS])}-[0-9]+"
    return name == wanted or bool(re.fullmatch(numbered, name))


def _choose_free_name(wanted: str, taken: Container[str]) -> str:
    """Boards from one image have one host name."""
    if not NAME_PATTERN.fullmatch(wanted):
        raise TokenError(f"the name {wanted[:100]!r} does not match {NAME_PATTERN.pattern}: rename the host")
    numbered = (f"{wanted[:_STEM_CHARS]}-{number}" for number in itertools.count(2))
    return next(name for name in itertools.chain([wanted], numbered) if name not in taken)
