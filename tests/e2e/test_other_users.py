"""A second user of the machine, at each port that asks for no certificate."""

import re
import socket
import urllib.request

import pytest
from support.users import as_stranger, call_as_stranger, curl_as_stranger, need_root

from neurofed.client import AggregatorClient
from neurofed.errors import AccessError
from neurofed.v1 import control_pb2, fleet_pb2, monitor_pb2, predict_pb2

pytestmark = [pytest.mark.e2e]
TOKEN = "a-token-of-a-viewer"
SERVICES = {
    name: service
    for module in (control_pb2, fleet_pb2, monitor_pb2, predict_pb2)
    for name, service in module.DESCRIPTOR.services_by_name.items()
}


def assert_refused(address, *services):
    methods = [f"/neurofed.v1.{name}/{method.name}" for name in services for method in SERVICES[name].methods]
    answers = call_as_stranger(address, *methods)
    assert len(answers) == len(methods) > 0
    for method, answer in zip(methods, answers, strict=True):
        assert re.fullmatch(f"PERMISSION_DENIED .* NEUROFED_TRUSTED_USERS={need_root()}", answer), method


def test_another_user_gets_only_the_health_of_an_aggregator_a_relay_and_a_worker(federation):
    need_root()
    federation.start_server("--http", "0")
    address, page = federation.address.split()
    relay_file = federation.folder / "relay"
    relay = ("--name", "relay", "--listen", "127.0.0.1:0", "--workers", "1", "--address-file", str(relay_file))
    federation.start("relay", address, *relay)
    worker = federation.start("worker", "join", address, "--name", "board", "--serve", "0", "--metrics", "0")
    federation.wait_for_join(worker)
    federation.wait_until(relay_file.exists, "the relay")
    log = federation.log_of(worker)
    predict, predict_grpc = re.search(r"predictions at (\S+) and over gRPC at (\S+)", log).groups()
    metrics = re.search(r"metrics at (\S+)", log)[1]

    for url in (page, f"{page}api/runs", f"{page}metrics", metrics):
        assert curl_as_stranger(url)[0] == 403, url
        with urllib.request.urlopen(url) as answer:
            assert answer.status == 200
    for url in (f"{page}api/runs", predict):
        status, content = curl_as_stranger("--header", "X-NeuroFed: 1", "--data", "{}", url)
        assert (status, f"does not serve the user {need_root()}" in content) == (403, True)
    assert_refused(address, "ControlService", "MonitorService", "FleetService")
    assert_refused(relay_file.read_text(), "FleetService")
    assert_refused(predict_grpc, "PredictService")
    assert curl_as_stranger(f"{page}healthz")[0] == 200
    assert call_as_stranger(address, "/grpc.health.v1.Health/Check")[0].startswith("OK")


def test_a_token_admits_another_user_to_the_dashboard(federation):
    need_root()
    (tokens := federation.folder / "tokens").write_text(f"viewer {TOKEN}\n")
    tokens.chmod(0o600)
    federation.start_server("--http", "0", "--http-token-file", str(tokens))
    address, page = federation.address.split()
    assert curl_as_stranger(f"{page}metrics")[0] == 401
    assert curl_as_stranger("--header", f"Authorization: Bearer {TOKEN}", f"{page}metrics")[0] == 200
    assert_refused(address, "MonitorService")


def test_nothing_is_sent_to_a_port_of_another_user(federation):
    with as_stranger():
        server = socket.create_server(("127.0.0.1", 0))
    with server:
        address, reason = f"localhost:{server.getsockname()[1]}", f"belongs to the user {need_root()}"
        with AggregatorClient(address) as client:
            for call in (client.runs, lambda: next(client.watch()), lambda: client._upload_model("m", b"model")):
                with pytest.raises(AccessError, match=reason):
                    call()
        (federation.folder / "photo.png").write_bytes(b"private")
        for command in (("worker", "join", address), ("predict", "photo.png", "--worker", address)):
            done = federation.command(*command)
            assert (done.returncode, reason in done.stderr) == (AccessError.exit_code, True), done.stderr
        server.setblocking(False)
        with pytest.raises(BlockingIOError):
            server.accept()
