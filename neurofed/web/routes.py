"""The routes that each page has: its files, the login and the logout. `AccessControl` must be in front of them."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Coroutine
from pathlib import Path
from typing import Any, Final, TypeVar

from starlette.exceptions import HTTPException
from starlette.requests import ClientDisconnect, Request
from starlette.responses import FileResponse, JSONResponse, Response
from starlette.routing import BaseRoute, Mount, Route
from starlette.staticfiles import StaticFiles

from neurofed.errors import CheckpointError, ConfigError, NeuroFedError, RunNotFoundError, RunStateError, StorageError
from neurofed.revision import version
from neurofed.security.identity import Role
from neurofed.system.commands import adapt_commands
from neurofed.web.gate import extract_token, name_cookie

T = TypeVar("T")

SHARED_STATIC: Final = Path(__file__).with_name("static")
_MAX_TOKEN_BYTES: Final = 512
_BODY_S: Final = 10.0
_COOKIE_PATH: Final = re.compile(r"/[!-:<-~]{0,1000}")
"""Printable ASCII without a semicolon."""
_STATUS_CODES: Final = {
    ConfigError: 400,
    RunNotFoundError: 404,
    RunStateError: 409,
    CheckpointError: 409,
    StorageError: 507,
}


def build_page_routes(static: Path) -> list[BaseRoute]:
    """The routes of the page whose `index.html` and other files are in the folder `static`."""

    async def index(_: Request) -> Response:
        return FileResponse(static / "index.html")

    return [
        Route("/", index),
        Route("/api/session", _describe_session),
        Route("/api/session", _log_in, methods=["POST"]),
        Route("/api/session", _log_out, methods=["DELETE"]),
        Mount("/static/shared", StaticFiles(directory=SHARED_STATIC)),
        Mount("/static", StaticFiles(directory=static)),
    ]


async def read_body(request: Request, limit: int, timeout_s: float | None = None) -> bytes:
    """The body of a request.

    Raises:
        HTTPException: if it is longer than `limit` bytes, or too slow.
    """
    body, timeout_s = bytearray(), timeout_s or _BODY_S
    try:
        async with asyncio.timeout(timeout_s):
            async for piece in request.stream():
                body += piece
                if len(body) > limit:
                    raise HTTPException(413, f"the request is larger than {limit} bytes")
    except (TimeoutError, ClientDisconnect):
        raise HTTPException(408, f"the request was not complete within {timeout_s:g} s") from None
    return bytes(body)


async def while_awaited(request: Request, work: Coroutine[Any, Any, T]) -> T:
    """Do some work, and cancel it if the caller hangs up. The request's body must have been read.

    Raises:
        HTTPException: if the caller has hung up.
    """
    working, hanging_up = asyncio.create_task(work), asyncio.ensure_future(request.receive())
    try:
        await asyncio.wait((working, hanging_up), return_when=asyncio.FIRST_COMPLETED)
        if not working.done():
            raise HTTPException(408, "the caller has gone")
        return working.result()
    finally:
        working.cancel()
        hanging_up.cancel()


async def _describe_session(request: Request) -> Response:
    return _session_response(request, request.state.role)


def _session_response(request: Request, role: Role | None) -> Response:
    session = {"role": role, "version": version(), "has_login": request.state.gate.logins.has_tokens}
    return JSONResponse(session, 200 if role else 401)


async def _log_in(request: Request) -> Response:
    """Exchange a token for a cookie."""
    attributes = _describe_cookie(request)
    body = await read_body(request, _MAX_TOKEN_BYTES)
    logins, token = request.state.gate.logins, extract_token(body.decode(errors="replace"))
    caller = logins.find_by_token(token)
    if caller is None:
        return JSONResponse({"error": "the token is not valid"}, 401)
    _end_login(request)  # the browser forgets its earlier cookie, and so could never log that out
    response = _session_response(request, caller.role)
    response.set_cookie(value=logins.begin(token), **attributes)
    return response


async def _log_out(request: Request) -> Response:
    response = JSONResponse({"done": True})
    response.delete_cookie(**_describe_cookie(request))
    _end_login(request)
    return response


def _end_login(request: Request) -> None:
    if request.state.caller:
        request.state.gate.logins.end(request.state.caller)


def _describe_cookie(request: Request) -> dict[str, Any]:
    """The parameter `path` is where the browser sees the page, so that no other page gets the cookie."""
    path = request.query_params.get("path", "/")
    if not _COOKIE_PATH.fullmatch(path):
        raise ConfigError(f"the dashboard cannot be below the path {path!r}; use one such as /fed/")
    # Behind a proxy, only the origin says whether the browser uses HTTPS
    secure = request.headers.get("origin", str(request.url)).startswith("https:")
    return {"key": name_cookie(request.headers), "path": path, "secure": secure, "httponly": True, "samesite": "strict"}


async def _refusal_response(_: Request, error: Any) -> Response:
    return JSONResponse({"error": adapt_commands(error.detail)}, error.status_code)


async def _error_response(_: Request, error: Any) -> Response:
    status = next((code for kind, code in _STATUS_CODES.items() if isinstance(error, kind)), 500)
    return JSONResponse({"error": adapt_commands(str(error)), "exit_code": error.exit_code}, status)


ERROR_HANDLERS: Final[dict[Any, Any]] = {NeuroFedError: _error_response, HTTPException: _refusal_response}
"""Turn errors into the JSON that the pages show."""
