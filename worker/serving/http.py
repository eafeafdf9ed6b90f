"""The HTTP port of a worker's predictions.

POST /predict   the content of an image, video or recording; the answer is JSON
GET /health     200 and the model in use, or 503 and why there is none; HEAD gives the same without content
"""

from __future__ import annotations

import json
import logging
import socket
import ssl
import threading
import time
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer
from typing import IO, Any, Final
from urllib.parse import parse_qs, urlsplit

from neurofed.link.addresses import join_address
from neurofed.security.credentials import Credentials
from worker.serving import MAX_BYTES
from worker.serving.model import ModelInfo, ServedModel
from worker.serving.requests import TOO_LARGE, RequestError, check_ending, predict_upload

_LOG = logging.getLogger(__name__)
_MAX_CONNECTIONS: Final = 32
_PAUSE_S, _UPLOAD_S = 10.0, 60.0
"""The longest pause within a request, and the longest upload."""
_PART_BYTES: Final = 1 << 16
_METHODS: Final = {"/predict": ("POST",), "/health": ("GET", "HEAD")}


class _Server(ThreadingTCPServer):
    """Accepts connections, each in a thread of its own, up to a limit."""

    allow_reuse_address = daemon_threads = True

    def __init__(self, host: str, port: int, model: ServedModel, tls: ssl.SSLContext | None) -> None:
        self.address_family = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0][0]
        super().__init__((host, port), _RequestHandler)
        self.model = model
        self._connections = threading.BoundedSemaphore(_MAX_CONNECTIONS)
        if tls:  # the handshake is in the connection's thread, so that a slow one does not block the others
            self.socket = tls.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)

    def process_request(self, request: Any, client_address: Any) -> None:
        if self._connections.acquire(blocking=False):
            super().process_request(request, client_address)
        else:
            self.shutdown_request(request)

    def process_request_thread(self, request: Any, client_address: Any) -> None:
        try:
            super().process_request_thread(request, client_address)
        finally:
            self._connections.release()

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Log a broken connection. It is no error of the worker."""
        _LOG.debug("a connection for predictions broke", exc_info=True)


class _RequestHandler(BaseHTTPRequestHandler):
    """Answers one request."""

    server: _Server
    protocol_version = "HTTP/1.1"
    server_version, sys_version = "neurofed", ""
    timeout = _PAUSE_S
    _unread_bytes = 0
    """Number of bytes of the request that have not been read."""

    def do_GET(self) -> None:
        """Answer /health."""
        if error := self._find_route_error():
            self._answer(error.status, {"error": str(error)})
        elif model := self.server.model.in_use:
            self._answer(HTTPStatus.OK, {"model": _describe_model(model)})
        else:
            self._answer(HTTPStatus.SERVICE_UNAVAILABLE, {"error": self.server.model.missing_reason})

    do_HEAD = do_PUT = do_PATCH = do_DELETE = do_OPTIONS = do_GET  # noqa: N815 (the names that http.server looks for)

    def do_POST(self) -> None:
        """Answer /predict."""
        try:
            self._answer(HTTPStatus.OK, self._predict())
        except RequestError as error:
            self._answer(error.status, {"error": str(error)})
            self._read(None)  # else the client gets an error while it sends, and does not see the answer

    def handle_expect_100(self) -> bool:
        """Refuse a wrong request before its content is sent, if the client waits for that."""
        try:
            self._check_request()
        except RequestError as error:
            self._answer(error.status, {"error": str(error)})
            return False
        return super().handle_expect_100()

    def log_message(self, format: str, *args: Any) -> None:
        """Log nothing, because a camera may ask often."""

    def _find_route_error(self) -> RequestError | None:
        """The refusal of an unknown path, or of a method that the path does not have."""
        methods = _METHODS.get(urlsplit(self.path).path, ())
        status = HTTPStatus.METHOD_NOT_ALLOWED if methods else HTTPStatus.NOT_FOUND
        return (
            None if self.command in methods else RequestError(status, "unknown route; use POST /predict or GET /health")
        )

    def _check_request(self) -> tuple[str, int]:
        """The ending of the file, and the number of classes to return.

        Raises:
            RequestError: if the request is wrong, or there is no model.
        """
        if error := self._find_route_error():
            raise error
        if "Origin" in self.headers:
            raise RequestError(HTTPStatus.FORBIDDEN, "requests from web pages are not allowed")
        size = self.headers.get("Content-Length", "")
        if not size.isascii() or not size.isdecimal():
            raise RequestError(HTTPStatus.LENGTH_REQUIRED, "the request has no Content-Length")
        if len(size) > len(str(MAX_BYTES)) or int(size) > MAX_BYTES:
            raise RequestError(HTTPStatus.REQUEST_ENTITY_TOO_LARGE, TOO_LARGE)
        self._unread_bytes = int(size)
        query = {name: values[-1] for name, values in parse_qs(urlsplit(self.path).query).items()}
        top, ending = query.get("top", "1"), check_ending(self.server.model, query.get("ending", ""))
        if not top.isascii() or not top.isdecimal() or not int(top[:9]) > 0:
            raise RequestError(HTTPStatus.BAD_REQUEST, "the parameter top must be a number of classes, such as 5")
        return ending, int(top[:9])

    def _predict(self) -> dict[str, Any]:
        ending, top = self._check_request()
        prediction, model = predict_upload(self.server.model, ending, self._upload)
        return {**prediction.view(model.predictor.chip.name, top), "model": _describe_model(model)}

    def _upload(self, file: IO[bytes]) -> None:
        if self._read(file):
            raise RequestError(HTTPStatus.REQUEST_TIMEOUT, "the upload took longer than a minute")

    def _read(self, file: IO[bytes] | None) -> int:
        """Write the rest of the request to a file, or nowhere. Returns the number of missing bytes."""
        until_s = time.monotonic() + _UPLOAD_S
        while (
            self._unread_bytes
            and time.monotonic() < until_s
            and (part := self.rfile.read1(min(self._unread_bytes, _PART_BYTES)))
        ):
            self._unread_bytes -= len(part)
            if file:
                file.write(part)
        return self._unread_bytes

    def _answer(self, status: HTTPStatus, content: dict[str, Any]) -> None:
        body = json.dumps(content).encode() + b"\n"
        self.send_response(status)
        for name, value in (
            ("Content-Type", "application/json"),
            ("Content-Length", str(len(body))),
            ("Connection", "close"),
        ):
            self.send_header(name, value)
        if status == HTTPStatus.METHOD_NOT_ALLOWED:
            self.send_header("Allow", ", ".join(_METHODS[urlsplit(self.path).path]))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)


def _describe_model(model: ModelInfo) -> dict[str, Any]:
    return {"run": model.run, "round": model.round_number}


def start(model: ServedModel, host: str, port: int, credentials: Credentials | None) -> str:
    """Answer in background threads. Returns the URL of the port."""
    tls = None
    if credentials and credentials.files:
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(*credentials.files)
        tls.load_verify_locations(cadata=credentials.ca.decode())
        tls.verify_mode = ssl.CERT_REQUIRED
    server = _Server(host, port, model, tls)
    threading.Thread(target=server.serve_forever, name="serve", daemon=True).start()
    return f"{'https' if tls else 'http'}://{join_address(host, server.socket.getsockname()[1])}"
