"""Answers a camera's request to log in. `httpx` computes the digests.

Over HTTP, Digest works with MD5, SHA-256 and SHA-512-256 and their `-sess` variants, but not with `auth-int`.
"""

from __future__ import annotations

import contextlib
import hashlib
import http.client
import re
import socket
import ssl
from collections.abc import Iterable, Sequence
from functools import partial
from http import HTTPStatus
from typing import Final, NamedTuple
from urllib.parse import urlsplit
from urllib.request import parse_http_list

import httpx

from neurofed.errors import AccessError

REFUSED: Final = "it refuses the user or the password: correct them in its address"
_SCHEME: Final = re.compile(r"([\w-]+)(?:\s+(?![\s=])|$)")
_RTSP_PORTS: Final = {"rtsp": 554, "rtsps": 322}
_RTSP_DIGESTS: Final = ("MD5", "MD5-sess")
_MAX_LINE_BYTES: Final = 1024


class _Challenge(NamedTuple):
    """A way to log in. The scheme and the names of the fields are in lower case; values keep their quotes."""

    scheme: str
    fields: dict[str, str]

    @property
    def algorithm(self) -> str:
        return self.fields.get("algorithm", "MD5").strip('"')


class _DigestAuth(httpx.DigestAuth):
    """Adds the one hash of RFC 7616 that `httpx` lacks."""

    _ALGORITHM_TO_HASH_FUNCTION = httpx.DigestAuth._ALGORITHM_TO_HASH_FUNCTION | dict.fromkeys(
        ("SHA-512-256", "SHA-512-256-SESS"), partial(hashlib.new, "sha512_256")
    )


def create_tls_context() -> ssl.SSLContext:
    """It accepts any certificate, because cameras sign theirs themselves."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def answer_challenges(url: httpx.URL, headers: Sequence[str]) -> str:
    """The header `Authorization` for these headers `WWW-Authenticate`. Basic is used only if there is no Digest.

    Raises:
        AccessError: if none of the offered ways is supported.
    """
    challenges = _parse_challenges(headers)
    digests = [challenge for challenge in challenges if challenge.scheme == "digest"]
    for challenge in digests:
        with contextlib.suppress(KeyError, ValueError, NotImplementedError, httpx.ProtocolError):
            return _answer_digest(url, challenge)
    if not digests and any(challenge.scheme == "basic" for challenge in challenges):
        flow = httpx.BasicAuth(url.username, url.password).auth_flow(httpx.Request("GET", url))
        return next(flow).headers["Authorization"]
    raise AccessError(
        f"it asks for a login that is not supported, {', '.join(headers)[:200]!r}: choose Digest with MD5 or SHA-256 "
        "in its settings"
    )


def explain_rtsp_refusal(url: str, timeout_s: float) -> str:
    """Why an RTSP camera has refused FFmpeg, which reads only the last Digest challenge and has only MD5."""
    try:
        challenges = _parse_challenges(_fetch_rtsp_challenges(url, timeout_s))
    except (OSError, ValueError, http.client.HTTPException):
        return REFUSED
    algorithms = [challenge.algorithm for challenge in challenges if challenge.scheme == "digest"]
    if not algorithms or algorithms[-1] in _RTSP_DIGESTS:
        return REFUSED
    return (
        f"it asks for a Digest login with {algorithms[-1][:40]!r}, but FFmpeg has only MD5 for RTSP: choose only MD5 "
        "in its settings, or give the http:// address of its MJPEG stream or snapshot"
    )


def _parse_challenges(headers: Iterable[str]) -> list[_Challenge]:
    """One header may have several challenges, and commas divide both them and their fields."""
    challenges: list[_Challenge] = []
    for item in parse_http_list(", ".join(headers)):
        field = item
        if scheme := _SCHEME.match(item):
            challenges.append(_Challenge(scheme[1].lower(), {}))
            field = item[scheme.end() :]
        name, _, value = field.partition("=")
        if challenges and value:
            challenges[-1].fields[name.strip().lower()] = value.strip()
    return challenges


def _answer_digest(url: httpx.URL, challenge: _Challenge) -> str:
    header = "Digest " + ", ".join(f"{name}={value}" for name, value in challenge.fields.items())
    headers = {b"WWW-Authenticate": header.encode("latin-1")}  # the bytes that the camera has sent
    request = httpx.Request("GET", url)
    request.headers.encoding = "utf-8"
    flow = _DigestAuth(url.username, url.password).auth_flow(request)
    refusal = httpx.Response(HTTPStatus.UNAUTHORIZED, headers=headers, request=next(flow))
    return flow.send(refusal).headers["Authorization"]


def _fetch_rtsp_challenges(url: str, timeout_s: float) -> list[str]:
    """The request has no password, so it does not count towards locking the account."""
    parts = urlsplit(url)
    target = parts._replace(netloc=parts.netloc.rpartition("@")[2]).geturl()
    with contextlib.ExitStack() as stack:
        address = (parts.hostname, parts.port or _RTSP_PORTS[parts.scheme])
        link = stack.enter_context(socket.create_connection(address, timeout_s))
        if parts.scheme == "rtsps":
            link = stack.enter_context(create_tls_context().wrap_socket(link))
        link.sendall(f"DESCRIBE {target} RTSP/1.0\r\nCSeq: 1\r\nAccept: application/sdp\r\n\r\n".encode())
        reply = stack.enter_context(link.makefile("rb"))
        reply.readline(_MAX_LINE_BYTES)
        return http.client.parse_headers(reply).get_all("WWW-Authenticate", [])
