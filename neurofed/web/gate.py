"""Access control of a web page, and the security headers for browsers.

Without tokens, the page is only on the loopback interface, and `TrustedUsersOnly` must be in front of it. Checks of
`Host` and `Origin` refuse requests from other web pages. With tokens, a request needs a bearer token, or the cookie
from a login. Only then can the page be behind a reverse proxy, which may replace `Host`.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from starlette.datastructures import Headers, MutableHeaders
from starlette.responses import JSONResponse
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from neurofed.errors import CredentialsError
from neurofed.security.identity import Role
from neurofed.security.local_users import check_caller
from neurofed.security.options import is_loopback
from neurofed.security.private import read_secret
from neurofed.storage.text_files import decode
from neurofed.system.socket_owners import Endpoint
from neurofed.web.logins import Caller, Logins

CONTROL_HEADER: Final = "x-neurofed"
"""A header that forms and pages of other origins cannot send."""
_PROXY_NEEDS_TOKENS: Final = "behind a reverse proxy, start the aggregator with --http-token-file"
_MIN_TOKEN_CHARS: Final = 16
_COMMENT: Final = re.compile(r"(^|\s)#.*")
_BEFORE_TOKEN: Final = re.compile(rf"^(.*:)?({Role.OPERATOR}|{Role.VIEWER}) +")
"""The beginning of a line in the file of tokens. `grep` puts the file's name before it."""
_HEALTH_PATH: Final = "/healthz"
_PUBLIC_PATHS: Final = re.compile(rf"/|/static/[A-Za-z0-9_./-]+|{_HEALTH_PATH}|/api/session")
"""Paths without login: the empty page, and the login."""
_SECURITY_HEADERS: Final[Mapping[str, str]] = {
    "content-security-policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; "
        "base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
    ),
    "x-content-type-options": "nosniff",
    "referrer-policy": "no-referrer",
    "cross-origin-opener-policy": "same-origin",
    "cross-origin-resource-policy": "same-origin",
    "cache-control": "no-store",
}


def read_tokens(path: Path) -> dict[str, Role]:
    """Read the file of `--http-token-file`. Each line has a role, `operator` or `viewer`, and a token.

    Raises:
        CredentialsError: if it is missing, malformed, or readable by other users.
    """
    tokens: dict[str, Role] = {}
    text = decode(read_secret(path, "login tokens"), str(path), "login tokens", CredentialsError)
    for line_number, line in enumerate(text.split("\n"), 1):
        role, _, token = _COMMENT.sub("", line).strip().partition(" ")
        if not role:
            continue
        if role not in (Role.OPERATOR, Role.VIEWER) or not token.isascii() or len(token) < _MIN_TOKEN_CHARS:
            raise CredentialsError(
                f"{path}, line {line_number}: invalid line; write `operator TOKEN` or `viewer TOKEN`, with at least "
                f"{_MIN_TOKEN_CHARS} ASCII characters in the token"
            )
        tokens[token.strip()] = Role(role)
    if not tokens:
        raise CredentialsError(f"{path} has no tokens; add a line `operator TOKEN` or `viewer TOKEN`")
    return tokens


def extract_token(pasted: str) -> str:
    """The token in what a user has pasted, which may be its whole line."""
    return _BEFORE_TOKEN.sub("", _COMMENT.sub("", pasted).strip())


class TrustedUsersOnly:
    """Refuses the other users of this machine, for a loopback port that asks for no token and no certificate.

    Args:
        app: the protected application.
        alternative: another way to get access, for the refusal.
    """

    def __init__(self, app: ASGIApp, alternative: str = "") -> None:
        self._app, self._alternative = app, alternative

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serve one request."""
        if not scope.get("client"):  # the caller has already gone
            return
        if scope["path"] != _HEALTH_PATH and (
            refusal := check_caller(Endpoint.parse(*scope["client"]), *scope["server"])
        ):
            await _error_response(403, "; ".join(filter(None, (refusal, self._alternative))))(scope, receive, send)
        else:
            await self._app(scope, receive, send)


class AccessControl:
    """Checks every request, and adds the caller to the request's state.

    Args:
        app: the protected application.
        tokens: the valid tokens with their roles; without tokens, every caller is an operator.
        hosts: host names of this port. Without tokens, requests for other hosts are refused.
        logins_file: keeps the logins over a restart.
    """

    def __init__(
        self, app: ASGIApp, tokens: Mapping[str, Role], hosts: frozenset[str], logins_file: Path | None = None
    ) -> None:
        self._app, self._hosts = app, hosts
        self.logins = Logins(tokens, logins_file)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serve one request."""
        if scope["type"] != "http":
            return
        headers = Headers(scope=scope)
        caller = self.identify(headers)
        role = caller.role if caller else None
        scope.setdefault("state", {}).update(caller=caller, role=role, gate=self)
        refusal = self._check_request(scope, headers, role)

        async def send_with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                out = MutableHeaders(scope=message)
                for name, value in _SECURITY_HEADERS.items():
                    out.setdefault(name, value)
            await send(message)

        await (refusal or self._app)(scope, receive, send_with_headers)

    def identify(self, headers: Headers) -> Caller | None:
        """Who sends a request; None without a valid token or login."""
        if not self.logins.has_tokens:
            return Caller(Role.OPERATOR, "")
        scheme, _, token = headers.get("authorization", "").partition(" ")
        if scheme.lower() == "bearer":
            return self.logins.find_by_token(token.strip())
        pattern = rf"(?:^|;)\s*{name_cookie(headers)}=([0-9a-f]+)\s*(?=;|$)"
        cookies = re.findall(pattern, headers.get("cookie", ""))  # pages below other paths have their own
        return next(filter(None, map(self.logins.find_by_cookie, cookies)), None)

    def _check_request(self, scope: Scope, headers: Headers, role: Role | None) -> JSONResponse | None:
        host = headers.get("host", "")
        if not self.logins.has_tokens and not self._is_known_host(host):
            names = " or ".join(sorted(self._hosts))
            return _error_response(421, f"unknown host name; use {names}, or, {_PROXY_NEEDS_TOKENS}")
        if scope["method"] not in ("GET", "HEAD"):
            if headers.get(CONTROL_HEADER) is None:
                return _error_response(403, f"this request needs the header {CONTROL_HEADER}")
            if problem := self._find_origin_problem(headers):
                return _error_response(403, problem)
            if role is not Role.OPERATOR and scope["path"] != "/api/session":
                return _error_response(403 if role else 401, "this request needs a token with the role operator")
        if role is None and not _PUBLIC_PATHS.fullmatch(scope["path"]):
            return _error_response(401, "no valid token; log in with a browser, or send `Authorization: Bearer TOKEN`")
        return None

    def _find_origin_problem(self, headers: Headers) -> str:
        """Why a request may come from another web page; empty if it does not.

        Browsers set `Sec-Fetch-Site` themselves, but only over HTTPS and on the loopback interface.
        """
        origin, host, site = headers.get("origin"), headers.get("host", ""), headers.get("sec-fetch-site")
        if site not in (None, "same-origin"):
            return "requests from other web pages are not allowed"
        if not origin or origin.partition("://")[2] == host or (site and self.logins.has_tokens):
            return ""
        advice = "a reverse proxy must pass on the header Host (nginx: proxy_set_header Host $http_host;)"
        return (
            f"the origin {origin} is not the host {host}; {advice if self.logins.has_tokens else _PROXY_NEEDS_TOKENS}"
        )

    def _is_known_host(self, host: str) -> bool:
        name = re.sub(r":\d+$", "", host).strip("[]").lower()
        return name in self._hosts or is_loopback(name)


def name_cookie(headers: Headers) -> str:
    """The name of a login's cookie. A browser sends a cookie to all ports of a host, so each address has its own."""
    return f"neurofed-{hashlib.sha256(headers.get('host', '').encode()).hexdigest()[:8]}"


def _error_response(status: int, error: str) -> JSONResponse:
    return JSONResponse({"error": error}, status)
