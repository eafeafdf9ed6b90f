"""Downloads from a mock of the Hugging Face hub on the loopback interface."""

import hashlib
import json
import socket
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from support.backbones import write_tiny_resnet

from neurofed.events.summary import one_line

pytestmark = pytest.mark.slow
_FIND_SOURCES = """
import sys
from neuro_engine.models import pretrained
assert "huggingface_hub" not in sys.modules

for name in sys.argv[1:]:
    try:
        source = pretrained.find_source(name)
        print(source.sha256, source.licence, source.input.mean)
    except ValueError as error:
        print(error)
assert "torch" not in sys.modules
"""
REFUSALS = {
    "huge": (200, {"Content-Length": 1 << 30}),
    "gated": (401, {"X-Error-Code": "GatedRepo"}),
    "unknown": (401, {"X-Error-Code": "RepoNotFound"}),
}


class Hub(BaseHTTPRequestHandler):
    def do_HEAD(self):
        _, _, name, *_, file = self.path.split("/")
        status, headers = REFUSALS.get(name, (200, {}))
        settings = {"mean": [0.5] * 3, "std": [0.5] * 3, "license": "mit"}
        config = {"architecture": "resnetblur18" if name == "blurred" else "resnet10", "pretrained_cfg": settings}
        content = b"" if status != 200 else json.dumps(config).encode() if "config" in file else self.server.weights
        self.send_response(status)
        digest = hashlib.sha1(b"blob %d\0%b" % (len(content), content)) if "config" in file else hashlib.sha256(content)
        about = {"Content-Length": len(content), "ETag": digest.hexdigest(), "X-Repo-Commit": "0" * 40}
        for header in (about | headers).items():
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
        server.weights = write_tiny_resnet(tmp_path / "net.safetensors").read_bytes()
        server.found = f"{hashlib.sha256(server.weights).hexdigest()} mit (0.5, 0.5, 0.5)"
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


def _find(port, home, *names, **variables):
    """The hub's client reads its address when it is imported, so it needs a new process."""
    variables |= {"HF_ENDPOINT": f"http://127.0.0.1:{port}", "HF_HOME": str(home), "HF_HUB_DISABLE_TELEMETRY": "1"}
    command = [sys.executable, "-c", _FIND_SOURCES, *(f"lab/{name}" for name in names)]
    return subprocess.run(command, env=variables, capture_output=True, text=True, check=True).stdout.splitlines()


def test_a_file_is_downloaded_once_and_a_failure_names_the_manual_way(hub, tmp_path):
    expected = {
        "plain": hub.found,
        "blurred": "only timm's plain ResNets",
        "huge": "at most 512 MiB, got 1024 MiB",
        "gated": "(GatedRepoError)",
        "unknown": "(RepositoryNotFoundError): check the name",
    }
    for text, line in zip(expected.values(), _find(hub.server_port, tmp_path, *expected), strict=True):
        assert text in line
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        cached, error = _find(closed.getsockname()[1], tmp_path, "plain", "other")
    assert cached == hub.found
    assert "(ConnectError)" in error
    assert "lab/other/resolve/main/model.safetensors on another machine" in error
    assert one_line(f"setting 'backbone': {error}").endswith("instead of the name"), "a monitor shows the advice"


def test_damaged_files_in_the_cache_are_downloaded_again(hub, tmp_path):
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
    assert _find(hub.server_port, tmp_path, *damages) == [hub.found] * len(damages)
