"""The HTTP port of a worker's predictions.

POST /predict   an image, video or recording, as the content or as the one file of a form; the answer is JSON
GET /health     200 and the model in use, or 503 and why it cannot predict; HEAD gives the same without content

Both take `?model=NAME`: the model of this data name, or of this run. A refusal has one of these statuses:

    400, 404, 405, 411   the request is wrong
    403                  on the loopback interface, the caller is not a trusted user of this machine
    408                  the upload has paused for 10 s, or has taken more than 60 s
    413, 422             the file is too large, or cannot be read
    503                  there is no trained model, memory is short, or too many files wait
"""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import Callable
from http import HTTPStatus
from typing import Any, Final

from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response
from starlette.routing import Route
from starlette.types import Receive, Scope, Send

from neurofed.link.addresses import join_address
from neurofed.security.credentials import Credentials
from neurofed.security.options import is_loopback
from neurofed.web import connections
from neurofed.web.gate import TrustedUsersOnly
from worker.serving import MAX_BYTES, MAX_REQUESTS
from worker.serving.form import FormReader
from worker.serving.model import ModelInfo, ServedModel
from worker.serving.requests import TOO_LARGE, RequestError, StoredUpload, check_ending, find_model

MAX_CONNECTIONS: Final = 2 * MAX_REQUESTS
"""More than the requests, so that a busy worker can say so, and answers /health."""
_UPLOAD_S = 60.0
"""The longest upload."""
_FORM_BYTES: Final = 1 << 16
"""What a form may add to the size of its file."""


class _Predictions:
    """The routes. Files are uploaded at the same time, and then wait for the model in the order of their arrival."""

    def __init__(self, model: ServedModel) -> None:
        self._model = model
        self._places = asyncio.Semaphore(MAX_REQUESTS)
        self._turn = asyncio.Lock()

    async def report_health(self, request: Request) -> Response:
        model = find_model(self._model, request.query_params.get("model", ""))
        if problem := self._model.describe_outage():
            raise RequestError(HTTPStatus.SERVICE_UNAVAILABLE, problem)
        return _JsonResponse({"model": _describe_model(model)})

    async def predict(self, request: Request) -> Response:
        form = FormReader.for_content_type(request.headers.get("content-type", ""))
        max_bytes = MAX_BYTES + (_FORM_BYTES if form else 0)
        _check_headers(request, max_bytes)
        ending = request.query_params.get("ending", "")
        top = _parse_top(request.query_params.get("top", "1"))
        check_ending(self._model, ending, name := request.query_params.get("model", ""))
        if self._places.locked():
            raise RequestError(HTTPStatus.SERVICE_UNAVAILABLE, f"busy with {MAX_REQUESTS} files: try again soon")
        async with self._places:
            with StoredUpload() as upload:
                await _read_content(request, lambda part: upload.write(form.feed(part) if form else part), max_bytes)
                named_ending = form.finish() if form else ""
                ending = check_ending(self._model, ending or named_ending, name)
                async with self._turn:
                    if await request.is_disconnected():
                        raise ClientDisconnect
                    prediction, used = await asyncio.to_thread(upload.predict, self._model, ending, name)
        return _JsonResponse({**prediction.view(used.predictor.chip.name, top), "model": _describe_model(used)})


class _JsonResponse(Response):
    """One line of JSON. It ends the connection, so that an idle caller holds none."""

    media_type = "application/json"

    def __init__(self, content: dict[str, Any], status: int = HTTPStatus.OK) -> None:
        super().__init__(json.dumps(content) + "\n", status, {"connection": "close"})


class _Refusal(_JsonResponse):
    """An error. The connection stays open until the caller has sent the rest of its request.

    Many clients, such as Python's, read the answer only after that. They would get a broken pipe in its place.
    """

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        await send({"type": "http.response.start", "status": self.status_code, "headers": self.raw_headers})
        await send({"type": "http.response.body", "body": self.body, "more_body": True})
        if not scope["state"].get("upload_ended"):
            with contextlib.suppress(RequestError, ClientDisconnect):
                await _read_content(Request(scope, receive), lambda _: None)
        await send({"type": "http.response.body"})


async def _refuse(_request: Request, error: Exception) -> Response:
    if isinstance(error, RequestError):
        return _Refusal({"error": str(error)}, error.status)
    if isinstance(error, HTTPException):
        refusal = _Refusal({"error": "unknown route; use POST /predict or GET /health"}, error.status_code)
        if error.headers:
            refusal.headers["allow"] = ", ".join(sorted(error.headers["Allow"].split(", ")))
        return refusal
    return Response(status_code=HTTPStatus.BAD_REQUEST)  # the caller has gone


def _check_headers(request: Request, max_bytes: int) -> None:
    if "origin" in request.headers:
        raise RequestError(HTTPStatus.FORBIDDEN, "requests from web pages are not allowed")
    if "content-length" not in request.headers and "transfer-encoding" not in request.headers:
        raise RequestError(HTTPStatus.LENGTH_REQUIRED, "the request has no Content-Length; send a file as its content")
    if int(request.headers.get("content-length", 0)) > max_bytes:
        raise RequestError(HTTPStatus.REQUEST_ENTITY_TOO_LARGE, TOO_LARGE)


def _parse_top(text: str) -> int:
    if not text.isascii() or not text.isdecimal() or not int(text[:9]) > 0:
        raise RequestError(HTTPStatus.BAD_REQUEST, "the parameter top must be a number of classes, such as 5")
    return int(text[:9])


async def _read_content(request: Request, write: Callable[[bytes], None], max_bytes: int | None = None) -> None:
    """Pass the rest of a request's content to `write`.

    Raises:
        RequestError: if it is too slow or too large.
        ClientDisconnect: if the caller has gone.
    """
    loop = asyncio.get_running_loop()
    size_bytes = 0
    deadline_s = loop.time() + _UPLOAD_S
    request.state.upload_ended = False
    while not request.state.upload_ended:
        try:
            async with asyncio.timeout_at(min(loop.time() + connections.PAUSE_S, deadline_s)):
                message = await request.receive()
        except TimeoutError:
            request.state.upload_ended = True
            reason = f"the upload paused for {connections.PAUSE_S:g} s, or took more than {_UPLOAD_S:g} s"
            raise RequestError(HTTPStatus.REQUEST_TIMEOUT, f"{reason}; send a smaller file") from None
        if message["type"] == "http.disconnect":
            raise ClientDisconnect
        request.state.upload_ended = not message["more_body"]
        size_bytes += len(message["body"])
        if max_bytes is not None and size_bytes > max_bytes:
            raise RequestError(HTTPStatus.REQUEST_ENTITY_TOO_LARGE, TOO_LARGE)
        write(message["body"])


def _describe_model(model: ModelInfo) -> dict[str, Any]:
    return {"run": model.run, "round": model.round_number}


def _build_app(model: ServedModel) -> Starlette:
    predictions = _Predictions(model)
    app = Starlette(
        routes=[Route("/predict", predictions.predict, methods=["POST"]), Route("/health", predictions.report_health)],
        exception_handlers=dict.fromkeys((RequestError, HTTPException, ClientDisconnect), _refuse),
    )
    app.router.redirect_slashes = False
    return app


def start(model: ServedModel, host: str, port: int, credentials: Credentials | None) -> str:
    """Answer in a background thread. Returns the URL of the port."""
    tls = credentials.for_https(require_client=True) if credentials else None
    app = TrustedUsersOnly(_build_app(model)) if is_loopback(host) else _build_app(model)
    port = connections.serve_in_thread(app, host, port, tls, MAX_CONNECTIONS)
    return f"{'https' if tls else 'http'}://{join_address(host, port)}"
