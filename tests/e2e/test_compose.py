"""`docker compose up` on a real engine: six containers, a run, and what happens to them in the field."""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
import sys
import time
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
    need_engine,
    prometheus_image,
    scraped,
    wait_until,
)

from benchmarks.support.fleet.processes import free_port
from benchmarks.support.tiny_clip import write_tiny_clip
from neurofed.cluster import faults
from neurofed.cluster.federation import ContainerFederation, ContainerStatus

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(900)]

PROJECT = "neurofed-test"
LONG = ("--rounds", "4", "--set", "workload.local_epochs=8")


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
            Image.new("RGB", (24, 24), colour).save(folder / "all" / colour / f"{number}.png")
    parts = folder / "for each worker"
    split = ("data", "split", folder / "all", parts, "--workers", "3")
    subprocess.run([sys.executable, "-m", "neurofed", *split], check=True, capture_output=True)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("NEUROFED_WORKER_DATA", str(parts))
        yield parts


@pytest.fixture(scope="module")
def compose(engine: Any, parts: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Compose]:
    """The project, up and healthy."""
    compose = Compose(engine, PROJECT, tmp_path_factory.mktemp("compose"))
    compose("down", "--volumes", "--remove-orphans")
    try:
        up = compose("up", "--detach", "--no-build", "--wait", timeout=600)
        assert up.returncode == 0, up.stderr + compose("logs", "--tail", "5").stdout
        yield compose
    finally:
        Compose(engine, PROJECT, compose.folder, "compose.yaml")("down", "--volumes", "--remove-orphans")


@pytest.fixture
def federation(engine: Any, compose: Compose) -> ContainerFederation:
    """Its view, with all five workers joined."""
    federation = ContainerFederation(engine, PROJECT)
    wait_until(lambda: len(_joined(federation)) == 5, "five joined workers")
    return federation


def _joined(federation: ContainerFederation) -> dict[str, ContainerStatus]:
    rows = {row.worker: row for row in federation.status() if row.worker}
    return {name: row for name, row in rows.items() if row.seen not in ("", "lost")}


def _worker(federation: ContainerFederation, name: str) -> ContainerStatus:
    return next(row for row in federation.status() if row.worker == name)


def _finish(compose: Compose, run_id: str) -> None:
    """The run ends, and well."""
    end = compose.wait_for(run_id, "run_finished").run_finished
    assert (end.exit_code, end.reason) == (0, "")


def _updates(compose: Compose, run_id: str) -> list[int]:
    return [event.round_aggregated.updates for event in compose.events(run_id, "round_aggregated")]


def _states(container: Any) -> set[str]:
    """What the kernel says of the container's processes, one letter each: T is stopped."""
    return {state[0] for _, state in container.top(ps_args="-o pid,stat")["Processes"]}


def _inspect(engine: Any, name: str) -> dict[str, Any]:
    attributes: dict[str, Any] = engine.containers.get(name).attrs
    return attributes


def test_six_containers_are_healthy_and_each_replica_has_its_name(federation: ContainerFederation) -> None:
    rows = federation.status()
    assert {row.container for row in rows} == {
        f"{PROJECT}-aggregator-1",
        *(f"{PROJECT}-worker-{k}" for k in range(1, 6)),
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
    compose.submit("same", "--rounds", "3")
    watched = compose.cli("monitor", "same", "--json")
    assert watched.returncode == 0, watched.stderr
    options = ("--preset", "tiny", "--seed", "3", "--rounds", "3", "--run-id", "same", "--out", str(tmp_path), "--json")
    here = subprocess.run(
        [sys.executable, "-m", "neurofed", "run", *options],
        capture_output=True,
        text=True,
        check=True,
        cwd=tmp_path,
        env={name: value for name, value in os.environ.items() if name != BLAS_CHOICE},
    )
    there = compose.report("same")
    assert compose.digests("same") == [view["model_sha256"] for view in json.loads(here.stdout)["rounds"]]
    assert [part["name"] for part in there["rounds"][0]["workers"]] == [f"worker-{k}" for k in range(1, 6)]
    assert compose.read("/runs/same/report.html").startswith("<!doctype html>")


_WRITE_RECORDINGS = """
import pathlib
for split in ("Train", "Test"):
    for digit in range(10):
        folder = pathlib.Path(f"/tmp/nmnist/{split}/{digit}")
        folder.mkdir(parents=True)
        (folder / "1.bin").write_bytes(b"".join(bytes([3 * digit, row, 128, 0, row]) for row in range(34)))
"""


@pytest.mark.slow
def test_the_preset_events_trains_on_the_published_chip(compose: Compose, federation: ContainerFederation) -> None:
    write = ["python", "-c", _WRITE_RECORDINGS]
    assert compose("exec", "--no-TTY", "aggregator", *write).returncode == 0
    for name in _joined(federation):
        assert federation.worker(name).exec_run(write).exit_code == 0
    data = ("--set", "workload.data=nmnist", "--set", "workload.folder=/tmp/nmnist")
    compose.submit("events", "--workload", "tclsta", "--preset", "events", *data, "--workers", "2", "--rounds", "1")
    _finish(compose, "events")
    assert (_updates(compose, "events"), compose.report("events")["chips"]) == ([2], ["core32_28nm"])


def test_workers_train_on_the_folders_that_the_host_has_for_them(
    compose: Compose, federation: ContainerFederation, parts: Path
) -> None:
    compose.submit("own", "--workload", "image-classification", "--data", "own", "--workers", "3", "--rounds", "1")
    _finish(compose, "own")
    there = {folder.name: len(list(folder.rglob("*.png"))) for folder in parts.iterdir()}
    assert compose.report("own")["data"]["examples"] == {f"worker-{k}": there[f"worker-{k % 3}"] for k in (1, 2, 3)}


def test_a_killed_worker_comes_back_by_its_name_and_the_run_ends(
    engine: Any, compose: Compose, federation: ContainerFederation
) -> None:
    compose.submit("killed", *LONG, "--rounds", "8")
    compose.wait_for("killed", "task_progress")
    faults.kill(federation.worker("worker-2"))
    assert compose.cli("pause", "killed").returncode == 0, "a slow machine's worker would miss the last round"
    compose.wait_for("killed", "run_paused")
    wait_until(lambda: _worker(federation, "worker-2").restarts >= 1, "its new start")
    wait_until(lambda: "worker-2" in _joined(federation), "worker-2")
    assert compose.cli("resume", "killed").returncode == 0
    _finish(compose, "killed")
    assert _updates(compose, "killed")[-1] == 5, "who came back takes part again"
    assert {row.worker for row in federation.status() if row.worker} == {f"worker-{k}" for k in range(1, 6)}


def test_who_is_cut_off_is_lost_within_15_s_and_takes_part_again_later(
    engine: Any, compose: Compose, federation: ContainerFederation
) -> None:
    begun_s = time.monotonic()
    with faults.cut_network(engine, federation.worker("worker-3")):
        cut_s = time.monotonic()
        wait_until(lambda: "worker-3" not in _joined(federation), "the loss of worker-3", 15.0)
        faults.wait_with_countdown(30.0 - (time.monotonic() - cut_s), lambda _: None)
    assert time.monotonic() - begun_s >= 30.0
    wait_until(lambda: "worker-3" in _joined(federation), "worker-3")
    compose.submit("after-cut", "--rounds", "1")
    _finish(compose, "after-cut")
    assert _updates(compose, "after-cut") == [5]


def test_a_stalled_worker_is_not_waited_for_beyond_the_deadline(
    engine: Any, compose: Compose, federation: ContainerFederation
) -> None:
    compose.submit("stalled", *LONG, "--min-workers", "4", "--round-timeout-s", "60")
    compose.wait_for("stalled", "task_progress")
    container = federation.worker("worker-4")
    with faults.pause_processes(container):
        assert "T" in _states(container), "its processes stand still"
        _finish(compose, "stalled")
    assert "T" not in _states(container)
    assert _updates(compose, "stalled")[-1] == 4
    wait_until(lambda: "worker-4" in _joined(federation), "worker-4")


def test_a_killed_aggregator_goes_on_with_the_weights_it_would_have_had(
    engine: Any, compose: Compose, federation: ContainerFederation
) -> None:
    compose.submit("whole", *LONG)
    _finish(compose, "whole")
    compose.submit("resumed", *LONG)
    compose.wait_for("resumed", "checkpoint_written")
    faults.kill(engine.containers.get(f"{PROJECT}-aggregator-1"))
    _finish(compose, "resumed")
    assert len(compose.events("resumed", "run_started")) == 2, "it was resumed"
    assert compose.digests("resumed") == compose.digests("whole")


def test_maintenance_in_a_run_does_not_change_its_weights(
    compose: Compose, federation: ContainerFederation, monkeypatch: pytest.MonkeyPatch
) -> None:
    compose.submit("maintained", *LONG)
    compose.wait_for("maintained", "task_progress")
    assert compose("down").returncode == 0
    monkeypatch.setenv("NEUROFED_WORKER_MEMORY", "900m")
    up = compose("up", "--detach", "--no-build", "--wait", timeout=600)
    assert up.returncode == 0, up.stderr
    _finish(compose, "maintained")
    assert compose.digests("maintained") == compose.digests("whole")


@contextlib.contextmanager
def _one_more(engine: Any, federation: ContainerFederation, **options: Any) -> Iterator[Any]:
    """A container like a worker's, `worker-99`, that nothing starts again."""
    labels = {**federation.worker("worker-1").labels, "com.docker.compose.container-number": "99"}
    container = engine.containers.run(
        "neurofed-worker", name=f"{PROJECT}-worker-99", labels=labels, tmpfs={"/tmp": ""}, network=f"{PROJECT}_fleet",
        environment={"NEUROFED_INSECURE": "1"}, detach=True, **options,
    )  # fmt: skip
    try:
        yield container
    finally:
        container.remove(force=True)


def test_a_worker_without_memory_enough_is_told_of(engine: Any, federation: ContainerFederation) -> None:
    # The engine can miss the kernel's report if the container ends with it: see `ContainerStatus.state`
    lingering = ["sh", "-c", "entrypoint worker; code=$?; sleep 5; exit $code"]
    with _one_more(engine, federation, entrypoint=lingering, mem_limit="48m", memswap_limit="48m") as container:
        assert container.wait(timeout=120)["StatusCode"] == 137
        assert _worker(federation, "worker-99").state == "out of memory"


def test_a_worker_that_was_killed_for_good_is_told_of(engine: Any, federation: ContainerFederation) -> None:
    with _one_more(engine, federation, entrypoint=["sleep", "900"]) as container:
        assert _worker(federation, "worker-99").state == "running"
        container.kill()
        container.wait(timeout=120)
        assert _worker(federation, "worker-99").state == "killed"


def test_a_worker_on_2_mbit_takes_part(engine: Any, compose: Compose, federation: ContainerFederation) -> None:
    with faults.limit_bandwidth(engine, federation.worker("worker-5"), 2000):
        compose.submit("slow", "--rounds", "2")
        _finish(compose, "slow")
    assert _updates(compose, "slow") == [5, 5]


def test_a_worker_on_a_trickle_is_left_behind_at_the_deadline(
    engine: Any, compose: Compose, federation: ContainerFederation
) -> None:
    with faults.limit_bandwidth(engine, federation.worker("worker-5"), 8):
        # an update of this preset has some 100 kB, more than a minute and a half of such a link
        slow = ("--preset", "small", "--rounds", "1", "--min-workers", "4", "--round-timeout-s", "60")
        compose.submit("trickle", *slow)
        _finish(compose, "trickle")
    assert _updates(compose, "trickle") == [4]
    wait_until(lambda: "worker-5" in _joined(federation), "worker-5")


def test_prometheus_sees_the_aggregator_and_each_worker(
    engine: Any, compose: Compose, federation: ContainerFederation, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("NEUROFED_PROMETHEUS_IMAGE", prometheus_image(engine))
    up = compose("--profile", "monitoring", "up", "--detach", "--no-build", "--pull", "never", "prometheus")
    assert up.returncode == 0, up.stderr
    prometheus = engine.containers.get(f"{PROJECT}-prometheus-1")
    try:
        wait_until(lambda: scraped(prometheus) == {"neurofed": ["up"], "neurofed-worker": ["up"] * 5}, "all six")
        compose.submit("watched", "--rounds", "1")
        _finish(compose, "watched")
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


def test_the_file_in_the_root_adds_the_page_and_keeps_the_volumes(
    engine: Any, compose: Compose, federation: ContainerFederation, monkeypatch: pytest.MonkeyPatch
) -> None:
    compose.submit("before", "--rounds", "1")
    _finish(compose, "before")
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
    _finish(root, run_id)
    assert root.report(run_id)["chips"] == ["vcu128"]

    worker, aggregator = (engine.containers.get(f"{PROJECT}-{name}-1") for name in ("worker", "aggregator"))
    assert list(worker.attrs["NetworkSettings"]["Networks"]) == [f"{PROJECT}_workers"]
    assert engine.networks.get(f"{PROJECT}_workers").attrs["Internal"]
    assert not engine.networks.get(f"{PROJECT}_front").attrs["Internal"]
    assert f"{PROJECT}_front" in aggregator.attrs["NetworkSettings"]["Networks"]
    bridge = f"br-{engine.networks.get(f'{PROJECT}_workers').id[:12]}"
    addresses = engine.containers.run(
        "neurofed-worker", ["-4", "address", "show", bridge], entrypoint="ip", remove=True, network_mode="host"
    )
    assert addresses == b"", "the host has no address that the workers could reach"
    assert worker.exec_run(["python", "-c", "import av"]).exit_code == 0


_WRITE_CAPTIONED_CLIPS = """
import av, numpy, pathlib
folder = pathlib.Path("/tmp/msvd")
(folder / "YouTubeClips").mkdir(parents=True)
for n in range(6):
    with av.open(f"{folder}/YouTubeClips/{n}.avi", "w") as video:
        stream = video.add_stream("ffv1", rate=2, width=32, height=32)
        frame = av.VideoFrame.from_ndarray(numpy.full((32, 32, 3), 40 * n, "uint8"), format="rgb24")
        video.mux([*stream.encode(frame), *stream.encode()])
for split in ("train", "val", "test"):
    (folder / f"sents_{split}_lc_nopunc.txt").write_text("".join(f"{n}\\tthe wall is grey\\n" for n in range(6)))
"""


def _train_captions_on_clip(compose: Compose, federation: ContainerFederation, clip: Path) -> None:
    """The aggregator has the weights of `clip` already. Workers get its text tower too."""
    (merges := clip.with_name("merges.txt")).chmod(0o644)
    assert compose("cp", str(merges), "aggregator:/cache/").returncode == 0
    write = ["python", "-c", _WRITE_CAPTIONED_CLIPS]
    assert compose("exec", "--no-TTY", "aggregator", *write).returncode == 0
    for name in _joined(federation):
        assert federation.worker(name).exec_run(write).exit_code == 0
    values = [f"{tower}=/cache/{clip.name}" for tower in ("backbone", "text_tower")]
    values += ["data=msvd", "folder=/tmp/msvd", "size=32", "local_epochs=1"]
    options = ("--workload", "video-captioning", "--preset", "clip", "--workers", "3", "--rounds", "1")
    compose.submit("captions", *options, *(f"--set=workload.{value}" for value in values))
    _finish(compose, "captions")
    assert _updates(compose, "captions") == [3]
    assert len(compose.report("captions")["frozen_files"]) == 2


_WRITE_ACTIONS = """
import av, numpy, pathlib
for way, label in ((-1, "left"), (1, "right")):
    (folder := pathlib.Path("/tmp/ucf50", label)).mkdir(parents=True)
    for group in range(1, 8):
        with av.open(f"{folder}/v_{label}_g{group:02}_c01.avi", "w") as video:
            stream = video.add_stream("ffv1", rate=10, width=32, height=32)
            for step in range(-3, 3):
                pixels = numpy.zeros((32, 32, 3), "uint8")
                pixels[2 * group :, 12 + 2 * way * step :][:8, :8] = 230
                video.mux(stream.encode(av.VideoFrame.from_ndarray(pixels, format="rgb24")))
            video.mux(stream.encode())
"""
_ACTION_SETTINGS = ("data=ucf50", "folder=/tmp/ucf50", "size=32", "frames=4")


def _train_actions_on_clip(compose: Compose, federation: ContainerFederation, clip: Path) -> None:
    write = ["python", "-c", _WRITE_ACTIONS]
    assert compose("exec", "--no-TTY", "aggregator", *write).returncode == 0
    for name in _joined(federation):
        assert federation.worker(name).exec_run(write).exit_code == 0
    settings = (f"--set=workload.{value}" for value in (f"backbone=/cache/{clip.name}", *_ACTION_SETTINGS))
    compose.submit("actions", "--workload", "tclsta", "--preset", "clip", "--workers", "3", "--rounds", "1", *settings)
    _finish(compose, "actions")
    assert _updates(compose, "actions") == [3]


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
        _finish(compose, run_id)
        (pinned,) = compose.report(run_id)["frozen_files"]
        sent = [event.frozen_file_sent for event in compose.events(run_id, "frozen_file_sent")]
        receivers.append({event.worker for event in sent if event.sha256 == pinned["sha256"]})
    assert receivers == [{"worker-1", "worker-2", "worker-3"}, set()]
    assert _updates(compose, "pretrained-private") == [3]
    compose.submit("fine-tuned", *(word.replace("pretrained", "fine-tuned") for word in options), *settings)
    _finish(compose, "fine-tuned")
    assert _updates(compose, "fine-tuned") == [3]
    (clip := write_tiny_clip(tmp_path)).chmod(0o644)
    assert compose("cp", str(clip), "aggregator:/cache/").returncode == 0
    on_clip = (word.replace("pretrained", "clip").replace(file.name, clip.name) for word in (*options, *settings))
    compose.submit("clip", *on_clip)
    _finish(compose, "clip")
    assert _updates(compose, "clip") == [3]
    _train_actions_on_clip(compose, federation, clip)
    _train_captions_on_clip(compose, federation, clip)
    shown = federation.worker("worker-1").exec_run(["neurofed", "worker", "budget", "--state-dir", "/state/worker-1"])
    assert b"data own: epsilon 3 is spent" in shown.output
    assert pinned["sha256"] in compose("exec", "--no-TTY", "aggregator", "ls", "/cache/frozen").stdout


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
        compose.submit("outside", "--workers", "6", "--rounds", "1")
        _finish(compose, "outside")
        assert _updates(compose, "outside") == [6]
    finally:
        board.stop()
        board.remove()


def test_who_is_revoked_is_put_out(compose: Compose, federation: ContainerFederation) -> None:
    done = compose("run", "--rm", "--no-TTY", "provision", "provision", "revoke", "worker-1")
    assert done.returncode == 0, done.stderr
    wait_until(lambda: "worker-1" not in _joined(federation), "worker-1 to be put out")
    assert len(_joined(federation)) == 4


def test_the_file_is_what_compose_understands() -> None:
    need_engine()
    for files in (["compose.yaml"], ["compose.yaml", "compose.publish.yaml"]):
        named = [word for name in files for word in ("--file", str(ROOT / "deploy" / name))]
        done = subprocess.run(
            ["docker", "compose", *named, "--profile", "*", "config", "--quiet"],
            capture_output=True,
            text=True,
            check=False,
        )
        assert (done.returncode, done.stderr) == (0, "")
