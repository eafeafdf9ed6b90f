"""A camera that sends grey images over HTTP."""

import base64
import contextlib
import hashlib
import io
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.request import parse_http_list, parse_keqv_list

from PIL import Image

USER, PASSWORD = "me", "s@cret"


class HttpCamera(ThreadingHTTPServer):
    """Has `/stream` and `/snapshot.jpg` while it is entered. `login` has a line for each challenge."""

    def __init__(self, login=""):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.login, self.grey, self.requests, self.is_on = login, 100, 0, True
        self.schemes, self.missing_bytes = set(), 0

    def __enter__(self):
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()
        return self

    def __exit__(self, *_):
        self.is_on = False
        self.shutdown()
        self.server_close()

    def format_address(self, path, user=""):
        return f"http://{user}127.0.0.1:{self.server_port}/{path}"

    def film(self):
        Image.new("RGB", (64, 48), (self.grey,) * 3).save(jpeg := io.BytesIO(), "JPEG")
        return jpeg.getvalue()


class _Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.requests += 1
        if not self._is_allowed():
            self._refuse()
        elif self.path == "/stream":
            self._begin(200, "Content-Type", "multipart/x-mixed-replace; boundary=--not-the-one-used")
            with contextlib.suppress(OSError):
                while self.server.is_on:
                    self.wfile.write(b"--frame\r\nContent-Type: image/jpeg\r\n\r\n%b\r\n" % self.server.film())
                    time.sleep(0.05)
        elif self.path == "/snapshot.jpg":
            jpeg = self.server.film()
            self._begin(200, "Content-Length", len(jpeg) + self.server.missing_bytes)
            self.wfile.write(jpeg)
        elif self.path == "/moved":
            self._begin(302, "Location", "/stream")
        else:
            self._begin(200 if self.path == "/index.html" else 404, "Content-Type", "text/html")

    def _is_allowed(self):
        scheme, _, given = self.headers.get("Authorization", "").partition(" ")
        self.server.schemes.add(scheme)
        if scheme == "Digest":
            fields = parse_keqv_list(parse_http_list(given))
            return fields["response"] == _compute_digest(fields, self.path)
        return not self.server.login or base64.b64decode(given).decode() == f"{USER}:{PASSWORD}"

    def _refuse(self):
        self.send_response(401)
        for challenge in self.server.login.splitlines():
            self.send_header("WWW-Authenticate", f'{challenge} realm="cam", nonce="n"')
        self.end_headers()

    def _begin(self, status, *header):
        self.send_response(status)
        self.send_header(*header)
        self.end_headers()

    def log_message(self, *_):
        pass


def _compute_digest(fields, path):
    algorithm = fields["algorithm"].lower()
    name = {"md5": "md5", "sha-256": "sha256", "sha-512-256": "sha512_256"}[algorithm.removesuffix("-sess")]

    def digest(*parts):
        return hashlib.new(name, ":".join(parts).encode()).hexdigest()

    secret = digest(USER, "cam", PASSWORD)
    if algorithm.endswith("-sess"):
        secret = digest(secret, "n", fields["cnonce"])
    return digest(secret, "n", *(fields[key] for key in ("nc", "cnonce", "qop") if key in fields), digest("GET", path))
