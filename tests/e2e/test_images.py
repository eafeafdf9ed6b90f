"""A release's images for x86-64 and ARM: pushed to a registry, pulled from there, and in one federation. On request:

    eval "$(deploy/ci/engine.sh up)"
    NEUROFED_ARM64=1 pytest tests/e2e/test_images.py

Needs root on Debian. Emulation shows that ARM works, and nothing of a board's speed or energy.
"""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.common import need_program
from support.docker import ROOT, wait_until
from support.testbed.processes import free_port

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.timeout(7200),
    pytest.mark.skipif(not os.environ.get("NEUROFED_ARM64"), reason="takes minutes: NEUROFED_ARM64=1 asks for it"),
]

BASE = "python:3.11-slim"
NAME = "neurofed-images-test"
PATH = f"/usr/bin:{os.environ['PATH']}"
"""Debian's client fits Debian's engine."""
PATIENCE_S = 1200.0


def _run(*command: str | Path, **environment: str) -> str:
    done = subprocess.run(
        command, env={**os.environ, "PATH": PATH, **environment}, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr[-2000:]
    return done.stdout


def _push_list(image: str) -> None:
    """Put an image's two kinds under one name, as release.sh does it with those that it builds."""
    kinds = [f"{image}-{kind}" for kind in ("amd64", "arm64")]
    for kind in kinds:
        _run("docker", "push", "--quiet", kind)
    _run("docker", "manifest", "create", "--insecure", "--amend", image, *kinds)
    _run("docker", "manifest", "push", "--insecure", "--purge", image)


@pytest.fixture(scope="module")
def registry(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """A registry with the base image. It serves the client here, and the engine in its own network."""
    need_program("docker-registry")
    folder = tmp_path_factory.mktemp("registry")
    address = f"127.0.0.1:{free_port()}"
    storage = {"filesystem": {"rootdirectory": str(folder / "data")}}
    config = {"version": "0.1", "storage": storage, "http": {"addr": address, "secret": NAME}}
    (folder / "config.yml").write_text(json.dumps(config))
    serve = ["docker-registry", "serve", str(folder / "config.yml")]
    inside = ["nsenter", "--net=/run/netns/neurofed-engine"]
    with (folder / "log").open("w") as log:
        processes = [subprocess.Popen(command, stdout=log, stderr=log) for command in (serve, [*inside, *serve])]
    try:
        _run(ROOT / "deploy/ci/engine.sh", "base")
        _run(ROOT / "deploy/ci/engine.sh", "base-arm64")
        _run("docker", "tag", BASE, f"{address}/{BASE}-amd64")
        _run("docker", "tag", f"{BASE}-arm64", f"{address}/{BASE}-arm64")
        _push_list(f"{address}/{BASE}")
        yield address
    finally:
        for process in processes:
            process.terminate()
            process.wait()
        made = _run("docker", "images", "--format", "{{.Repository}}:{{.Tag}}", f"{address}/*/*")
        made += _run("docker", "images", "--format", "{{.Repository}}:{{.Tag}}", f"{address}/*")
        _run("docker", "rmi", "--force", *made.split())


@pytest.fixture
def network() -> Iterator[str]:
    """A network for containers, which end with it."""
    _run("docker", "network", "create", "--internal", NAME)
    try:
        yield NAME
    finally:
        for container in _run("docker", "ps", "--all", "--quiet", "--filter", f"network={NAME}").split():
            _run("docker", "rm", "--force", "--volumes", container)
        _run("docker", "network", "rm", NAME)


def test_a_release_has_images_for_both_and_they_train_together(registry: str, network: str) -> None:
    _run(ROOT / "deploy/release.sh", f"{registry}/me", BASE=f"{registry}/{BASE}")
    newest = max((ROOT / "build/release").iterdir(), key=lambda folder: folder.stat().st_mtime)
    tag = newest.name.replace("+", "-")

    def start(target: str, kind: str, *environment: str) -> str:
        image = f"{registry}/me/neurofed-{target}:{tag}"
        _run("docker", "pull", "--platform", f"linux/{kind}", image)
        options = [part for value in ("NEUROFED_INSECURE=1", *environment) for part in ("--env", value)]
        place = ("--network", network, "--network-alias", target, "--platform", f"linux/{kind}")
        return _run("docker", "run", "--detach", *place, *options, image).strip()

    def neurofed(*words: str) -> str:
        return _run("docker", "exec", server, "neurofed", *words, "--address", "127.0.0.1:9050")

    server = start("server", "amd64")
    kinds = {"board-1": "arm64", "board-2": "amd64", "board-3": "amd64"}
    at = "NEUROFED_AGGREGATOR=server:9050"
    workers = {name: start("worker", kind, at, f"NEUROFED_WORKER_NAME={name}") for name, kind in kinds.items()}
    for name, kind in kinds.items():
        machine = {"arm64": "aarch64", "amd64": "x86_64"}[kind]
        assert _run("docker", "exec", workers[name], "uname", "-m").strip() == machine
    health = ("docker", "inspect", "--format", "{{.State.Health.Status}}", server, *workers.values())
    wait_until(lambda: set(_run(*health).split()) == {"healthy"}, "the workers", PATIENCE_S)
    neurofed("submit", "--preset", "tiny", "--rounds", "2", "--workers", "3", "--run-id", "r")
    shown = ("docker", "exec", server, "sh", "-c", "cat /runs/r/report.json || true")
    wait_until(lambda: '"completed"' in _run(*shown), "the run's end", PATIENCE_S)
    report = json.loads(_run(*shown))
    assert report["state"] == "completed"
    assert [view["updates"] for view in report["rounds"]] == [3, 3]
