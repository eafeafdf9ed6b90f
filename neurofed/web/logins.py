"""The logins of a page. Each has its own cookie, so that Log out ends it for all who have a copy."""

from __future__ import annotations

import hashlib
import hmac
import json
import logging
import secrets
from collections.abc import Mapping
from pathlib import Path
from typing import Final, NamedTuple

from neurofed.errors import ConfigError, StorageError
from neurofed.security.identity import Role
from neurofed.security.private import write_private
from neurofed.storage.files import convert_write_errors
from neurofed.storage.text_files import read_json

_LOG = logging.getLogger(__name__)
LOGINS_FILE: Final = "logins.json"
MAX_LOGINS: Final = 200
"""For each token, so that a viewer cannot push out an operator. A further login ends the oldest."""


class Caller(NamedTuple):
    """Who sends a request. `person` is the same for all requests of one login, or with one bearer token."""

    role: Role
    person: str


class Logins:
    """Knows who a token or a cookie stands for. Use it in the event loop.

    Args:
        tokens: the valid tokens with their roles. The logins of any other token have ended.
        file: keeps the logins over a restart. It has only digests, with which nobody can log in.
    """

    def __init__(self, tokens: Mapping[str, Role], file: Path | None = None) -> None:
        self._roles = {_digest(token): role for token, role in tokens.items()}
        self._file = file
        stored = _read_logins(file) if file and file.exists() else {}
        self._logins = {cookie: token for cookie, token in stored.items() if token in self._roles}
        """The digest of each login's token by that of its cookie, the oldest first."""

    @property
    def has_tokens(self) -> bool:
        """Whether callers need a token."""
        return bool(self._roles)

    def find_by_token(self, token: str) -> Caller | None:
        """The caller with a token; None if it is not valid."""
        digest = _digest(token)
        return Caller(self._roles[digest], digest) if digest in self._roles else None

    def find_by_cookie(self, cookie: str) -> Caller | None:
        """The caller with a cookie; None if its login has ended."""
        digest = _digest(cookie)
        return Caller(self._roles[self._logins[digest]], digest) if digest in self._logins else None

    def begin(self, token: str) -> str:
        """Log in with a valid token. Returns the cookie."""
        cookie, own = secrets.token_hex(32), _digest(token)
        self._logins[_digest(cookie)] = own
        for oldest in [login for login, its_token in self._logins.items() if its_token == own][:-MAX_LOGINS]:
            del self._logins[oldest]
        try:
            self._save()
        except StorageError as error:
            _LOG.warning("a login will not outlast a restart: %s", error)
        return cookie

    def end(self, caller: Caller) -> None:
        """Log out.

        Raises:
            StorageError: if the disk is read-only, so that a restart would bring the login back.
        """
        if self._logins.pop(caller.person, None) is None or self._file is None:
            return
        try:
            self._save()
        except StorageError:  # a full disk can still delete, which ends all logins at the next start
            with convert_write_errors(self._file):
                self._file.unlink(missing_ok=True)

    def _save(self) -> None:
        if self._file:
            write_private(self._file, json.dumps(self._logins).encode())


def _read_logins(file: Path) -> dict[str, str]:
    try:
        return {str(cookie): str(token) for cookie, token in read_json(file).items()}
    except (ConfigError, AttributeError) as error:
        _LOG.warning("%s is damaged, so everybody has to log in again: %s", file, error)
        return {}


def _digest(secret: str) -> str:
    return hmac.new(secret.encode(), b"person", hashlib.sha256).hexdigest()
