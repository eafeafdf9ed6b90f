"""`docker compose up` on a real engine: what containers change. Their faults are a drill."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from PIL import Image
from support.backbones import write_tiny_resnet
from support.docker import (
    BLAS_CHOICE,
    ROOT,
    Compose,
    asked,
    copy_compose_files,
    list_joined,
    need_engine,
    prometheus_image,
    scraped,
    start_project,
    wait_until,
)
from support.testbed.processes import free_port

from neurofed.cluster.federation import ContainerFederation

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(900)]

PROJECT = "neurofed-test"
WORKERS = 3  # the fewest for masked sums


@pytest.fixture(scope="module")
def engine() -> Any:
    return need_engine()


@pytest.fixture(scope="module")
def parts(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """Folders with pictures for three workers, which Compose is told of."""
    folder = tmp_path_factory.mktemp("data")
    for colour in ("red", "blue"):
        (folder / "all" / colour).mkdir(parents=True)
        for number in range(10):
            Image.new("RGB", (24, 24 + number), colour).save(folder / "all" / colour / f"{number}.png")
    parts = folder / "for each worker"
    split = ("data", "split", folder / "all", parts, "--workers", "3")
    subprocess.run([sys.executable, "-m", "neurofed", *split], check=True, capture_output=True)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("NEUROFED_WORKER_DATA", str(parts))
        yield parts


@pytest.fixture(scope="module")
def compose(engine: Any, parts: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Compose]:
    """The project, up and healthy."""
    with start_project(engine, PROJECT, tmp_path_factory.mktemp("compose"), WORKERS) as compose:
        yield compose


@pytest.fixture
def federation(compose: Compose) -> ContainerFederation:
    return compose.wait_for_workers(WORKERS)


def _inspect(engine: Any, name: str) -> dict[str, Any]:
    attributes: dict[str, Any] = engine.containers.get(name).attrs
    return attributes


def test_the_containers_are_healthy_and_each_replica_has_its_name(federation: ContainerFederation) -> None:
    rows = federation.status()
    assert {row.container for row in rows} == {
        f"{PROJECT}-aggregator-1",
        *(f"{PROJECT}-worker-{k}" for k in range(1, WORKERS + 1)),
    }
    assert {row.health for row in rows} == {"healthy"}
    assert {row.seen for row in rows if row.worker} == {"idle"}
    assert all(row.rss_bytes for row in rows if row.worker)


def test_a_container_lacks_nothing(engine: Any, federation: ContainerFederation) -> None:
    done = federation.worker("worker-1").exec_run(["neurofed", "doctor", "--json", "--state-dir", "/state"], demux=True)
    levels = {finding["check"]: finding["level"] for finding in json.loads(done.output[0])["findings"]}
    assert set(levels.values()) <= {"ok", "warning"}
    assert (levels["torch"], levels["kernels"], levels["disk"]) == ("ok", "ok", "ok")


@pytest.mark.parametrize(
    ("image", "arguments", "exit_code", "hint"),
    [
        ("neurofed-worker", ["doctor", "--state-dir", "/given/state"], 61, "cannot write to /given/state as user"),
        (
            "neurofed-server",
            ["server", "--insecure", "--listen", "127.0.0.1:0", "--out", "/given/runs"],
            37,
            "/given/runs",
        ),
    ],
)
def test_a_volume_of_another_user_is_told_of(
    engine: Any, image: str, arguments: list[str], exit_code: int, hint: str
) -> None:
    container = engine.containers.run(
        image, arguments, volumes={f"{PROJECT}_of-root": {"bind": "/given"}}, detach=True,
        network_mode="none",
    )  # fmt: skip
    try:
        assert container.wait(timeout=120)["StatusCode"] == exit_code
        told = container.logs().decode()
        assert hint in told
        assert "Permission denied" in told
    finally:
        container.remove(force=True)
        engine.volumes.get(f"{PROJECT}_of-root").remove()


def test_the_containers_have_no_more_rights_than_they_need(engine: Any, federation: ContainerFederation) -> None:
    for row in federation.status():
        found = _inspect(engine, row.container)
        host = found["HostConfig"]
        assert found["Config"]["User"] == "10001:10001"
        assert host["ReadonlyRootfs"]
        assert host["CapDrop"] == ["ALL"]
        assert "no-new-privileges:true" in host["SecurityOpt"]
        assert host["Memory"] > 0
        assert host["PidsLimit"] == 1024
        assert host["PortBindings"] in ({}, None)
    assert engine.networks.get(f"{PROJECT}_fleet").attrs["Internal"]
    keys = engine.containers.get(f"{PROJECT}-worker-1").exec_run(["ls", "/tls", "/pki"])
    assert b"ca.key" not in keys.output
    assert b"operator" not in keys.output


def test_the_page_shows_its_numbers_to_who_has_the_token_that_monitoring_gets(
    engine: Any, federation: ContainerFederation
) -> None:
    script = (
        "import ssl, sys, urllib.request as r\n"
        "context = ssl.create_default_context(cafile='/etc/neurofed/ca.crt')\n"
        "token = sys.argv[1] or open('/etc/neurofed/viewer-token').read().strip()\n"
        "request = r.Request('https://aggregator:8080/metrics', headers={'Authorization': 'Bearer ' + token})\n"
        "print(r.urlopen(request, context=context).read().decode())"
    )

    def scrape(token: str) -> str:
        output: bytes = engine.containers.run(
            "neurofed-worker",
            ["-c", script, token],
            entrypoint="python",
            user="65534",
            network=f"{PROJECT}_fleet",
            volumes={f"{PROJECT}_monitoring-tls": {"bind": "/etc/neurofed", "mode": "ro"}},
            remove=True,
        )
        return output.decode()

    assert "neurofed_" in scrape("")
    with pytest.raises(Exception, match="401"):
        scrape("x" * 48)


def test_a_run_gives_the_weights_of_a_run_on_this_machine(
    compose: Compose, federation: ContainerFederation, tmp_path: Path
) -> None:
    compose.submit("same", "--rounds", "3", "--workers", str(WORKERS))
    watched = compose.cli("monitor", "same", "--json")
    assert watched.returncode == 0, watched.stderr
    options = ("--preset", "tiny", "--seed", "3", "--rounds", "3", "--run-id", "same", "--out", str(tmp_path), "--json")
    here = subprocess.run(
        [sys.executable, "-m", "neurofed", "run", "--workers", str(WORKERS), *options],
        capture_output=True,
        text=True,
        check=True,
        cwd=tmp_path,
        env={name: value for name, value in os.environ.items() if name != BLAS_CHOICE},
    )
    there = compose.report("same")
    assert compose.digests("same") == [view["model_sha256"] for view in json.loads(here.stdout)["rounds"]]
    assert [part["name"] for part in there["rounds"][0]["workers"]] == [f"worker-{k}" for k in range(1, WORKERS + 1)]
    assert compose.read("/runs/same/report.html").startswith("<!doctype html>")


@pytest.mark.drill
def test_workers_train_on_the_folders_that_the_host_has_for_them(
    compose: Compose, federation: ContainerFederation, parts: Path
) -> None:
    compose.submit(
        "own",
        "--workload",
        "image-classification",
        "--preset",
        "small",
        "--data",
        "own",
        "--workers",
        "3",
        "--rounds",
        "1",
    )
    compose.finish("own")
    there = {folder.name: len(list(folder.rglob("*.png"))) for folder in parts.iterdir()}
    assert compose.report("own")["data"]["examples"] == {f"worker-{k}": there[f"worker-{k % 3}"] for k in (1, 2, 3)}


def test_prometheus_sees_the_aggregator_and_each_worker(
    engine: Any, compose: Compose, federation: ContainerFederation, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("NEUROFED_PROMETHEUS_IMAGE", prometheus_image(engine))
    up = compose("--profile", "monitoring", "up", "--detach", "--no-build", "--pull", "never", "prometheus")
    assert up.returncode == 0, up.stderr
    prometheus = engine.containers.get(f"{PROJECT}-prometheus-1")
    try:
        wait_until(lambda: scraped(prometheus) == {"neurofed": ["up"], "neurofed-worker": ["up"] * WORKERS}, "all")
        compose.submit("watched", "--workers", "2", "--rounds", "1")
        compose.finish("watched")
        steps = 'sum(neurofed_worker_steps_total{job="neurofed-worker"})'
        wait_until(lambda: asked(prometheus, "query", steps)["result"] != [], "steps")
        groups = asked(prometheus, "rules")["groups"]
        assert {rule["health"] for group in groups for rule in group["rules"]} <= {"ok", "unknown"}
        assert {rule["type"] for group in groups for rule in group["rules"]} == {"alerting", "recording"}
    finally:
        compose("--profile", "monitoring", "rm", "--stop", "--force", "prometheus")


_START_FROM_PAGE = """
import json, ssl, sys, urllib.request as r
headers = {"Authorization": "Bearer " + sys.argv[2], "x-neurofed": "1"}
run = {"workload": "image-classification", "preset": "traffic-signs", "data": "own", "workers": 2, "rounds": 1}
request = r.Request(sys.argv[1] + "/api/runs", json.dumps(run).encode(), headers)
print(json.load(r.urlopen(request, context=ssl.create_default_context(cafile="/ca/ca.crt")))["run_id"])
"""


@pytest.mark.drill
def test_the_file_in_the_root_adds_the_page_and_keeps_the_volumes(
    engine: Any, compose: Compose, federation: ContainerFederation, monkeypatch: pytest.MonkeyPatch
) -> None:
    compose.submit("before", "--workers", "2", "--rounds", "1")
    compose.finish("before")
    monkeypatch.setenv("NEUROFED_PAGE", f"127.0.0.1:{free_port()}")
    root = Compose(engine, PROJECT, compose.folder, "compose.yaml")
    up = root("up", "--detach", "--no-build", "--wait", timeout=600)
    assert up.returncode == 0, up.stderr
    assert "before" in compose.cli("runs").stdout, "the released command still works"

    _, page, _, token = root("exec", "--no-TTY", "aggregator", "entrypoint", "page").stdout.split()
    assert page == f"https://{os.environ['NEUROFED_PAGE']}"
    on_the_host = {"network_mode": "host", "volumes": {f"{PROJECT}_monitoring-tls": {"bind": "/ca", "mode": "ro"}}}
    started = engine.containers.run(
        "neurofed-worker", ["-c", _START_FROM_PAGE, page, token], entrypoint="python", remove=True, **on_the_host
    )
    run_id = started.decode().strip()
    root.finish(run_id)
    assert root.report(run_id)["chips"] == ["vcu128"]


@pytest.mark.drill
@pytest.mark.slow
def test_workers_get_a_backbone_from_the_aggregator_once_and_the_volume_keeps_its_conversion(
    compose: Compose, federation: ContainerFederation, tmp_path: Path
) -> None:
    file = write_tiny_resnet(tmp_path / "resnet.safetensors")
    file.chmod(0o644)
    assert compose("cp", str(file), "aggregator:/cache/").returncode == 0
    options = ("--workload", "image-classification", "--preset", "pretrained", "--data", "own", "--workers", "3")
    settings = ("--set", "workload.backbone=/cache/resnet.safetensors", "--set", "workload.size=32", "--rounds", "1")
    receivers = []
    private = ("--privacy", "dp-examples", "--set", "privacy.epsilon=3", "--set", "workload.classes=red,blue")
    for run_id, more in (("pretrained", ()), ("pretrained-private", private)):
        compose.submit(run_id, *options, *settings, *more)
        compose.finish(run_id)
        (pinned,) = compose.report(run_id)["frozen_files"]
        sent = [event.frozen_file_sent for event in compose.events(run_id, "frozen_file_sent")]
        receivers.append({event.worker for event in sent if event.sha256 == pinned["sha256"]})
    assert receivers == [{"worker-1", "worker-2", "worker-3"}, set()]
    assert compose.count_updates("pretrained-private") == [3]
    shown = federation.worker("worker-1").exec_run(["neurofed", "worker", "budget", "--state-dir", "/state/worker-1"])
    assert b"data own: epsilon 3 is spent" in shown.output
    assert pinned["sha256"] in compose("exec", "--no-TTY", "aggregator", "ls", "/cache/frozen").stdout


@pytest.mark.drill
def test_a_worker_outside_joins_by_the_steps_of_the_manual(
    engine: Any, compose: Compose, federation: ContainerFederation, tmp_path: Path
) -> None:
    """The federation has its certificates already. A container in Docker's default network is the other machine."""
    manual = (ROOT / "docs/compose.md").read_text()
    _, settings, _, commands, *_ = manual.split("## Workers on other machines")[1].split("```")
    host = engine.networks.get("bridge").attrs["IPAM"]["Config"][0]["Subnet"].replace(".0/16", ".1")
    port = str(free_port())
    clone = copy_compose_files(tmp_path)
    settings = settings.replace("10.0.0.5", host).replace("9050", port)
    (clone / "deploy/.env").write_text(f"{settings}NEUROFED_PAGE=127.0.0.1:{free_port()}\n")
    script = commands.replace("--detach", "--detach --no-build")
    environment = os.environ | {"COMPOSE_PROJECT_NAME": PROJECT}
    done = subprocess.run(
        ["sh", "-ec", script], cwd=clone, env=environment, stdin=subprocess.DEVNULL, capture_output=True, check=False
    )
    assert done.returncode == 0, done.stderr.decode()

    join = ["worker", "join", f"{host}:{port}", "--tls-dir", "/board", "--state-dir", "/tmp/state"]
    board = engine.containers.run(
        "neurofed-worker", join, entrypoint="neurofed", user=os.getuid(), detach=True,
        volumes={str(clone / "worker-board-3"): {"bind": "/board"}},
    )  # fmt: skip
    try:
        wait_until(lambda: b"joined" in board.logs() or engine.containers.get(board.id).status != "running", "board-3")
        assert b"board-3 joined" in board.logs()
        compose.submit("outside", "--workers", str(WORKERS + 1), "--rounds", "1")
        compose.finish("outside")
        assert compose.count_updates("outside") == [WORKERS + 1]
    finally:
        board.stop()
        board.remove()


def test_who_is_revoked_is_put_out(compose: Compose, federation: ContainerFederation) -> None:
    done = compose("run", "--rm", "--no-TTY", "provision", "provision", "revoke", "worker-1")
    assert done.returncode == 0, done.stderr
    wait_until(lambda: "worker-1" not in list_joined(federation), "worker-1 to be put out")
    assert len(list_joined(federation)) == WORKERS - 1


def test_the_file_is_what_compose_understands() -> None:
    need_engine()
    for files in (["deploy/compose.yaml"], ["compose.yaml", "deploy/compose.publish.yaml"]):
        named = [word for name in files for word in ("--file", str(ROOT / name))]
        done = subprocess.run(
            ["docker", "compose", *named, "--profile", "*", "config", "--quiet"],
            capture_output=True,
            text=True,
            check=False,
        )
        assert (done.returncode, done.stderr) == (0, "")
