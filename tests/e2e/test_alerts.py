"""Real Prometheus and Alertmanager, with the project's files, tell a webhook of a lost board."""

import http.server
import json
import os
import queue
import subprocess
import threading

import pytest
from click.testing import CliRunner
from support.common import need_program
from support.docker import ROOT
from support.testbed.processes import free_port

from neurofed.cli import cli

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

MONITORING = ROOT / "deploy/monitoring"


@pytest.fixture
def webhook():
    """Its address, and the queue of what it has received."""
    received = queue.Queue()

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            received.put((self.path, json.loads(self.rfile.read(int(self.headers["content-length"])))))
            self.send_response(200)
            self.end_headers()

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}", received
        server.shutdown()


def test_a_lost_board_reaches_the_webhook_and_can_be_forgotten(federation, webhook, tmp_path):
    need_program("prometheus")
    need_program("prometheus-alertmanager")
    (url, received), page, alerts = webhook, f"127.0.0.1:{free_port()}", f"127.0.0.1:{free_port()}"
    federation.start_server("--http", page)
    board = federation.start(
        "worker", "join", federation.address.splitlines()[0], "--name", "attic", "--state-dir", "state"
    )
    federation.wait_for_streams(1)
    forget = ["workers", "--forget", "attic", "--json", "--address", federation.address.splitlines()[0]]
    assert "stop or drain it first" in str(CliRunner().invoke(cli, forget).exception)
    board.kill()

    settings = (MONITORING / "prometheus.yml").read_text().replace("127.0.0.1:8080", page)
    (tmp_path / "prometheus.yml").write_text(settings.replace("127.0.0.1:9093", alerts))
    for name in ("rules.yml", "alerts.yml"):
        (tmp_path / name).symlink_to(MONITORING / name)
    commands = (
        [
            MONITORING / "alertmanager.sh",
            "prometheus-alertmanager",
            f"--web.listen-address={alerts}",
            "--storage.path=a",
        ],
        ["prometheus", "--config.file=prometheus.yml", "--web.listen-address=127.0.0.1:0", "--storage.tsdb.path=p"],
    )
    environment = os.environ | {"NEUROFED_ALERT_WEBHOOK": f"{url}/it's?a=1&b=#", "TMPDIR": str(tmp_path)}
    programs = [subprocess.Popen(command, cwd=tmp_path, env=environment) for command in commands]
    try:
        path, message = received.get(timeout=240)
        while message["groupLabels"] != {"alertname": "NeuroFedWorkerLost"}:  # this machine's disk may be full
            path, message = received.get(timeout=240)
    finally:
        for program in programs:
            program.kill()
            program.wait()
    assert (path, message["status"]) == ("/it's?a=1&b=", "firing")
    assert message["commonAnnotations"]["summary"] == "Not connected: attic"
    assert CliRunner().invoke(cli, forget).stdout == "[]\n"
