"""Downloads from a mock of the Hugging Face hub on the loopback interface."""

import hashlib
import json
import socket
import subprocess
import sys
import threading
from collections import Counter
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from support.backbones import write_tiny_resnet

from neurofed.events.summary import one_line

pytestmark = pytest.mark.slow
_FIND_SOURCES = """
import errno, sys
from neuro_engine.models import pretrained
from neuro_engine.models.pretrained import hub
assert "huggingface_hub" not in sys.modules
hub._PAUSES_S = (0.0,) * len(hub._PAUSES_S)

def fill_disk(*_, **__):
    raise OSError(errno.ENOSPC, "No space left on device")

for name in sys.argv[1:]:
    if name == "lab/full":
        sys.modules["huggingface_hub.file_download"].http_get = fill_disk
    try:
        source = pretrained.find_source(name)
        print(source.sha256, source.licence, source.input.mean)
    except ValueError as error:
        print(error)
assert "torch" not in sys.modules
"""
REFUSALS = {
    "limited": (429, {"Retry-After": "3600"}),
    "down": (503, {}),
    "gated": (401, {"X-Error-Code": "GatedRepo"}),
    "unknown": (401, {"X-Error-Code": "RepoNotFound"}),
    "pickled": (404, {"X-Error-Code": "EntryNotFound"}),
}


class Hub(BaseHTTPRequestHandler):
    """`lab/busy` answers 429 and 503 before it works."""

    def do_HEAD(self):
        _, _, name, *_, file = self.path.split("/")
        self.server.requests[name] += 1
        status, headers = REFUSALS.get(name, (200, {}))
        if name == "busy":
            status = {1: 429, 2: 503}.get(self.server.requests[name], 200)
        settings = {"mean": [0.5] * 3, "std": [0.5] * 3, "license": "mit"}
        config = {"architecture": "resnetblur18" if name == "blurred" else "resnet10", "pretrained_cfg": settings}
        content = b"" if status != 200 else json.dumps(config).encode() if "config" in file else self.server.weights
        self.send_response(status)
        about = {"Content-Length": len(content), "ETag": hashlib.sha256(content).hexdigest(), "X-Repo-Commit": "0" * 40}
        for header in (headers | about).items():
            self.send_header(*header)
        self.end_headers()
        return content

    def do_GET(self):
        self.wfile.write(self.do_HEAD())

    def log_message(self, *_):
        pass


@pytest.fixture
def hub(tmp_path):
    with ThreadingHTTPServer(("127.0.0.1", 0), Hub) as server:
        server.weights, server.requests = write_tiny_resnet(tmp_path / "net.safetensors").read_bytes(), Counter()
        server.found = f"{hashlib.sha256(server.weights).hexdigest()} mit (0.5, 0.5, 0.5)"
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


def _find(port, home, *names, **variables):
    """The hub's client reads its address when it is imported, so it needs a new process."""
    variables |= {"HF_ENDPOINT": f"http://127.0.0.1:{port}", "HF_HOME": str(home), "HF_HUB_DISABLE_TELEMETRY": "1"}
    command = [sys.executable, "-c", _FIND_SOURCES, *(f"lab/{name}" for name in names)]
    return subprocess.run(command, env=variables, capture_output=True, text=True, check=True).stdout.splitlines()


def test_a_busy_hub_is_asked_again_and_each_failure_has_its_cause(hub, tmp_path):
    expected = {
        "busy": hub.found,
        "blurred": "only timm's plain ResNets",
        "limited": "429: too many requests",
        "down": "503: it is out of service",
        "gated": "gated; accept its terms",
        "unknown": "check the name",
        "pickled": "the model has no config.json",
        "full": f"the disk of {tmp_path}/hub is full",
    }
    for (name, text), line in zip(expected.items(), _find(hub.server_port, tmp_path, *expected), strict=True):
        assert text in line
        assert ("check the name" in line) == (name == "unknown")
    assert [hub.requests[name] for name in REFUSALS] == [1, 4, 1, 1, 1]
    assert "cannot write to its cache" in _find(hub.server_port, tmp_path / "net.safetensors", "plain")[0]
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        port = closed.getsockname()[1]
        cached, error = _find(port, tmp_path, "busy", "other")
        (proxied,) = _find(port, tmp_path, "other", ALL_PROXY=f"socks5://127.0.0.1:{port}")
    assert cached == hub.found
    assert "no connection: Connection refused" in error
    assert "lab/other/resolve/main/model.safetensors on another machine" in error
    assert one_line(f"setting 'backbone': {error}").endswith("instead of the name"), "a monitor shows the advice"
    assert "a SOCKS proxy needs the package socksio" in proxied


def test_damaged_files_in_the_cache_are_downloaded_again_or_named(hub, tmp_path):
    damages = {
        "empty": ("snapshots/*/*", lambda _: b""),
        "half": ("snapshots/*/model.*", lambda content: content[: len(content) // 2]),
        "zeros": ("snapshots/*/model.*", lambda content: content[:-4096] + bytes(4096)),
        "all": ("[br]*/*", lambda content: content[: len(content) // 2]),
    }
    assert _find(hub.server_port, tmp_path, *damages) == [hub.found] * len(damages)
    for name, (pattern, damage) in damages.items():
        for path in Path(tmp_path, f"hub/models--lab--{name}").glob(pattern):
            path.write_bytes(damage(path.read_bytes()))
    (offline,) = _find(hub.server_port, tmp_path, "zeros", HF_HUB_OFFLINE="1")
    assert f"{next(tmp_path.glob('hub/*zeros/snapshots/*/model.*'))} is damaged" in offline
    assert "HF_HUB_OFFLINE forbids it" in offline
    assert _find(hub.server_port, tmp_path, *damages) == [hub.found] * len(damages)
