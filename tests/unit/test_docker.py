"""The image's recipe, and what an image is made of. The containers themselves: tests/e2e/test_compose.py."""

from __future__ import annotations

import json
import os
import re
import runpy
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from support import need_program
from support_docker import need_engine

from neurofed import __version__
from neurofed.cli import cli
from neurofed.cli.serve import join

ROOT = Path(__file__).resolve().parents[2]
DOCKER = ROOT / "deploy" / "docker"


def _hadolint() -> str:
    """The linter, of .ci/tools.txt or of the machine."""
    found = shutil.which("hadolint", path=f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}")
    if found is None:
        required = "ci-tools" in os.environ.get("NEUROFED_REQUIRE", "").split(",")
        (pytest.fail if required else pytest.skip)("needs the program `hadolint`: pip install -r .ci/tools.txt")
    return str(found)


def test_the_recipe_is_clean() -> None:
    done = subprocess.run(
        [_hadolint(), "--no-color", DOCKER / "Dockerfile"], capture_output=True, text=True, check=False
    )
    assert (done.returncode, done.stdout) == (0, "")


def test_the_linter_would_find_what_is_not(tmp_path: Path) -> None:
    (tmp_path / "Dockerfile").write_text("FROM debian\nRUN cd /tmp && sudo ls\n")
    done = subprocess.run([_hadolint(), tmp_path / "Dockerfile"], capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert {"DL3003", "DL3004", "DL3006"} <= set(done.stdout.split())


@pytest.mark.parametrize(
    ("docker", "expected"),
    [
        (
            "#5 0.7 exec /bin/sh: exec format error",
            "expected QEMU for linux/arm64, got 'exec format error': apt-get install",
        ),
        (
            "buildx component is missing",
            "expected Docker with BuildKit, and python:3.11-slim for linux/arm64, got:\nbuildx",
        ),
    ],
)
def test_a_release_ends_early_where_docker_cannot_build_for_arm(tmp_path: Path, docker: str, expected: str) -> None:
    (tmp_path / "docker").write_text(f"#!/bin/sh\ncase $* in *arm64*) echo '{docker}' >&2 && exit 1 ;; esac\n")
    (tmp_path / "docker").chmod(0o755)
    done = subprocess.run(
        [ROOT / "deploy/release.sh", "registry.example/me"],
        env={**os.environ, "PATH": f"{tmp_path}:{os.environ['PATH']}", "PYTHON": "/nonexistent"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 1
    assert done.stderr.startswith(f"release.sh: {expected}")


COMMIT = "0123456789abcdef0123456789abcdef01234567"
OTHER = "f" * 40


@pytest.mark.parametrize(
    "files",
    [
        {"HEAD": f"{COMMIT}\n"},
        {"HEAD": "ref: refs/heads/some/branch\n", "some/branch": f"{COMMIT}\n", "packed-refs": OTHER},
        {"HEAD": "ref: refs/heads/main\n", "packed-refs": f"{OTHER} refs/heads/x/main\n{COMMIT} refs/heads/main\n"},
    ],
)
def test_an_image_built_from_a_clone_knows_its_commit(tmp_path: Path, files: dict[str, str]) -> None:
    assert _version_of_build(tmp_path) == __version__
    for name, text in files.items():
        (tmp_path / "git" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "git" / name).write_text(text)
    assert _version_of_build(tmp_path) == f"{__version__}+g{COMMIT[:12]}"


def _version_of_build(folder: Path) -> str:
    (folder / "neurofed").mkdir(exist_ok=True)
    shutil.copy(ROOT / "neurofed/version.py", folder / "neurofed")
    shutil.copy(ROOT / "hatch_build.py", folder)
    return str(runpy.run_path(str(folder / "hatch_build.py"))["version"]())


@pytest.fixture
def entrypoint(tmp_path: Path) -> Callable[..., subprocess.CompletedProcess[str]]:
    """Runs entrypoint.sh with its folders below another."""
    script = re.sub(r"/(pki|handout|tls|tmp)\b(?=/|$)", rf"{tmp_path}/\1", (DOCKER / "entrypoint.sh").read_text())
    for folder in ("pki", "handout/monitoring", "tmp"):
        (tmp_path / folder).mkdir(parents=True)
    path = f"{tmp_path}:{Path(sys.executable).parent}:{os.environ['PATH']}"

    def run(*arguments: str, **environment: str) -> subprocess.CompletedProcess[str]:
        env = {**os.environ, "PATH": path, **environment}
        return subprocess.run(
            ["sh", "-c", script, "sh", *arguments], env=env, capture_output=True, text=True, check=True
        )

    return run


def test_who_has_joined_is_asked_where_the_environment_says(
    tmp_path: Path, entrypoint: Callable[..., subprocess.CompletedProcess[str]]
) -> None:
    (tmp_path / "neurofed").write_text('#!/bin/sh\necho "$@"\n')
    (tmp_path / "neurofed").chmod(0o755)
    assert entrypoint("workers", "--json").stdout == "workers --address 127.0.0.1:9050 --json\n"
    asked = entrypoint("workers", NEUROFED_WORKERS_ADDRESS="aggregator:9050")
    assert asked.stdout == "workers --address aggregator:9050\n"


@pytest.mark.parametrize(("data", "folders"), [({}, ""), ({"NEUROFED_DATA_NAME": "camera"}, "camera=/data/worker-2")])
def test_a_worker_offers_the_folder_that_has_its_name(
    tmp_path: Path, entrypoint: Callable[..., subprocess.CompletedProcess[str]], data: dict[str, str], folders: str
) -> None:
    (tmp_path / "neurofed").write_text('#!/bin/sh\necho "$NEUROFED_DATA_FOLDERS"\n')
    (tmp_path / "neurofed").chmod(0o755)
    assert entrypoint("worker", NEUROFED_WORKER_NAME="worker-2", **data).stdout == f"{folders}\n"


def _read_services(*more: str, **environment: str) -> dict[str, dict[str, Any]]:
    """The services as Compose understands them, which needs no engine for that. `more` files are laid over."""
    need_program("docker")
    if subprocess.run(["docker", "compose", "version"], capture_output=True, check=False).returncode:
        pytest.skip("needs Docker's plugin `compose`")
    files = [f"--file={ROOT / 'deploy' / name}" for name in ("compose.yaml", *more)]
    command = ["docker", "compose", *files, "config", "--format", "json"]
    done = subprocess.run(
        command,
        capture_output=True,
        text=True,
        check=True,
        env={**os.environ, "NEUROFED_WORKER_DATA": "", "NEUROFED_TEST_DATA": "", **environment},
    )
    return json.loads(done.stdout)["services"]


def _composed(*more: str, service: str = "worker", **environment: str) -> dict[str, Any]:
    return _read_services(*more, **environment)[service]


@pytest.mark.parametrize("more", [(), ("compose.gpu.yaml",)])
def test_each_image_is_built_by_exactly_one_service(more: tuple[str, ...]) -> None:
    services = _read_services(*more, COMPOSE_PROFILES="cli").values()
    built = [service["image"] for service in services if "build" in service]
    assert sorted(built) == sorted({service["image"] for service in services})


def test_compose_mounts_the_workers_data_read_only(tmp_path: Path) -> None:
    folder = str(tmp_path / "my data")
    worker = _composed(NEUROFED_WORKER_DATA=folder, NEUROFED_WORKER_DATA_NAME="camera")
    (mount,) = (volume for volume in worker["volumes"] if volume["target"] == "/data")
    assert (mount["type"], mount["source"], mount["read_only"]) == ("bind", folder, True)
    assert worker["environment"]["NEUROFED_DATA_NAME"] == "camera"


def test_the_aggregator_gets_the_test_data_and_no_private_data(tmp_path: Path) -> None:
    private = {"NEUROFED_WORKER_DATA": str(tmp_path), "NEUROFED_WORKER_DATA_NAME": "camera"}
    assert all(volume["type"] != "bind" for volume in _composed(service="aggregator", **private)["volumes"])
    aggregator = _composed(service="aggregator", NEUROFED_TEST_DATA=str(tmp_path / "test"), **private)
    (mount,) = (volume for volume in aggregator["volumes"] if volume["type"] == "bind")
    assert (mount["source"], mount["target"], mount["read_only"]) == (str(tmp_path / "test"), "/data", True)
    assert aggregator["environment"]["NEUROFED_DATA_FOLDERS"] == "camera=/data"


def test_only_the_aggregator_learns_how_to_reach_the_hub() -> None:
    given = {"HF_HUB_OFFLINE": "1", "HTTPS_PROXY": "http://proxy.example:3128"}
    assert given.items() <= _composed(service="aggregator", **given)["environment"].items()
    assert not given.keys() & _composed(**given)["environment"].keys()


def test_without_data_compose_mounts_none() -> None:
    worker = _composed()
    assert {volume["target"] for volume in worker["volumes"]} == {"/state", "/tls"}
    assert "NEUROFED_DATA_NAME" not in worker["environment"]


def test_workers_on_a_gpu_get_the_first_one_and_an_equal_part_of_its_memory() -> None:
    plain, worker = _composed(NEUROFED_WORKERS="3"), _composed("compose.gpu.yaml", NEUROFED_WORKERS="3")
    (device,) = worker["deploy"]["resources"]["reservations"]["devices"]
    assert (device["driver"], device["count"], device["capabilities"]) == ("nvidia", 1, ["gpu"])
    assert worker["deploy"]["replicas"] == plain["deploy"]["replicas"] == 3
    added = {name: worker["environment"][name] for name in worker["environment"].keys() - plain["environment"].keys()}
    assert added == {
        "NEUROFED_WORKER_JOIN_DEVICE": "cuda",
        "NEUROFED_WORKER_JOIN_DEVICE_SHARERS": "3",
        "TRITON_CACHE_DIR": "/state/triton",
    }
    assert worker["build"]["args"]["TORCH_BACKEND"] == "cu130"
    assert worker["build"]["target"] == "worker"
    assert (plain["image"], worker["image"]) == ("neurofed-worker", "neurofed-worker-cuda")
    assert worker["volumes"] == plain["volumes"]


def test_the_environment_of_compose_reaches_the_worker(monkeypatch: pytest.MonkeyPatch) -> None:
    found: dict[str, Any] = {}
    monkeypatch.setattr(join, "callback", lambda **options: found.update(options))
    environment = {"NEUROFED_WORKER_JOIN_DEVICE": "cuda", "NEUROFED_WORKER_JOIN_DEVICE_SHARERS": "3"}
    for name, value in environment.items():
        monkeypatch.setenv(name, value)
    done = CliRunner().invoke(cli, ["worker", "join", "127.0.0.1:1"], catch_exceptions=False)
    assert (done.exit_code, found["device"], found["device_sharers"]) == (0, "cuda", 3)


@pytest.mark.slow
def test_a_join_token_beside_the_certificates_is_not_handed_out(
    tmp_path: Path, entrypoint: Callable[..., subprocess.CompletedProcess[str]]
) -> None:
    entrypoint("provision", NEUROFED_WORKERS="1")
    entrypoint("provision", "token", "worker-9", NEUROFED_WORKERS="2")
    assert (tmp_path / "pki" / "federation" / "worker-9.token").exists()
    handed = {path.name for path in (tmp_path / "handout" / "workers").iterdir()}
    assert handed == {"worker-worker-1", "worker-worker-2"}


@pytest.mark.slow
def test_provision_gives_an_earlier_federation_its_issuer_and_keeps_the_authoritys_key(
    tmp_path: Path, entrypoint: Callable[..., subprocess.CompletedProcess[str]]
) -> None:
    entrypoint("provision", NEUROFED_WORKERS="1")
    for path in tmp_path.rglob("issuer.*"):
        path.unlink()
    entrypoint("provision", NEUROFED_WORKERS="1")
    handed = tmp_path / "handout"
    assert list(handed.rglob("issuer.key")) == [handed / "aggregator" / "server" / "issuer.key"]
    assert not list(handed.rglob("ca.key"))


def test_the_bill_of_materials_names_what_is_in_the_image(tmp_path: Path) -> None:
    need_engine().close()
    file = tmp_path / "worker.cdx.json"
    script = [str(DOCKER / "sbom.sh"), "neurofed-worker", str(file)]
    done = subprocess.run(
        script, capture_output=True, text=True, check=False, env={**os.environ, "PYTHON": sys.executable}
    )
    assert done.returncode == 0, done.stderr
    bill = json.loads(file.read_text())
    assert (bill["bomFormat"], bill["specVersion"]) == ("CycloneDX", "1.6")
    parts = {part["name"]: part for part in bill["components"]}
    assert {"neurofed", "torch", "flwr", "grpcio", "numpy"} <= set(parts)
    assert parts["torch"]["purl"].startswith("pkg:pypi/torch@2.")
    assert parts["neurofed"]["licenses"][0]["license"]["id"] == "Apache-2.0"
    assert not any("cyclonedx" in name for name in parts), "the tool is no part of the image"


@pytest.mark.parametrize(
    ("page", "address"),
    [
        ("", "127.0.0.1:8080"),
        ("0.0.0.0:443", "127.0.0.1:443"),
        ("9000", "127.0.0.1:9000"),
        ("10.0.0.5:1", "10.0.0.5:1"),
    ],
)
def test_page_prints_the_address_on_the_host_and_the_operators_token(
    tmp_path: Path, entrypoint: Callable[..., subprocess.CompletedProcess[str]], page: str, address: str
) -> None:
    (tmp_path / "tokens").write_text("operator abc\nviewer def\n")
    done = entrypoint("page", NEUROFED_PAGE=page, NEUROFED_HTTP_TOKEN_FILE=str(tmp_path / "tokens"))
    assert done.stdout == f"page:  https://{address}\ntoken: abc\n"
