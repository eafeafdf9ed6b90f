"""The image's recipe, and what an image is made of. The containers themselves: tests/e2e/test_compose.py."""

from __future__ import annotations

import functools
import json
import os
import re
import runpy
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from support.common import need_program
from support.docker import choose_oldest_compose, copy_compose_files, need_engine, wait_until

from neurofed import __version__
from neurofed.cli import cli, set_environment
from neurofed.cli.serve import join
from neurofed.security.identity import read_hosts
from neurofed.security.pki import Pki
from server.boards.compose_workers import read_compose_workers

ROOT = Path(__file__).resolve().parents[3]
DOCKER = ROOT / "deploy" / "docker"
ENTRYPOINT = (DOCKER / "entrypoint.sh").read_text()


def _hadolint() -> str:
    """The linter, of .ci/tools.txt or of the machine."""
    found = shutil.which("hadolint", path=f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}")
    if found is None:
        required = "ci-tools" in os.environ.get("NEUROFED_REQUIRE", "").split(",")
        (pytest.fail if required else pytest.skip)("needs the program `hadolint`: pip install -r .ci/tools.txt")
    return str(found)


@pytest.mark.slow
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


@pytest.mark.parametrize(("backend", "expected"), [("cpu", "cpu"), ("index", "")])
def test_a_build_can_take_torch_from_the_mirror_of_the_other_packages(tmp_path, backend, expected):
    for program, text in (("python", ""), ("rm", ""), ("uv", 'printf %s "$UV_TORCH_BACKEND" >backend')):
        (tmp_path / program).write_text(f"#!/bin/sh\n{text}\n")
        (tmp_path / program).chmod(0o755)
    (tmp_path / "slim.sh").touch()
    environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "TORCH_BACKEND": backend}
    subprocess.run(["sh", DOCKER / "install.sh", "dependencies"], cwd=tmp_path, env=environment, check=True)
    assert (tmp_path / "backend").read_text() == expected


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
    script = re.sub(r"/(pki|handout|tls|tmp|data|state|cache|runs)\b(?![\w.-])", rf"{tmp_path}/\1", ENTRYPOINT)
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


@pytest.mark.parametrize(
    ("host", "ports", "address"),
    [("", "", ""), ("agg.example", "", "agg.example:9050"), ("fd00::5", "[fd00::5]:9150-9152", "[fd00::5]:9150")],
)
def test_boards_call_the_public_host_at_the_first_published_port(tmp_path, entrypoint, host, ports, address) -> None:
    (tmp_path / "neurofed").write_text('#!/bin/sh\necho "$NEUROFED_SERVER_PUBLIC_ADDRESS"\n')
    (tmp_path / "neurofed").chmod(0o755)
    assert entrypoint("server", NEUROFED_PUBLIC_HOST=host, NEUROFED_PUBLIC_PORTS=ports).stdout == f"{address}\n"


@pytest.mark.parametrize(
    ("written", "offered"), [((0, 1, 2), (1, 2, 0, 4)), ((1, 2, 3), (1, 2, 3, 4)), ((0,), (0, 2, 3, 4))]
)
def test_each_folder_of_a_split_is_offered_by_one_worker(tmp_path, entrypoint, written, offered) -> None:
    (tmp_path / "neurofed").write_text('#!/bin/sh\necho "$NEUROFED_DATA_FOLDERS"\n')
    (tmp_path / "neurofed").chmod(0o755)
    for number in written:
        (tmp_path / f"data/worker-{number}").mkdir(parents=True)
    for replica, number in enumerate(offered, 1):
        done = entrypoint("worker", NEUROFED_WORKER_NAME=f"worker-{replica}", NEUROFED_DATA_NAME="camera")
        assert done.stdout == f"camera={tmp_path}/data/worker-{number}\n"
    assert entrypoint("worker", NEUROFED_WORKER_NAME="worker-1").stdout == "\n"


@pytest.mark.slow
def test_the_replicas_that_compose_keeps_take_the_lowest_names(tmp_path, entrypoint):
    """Compose 2.26 may keep the third and the fourth of five. Later it removes the fourth, whatever its name is."""
    programs = {"hostname": "echo 10.0.0.2", "getent": 'echo "10.0.0.2 neurofed-worker-$REPLICA.fleet"'}
    programs["neurofed"] = f'echo "$5 $$" >{tmp_path}/replica-$REPLICA; exec sleep 100 >/dev/null 2>&1'
    for name, text in programs.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{text}\n")
        (tmp_path / name).chmod(0o755)
    for folder in ("tls", "state"):
        (tmp_path / folder).mkdir()
    (tmp_path / "tls/count").write_text("2\n")

    def start(replica):
        told = tmp_path / f"replica-{replica}"
        told.write_text("")
        ending = pool.submit(entrypoint, "worker", REPLICA=str(replica))
        wait_until(told.read_text, "the worker's name")
        name, process_id = told.read_text().split()
        return name, int(process_id), ending

    with ThreadPoolExecutor() as pool:
        fourth, third = start(4), start(3)
        assert (fourth[0], third[0]) == ("worker-1", "worker-2")
        (tmp_path / "tls/count").write_text("1\n")
        os.kill(fourth[1], signal.SIGTERM)
        assert third[2].exception().returncode == -signal.SIGTERM
        again = start(3)
        os.kill(again[1], signal.SIGTERM)
    assert again[0] == "worker-1"


@pytest.mark.parametrize(("role", "volume"), [("server", "cache"), ("worker", "state/worker-1")])
def test_temporary_files_are_on_a_volume_and_do_not_outlast_a_restart(tmp_path, entrypoint, role, volume) -> None:
    (tmp_path / "neurofed").write_text('#!/bin/sh\nls "$TMPDIR"; touch "$TMPDIR/left"; echo "$TMPDIR"\n')
    (tmp_path / "neurofed").chmod(0o755)
    (tmp_path / "cache").mkdir()
    for _ in range(2):
        assert entrypoint(role, NEUROFED_WORKER_NAME="worker-1", TMPDIR="").stdout == f"{tmp_path}/{volume}/.tmp\n"


def test_a_clone_for_windows_has_the_line_ends_of_linux(tmp_path: Path) -> None:
    need_program("git")
    shutil.copy(ROOT / ".gitattributes", tmp_path)
    shutil.copytree(DOCKER, tmp_path / "docker")
    for command in ("init -q", "add .", "checkout-index --all --prefix=clone/"):
        subprocess.run(["git", "-c", "core.autocrlf=true", *command.split()], cwd=tmp_path, check=True)
    assert (tmp_path / "clone/docker/entrypoint.sh").read_bytes() == ENTRYPOINT.encode()


def test_libraries_start_no_thread_for_each_cpu(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "environ", {})
    set_environment()
    assert os.environ["OPENBLAS_NUM_THREADS"] == "1"


def _need_compose() -> None:
    need_program("docker")
    if subprocess.run(["docker", "compose", "version"], capture_output=True, check=False).returncode:
        pytest.skip("needs Docker's plugin `compose`")


@pytest.fixture(params=["oldest", "installed"])
def compose_version(request, monkeypatch):
    if request.param == "oldest":
        if not choose_oldest_compose():
            pytest.skip("needs the oldest Compose: deploy/ci/engine.sh up")
        monkeypatch.setenv("DOCKER_CONFIG", choose_oldest_compose()["DOCKER_CONFIG"])


_HUB = ("HF_ENDPOINT", "HF_TOKEN", "HF_HUB_OFFLINE", "HF_HUB_DISABLE_XET", "HF_HUB_DOWNLOAD_TIMEOUT")
_HUB += ("HF_HUB_ETAG_TIMEOUT", "HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY")
SETTINGS = {
    "NEUROFED_WORKERS": (
        "17",
        "worker.deploy.replicas",
        "provision.environment.NEUROFED_WORKERS",
        "cli.environment.NEUROFED_WORKERS",
    ),
    "NEUROFED_FILES": ("/srv/files", "cli.volumes"),
    "NEUROFED_CAMERA": ("rtsp://camera.example/1", "camera.environment.NEUROFED_WORKER_JOIN_CAMERA"),
    "NEUROFED_CAMERA_WINDOW": ("2", "camera.environment.NEUROFED_WORKER_JOIN_WINDOW_S"),
    "NEUROFED_CAMERA_PAGE": ("8181", "camera.ports", "camera.environment.NEUROFED_PAGE"),
    "NEUROFED_CAMERA_SERVE": ("8170", "camera.ports"),
    "NEUROFED_CHIP": ("vcu128", "worker.command"),
    "NEUROFED_WORKER_DATA": ("/srv/parts", "worker.volumes"),
    "NEUROFED_WORKER_DATA_NAME": ("gate", "worker.environment.NEUROFED_DATA_NAME", "aggregator.environment"),
    "NEUROFED_TEST_DATA": ("/srv/test", "aggregator.volumes"),
    "NEUROFED_VALIDATION_DATA": ("/srv/val", "aggregator.volumes"),
    "NEUROFED_WORKER_MEMORY": ("700000000", "worker.mem_limit"),
    "NEUROFED_WORKER_CPUS": ("1.5", "worker.cpus"),
    "NEUROFED_WORKER_THREADS": ("3", "worker.environment.NEUROFED_WORKER_JOIN_THREADS"),
    "NEUROFED_SERVER_MEMORY": ("900000000", "aggregator.mem_limit"),
    "NEUROFED_SERVER_CPUS": ("2.5", "aggregator.cpus"),
    "NEUROFED_SERVER_THREADS": ("7", "aggregator.environment.NEUROFED_SERVER_THREADS"),
    "NEUROFED_HOSTS": ("agg.example 10.0.0.5", "provision.environment.NEUROFED_HOSTS"),
    "NEUROFED_PAGE": ("10.0.0.5:81", "aggregator.environment.NEUROFED_PAGE"),
    "NEUROFED_PUBLISH": ("0.0.0.0:9150",),
    "NEUROFED_PUBLIC_HOST": ("boards.example", "provision.environment.NEUROFED_HOSTS"),
    "NEUROFED_PUBLIC_PORTS": ("10.0.0.5:9250-9252",),
    "NEUROFED_CROSSOVER": ("0.25", "worker.environment.NEUROFED_CROSSOVER"),
    "NEUROFED_LOG_FORMAT": ("json", *(f"{name}.environment.NEUROFED_LOG_FORMAT" for name in ("worker", "aggregator"))),
    "NEUROFED_SERVER_IMAGE": ("my-server", "aggregator.image", "provision.image", "cli.image"),
    "NEUROFED_WORKER_IMAGE": ("my-worker", "worker.image"),
    "NEUROFED_TORCH_BACKEND": ("cu126", "worker.build.args.TORCH_BACKEND"),
    "NEUROFED_PROMETHEUS": ("9191", "prometheus.ports"),
    "NEUROFED_ALERT_WEBHOOK": ("https://hook.example/a", "alertmanager.environment.NEUROFED_ALERT_WEBHOOK"),
    "NEUROFED_GRAFANA": ("3131", "prometheus.ports"),
    "NEUROFED_EXTRAS": ("heic", "worker.build.args.EXTRAS", "aggregator.build.args.EXTRAS"),
    "NEUROFED_PACKAGE": ("bird-songs", "worker.build.args.PLUGINS", "aggregator.build.args.PLUGINS"),
    "NEUROFED_WORKER_SERVE": ("8070", "worker.environment.NEUROFED_WORKER_JOIN_SERVE"),
    "NEUROFED_WORKER_PRIVACY_BUDGET": ("3", "worker.environment.NEUROFED_WORKER_JOIN_PRIVACY_BUDGET"),
    "NEUROFED_WORKER_TRUST_AGGREGATOR": ("true", "worker.environment.NEUROFED_WORKER_JOIN_TRUST_AGGREGATOR"),
    "NEUROFED_WORKER_ALLOW": ("/sets", "worker.environment.NEUROFED_ALLOW"),
    "NEUROFED_WORKER_HOURS": ("22:00-06:00", "worker.environment.NEUROFED_WORKER_JOIN_HOURS"),
    **{name: (f"my-{name.lower()}", f"aggregator.environment.{name}") for name in _HUB},
}
"""A value for each setting, and the places in Compose's services where it must arrive."""


def test_each_documented_setting_is_tested() -> None:
    listed = set(re.findall(r"(?m)^#(\w+)=", (ROOT / "deploy/env.example").read_text()))
    named = set(re.findall(r"\b(?:NEUROFED|HF)_\w+", (ROOT / "docs/compose.md").read_text()))
    assert listed | named - {"NEUROFED_ARM64"} == SETTINGS.keys()


@pytest.mark.slow
@pytest.mark.usefixtures("compose_version")
@pytest.mark.parametrize(
    ("first", "more"),
    [
        ("deploy/compose.yaml", ()),
        *(("compose.yaml", more) for more in [(), ("publish",), ("gpu",), ("camera",), ("publish", "gpu", "camera")]),
    ],
    ids=str,
)
@pytest.mark.parametrize("source", ["file", "file without folders", "shell"])
def test_each_setting_has_its_effect_with_each_combination_of_files(tmp_path, first, more, source) -> None:
    _need_compose()
    # Folders select other services to extend, which Compose resolves in another way
    settings = {
        name: row for name, row in SETTINGS.items() if not re.search("_DATA|_FILES", name) or "without" not in source
    }
    if "camera" not in more:
        settings = {name: row for name, row in settings.items() if "CAMERA" not in name}
    values = {name: row[0] for name, row in settings.items()}
    environment = {name: value for name, value in os.environ.items() if name not in SETTINGS}
    clone = copy_compose_files(tmp_path)
    if source == "shell":
        environment |= values
    else:
        (clone / "deploy/.env").write_text("".join(f"{name}={value}\n" for name, value in values.items()))
    files = [f"--file={name}" for name in (first, *(f"deploy/compose.{name}.yaml" for name in more))]
    command = ["docker", "compose", *files, "--profile=*", "config", "--format=json"]
    done = subprocess.run(command, cwd=clone, env=environment, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")

    services = json.loads(done.stdout)["services"]
    for name, (value, *places) in settings.items():
        for place in places:
            assert value in str(functools.reduce(dict.get, place.split("."), services)), name
    ports = sorted(f"{port['host_ip']}:{port['published']}" for port in services["aggregator"].get("ports", ()))
    page = [values["NEUROFED_PAGE"]] * (first == "compose.yaml")
    for_boards = [f"10.0.0.5:{port}" for port in (9250, 9251, 9252)] * (first == "compose.yaml")
    assert ports == sorted([values["NEUROFED_PUBLISH"]] * ("publish" in more) + page + for_boards)
    assert ("NEUROFED_PUBLIC_HOST" in str(services["aggregator"]["environment"])) == bool(for_boards)
    worker = services["worker"]
    assert worker["environment"].get("NEUROFED_WORKER_JOIN_DEVICE_SHARERS") == ("17" if "gpu" in more else None)
    assert worker["environment"].keys().isdisjoint(_HUB)
    assert {one["pull_policy"] for one in services.values() if one["image"].startswith("my-")} == {"missing"}
    assert Path(worker["build"]["context"], worker["build"]["dockerfile"]) == clone / "deploy/docker/Dockerfile"


@pytest.mark.usefixtures("compose_version")
@pytest.mark.parametrize("more", ["", "publish", "gpu", "camera"])
def test_without_settings_only_the_loopback_interface_is_used_and_one_cpu_is_enough(tmp_path, more) -> None:
    _need_compose()
    files = "compose.yaml" + (f":deploy/compose.{more}.yaml" if more else "")
    environment = {name: value for name, value in os.environ.items() if name not in SETTINGS} | {"COMPOSE_FILE": files}
    command = ["docker", "compose", "--profile=*", "config", "--format=json"]
    config = subprocess.check_output(command, cwd=copy_compose_files(tmp_path), env=environment)
    services = json.loads(config)["services"].values()
    assert {port["host_ip"] for service in services for port in service.get("ports", ())} == {"127.0.0.1"}
    assert max(float(service.get("cpus", 0)) for service in services) == 1
    assert {one["pull_policy"] for one in services if one["image"].startswith("neurofed-")} == {"never"}


def _read_services(*more: str, **environment: str) -> dict[str, dict[str, Any]]:
    """The services as Compose understands them, which needs no engine for that. `more` files are laid over."""
    _need_compose()
    first = ROOT / "compose.yaml" if more else ROOT / "deploy/compose.yaml"  # further files need the clone's own
    files = [f"--file={path}" for path in (first, *(ROOT / "deploy" / name for name in more))]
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


def test_the_camera_is_on_the_loopback_and_sees_nothing_of_the_other_workers(tmp_path: Path) -> None:
    services = _read_services("compose.camera.yaml", NEUROFED_WORKER_DATA=str(tmp_path))
    camera = services["camera"]
    assert [port["host_ip"] for port in camera["ports"]] == ["127.0.0.1"] * 2
    assert {volume["source"] for volume in camera["volumes"]} == {"camera", "worker-tls"}
    worker = _composed()
    for limit in ("read_only", "tmpfs", "cap_drop", "security_opt", "pids_limit", "mem_limit", "cpus", "logging"):
        assert camera[limit] == worker[limit]


@pytest.mark.usefixtures("compose_version")
def test_compose_mounts_the_workers_data_read_only(tmp_path: Path) -> None:
    folder = str(tmp_path / "my data")
    worker = _composed(NEUROFED_WORKER_DATA=folder, NEUROFED_WORKER_DATA_NAME="camera")
    (mount,) = (volume for volume in worker["volumes"] if volume["target"] == "/data")
    assert (mount["type"], mount["source"], mount["read_only"]) == ("bind", folder, True)
    assert worker["environment"]["NEUROFED_DATA_NAME"] == "camera"
    assert set(worker["security_opt"]) == {"label=disable", "no-new-privileges:true"}


def test_the_aggregator_gets_the_test_data_and_no_private_data(tmp_path: Path) -> None:
    private = {"NEUROFED_WORKER_DATA": str(tmp_path), "NEUROFED_WORKER_DATA_NAME": "camera"}
    assert all(volume["type"] != "bind" for volume in _composed(service="aggregator", **private)["volumes"])
    aggregator = _composed(service="aggregator", NEUROFED_TEST_DATA=str(tmp_path / "test"), **private)
    (mount,) = (volume for volume in aggregator["volumes"] if volume["type"] == "bind")
    assert (mount["source"], mount["target"], mount["read_only"]) == (str(tmp_path / "test"), "/data", True)
    assert aggregator["environment"]["NEUROFED_DATA_FOLDERS"] == "camera=/data"


@pytest.mark.usefixtures("compose_version")
def test_validation_data_without_test_data_are_refused(tmp_path: Path) -> None:
    with pytest.raises(subprocess.CalledProcessError) as refusal:
        _read_services(NEUROFED_VALIDATION_DATA=str(tmp_path))
    assert "needs-NEUROFED_TEST_DATA" in refusal.value.stderr


def test_compose_leaves_unset_hub_variables_unset() -> None:
    unset = [name for name in _HUB if name not in os.environ]
    assert set(map(_composed(service="aggregator")["environment"].get, unset)) == {None}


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
    assert handed == {"count", "worker-worker-1", "worker-worker-2"}
    assert (tmp_path / "handout/workers/count").read_text() == "1\n", "a command does not change the number of workers"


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


@pytest.mark.slow
def test_a_revoked_worker_gets_a_new_key_only_when_compose_starts_it(tmp_path, entrypoint) -> None:
    pki = Pki.create(tmp_path / "pki/federation", ["aggregator"], ["worker-1", "worker-2", "worker-3", "camera"])
    before = {path.parent.name: path.read_bytes() for path in tmp_path.glob("pki/federation/worker-*/tls.key")}
    revoked = pki.revoke(["worker-2", "worker-3", "camera"])
    done = entrypoint("provision", NEUROFED_WORKERS="2", NEUROFED_NAMED_WORKERS="camera")
    handed = tmp_path / "handout"
    changed = {name for name, key in before.items() if (handed / "workers" / name / "tls.key").read_bytes() != key}
    assert changed == {"worker-worker-2", "worker-camera"}
    assert "worker-2 is revoked" in done.stderr
    assert pki.list_revoked() == {peer.serial for peer in revoked}
    assert read_compose_workers(handed / "aggregator/server") == ["worker-1", "worker-2", "camera"]


@pytest.mark.slow
def test_hosts_that_are_set_later_are_added_to_the_aggregators_certificate(tmp_path, entrypoint) -> None:
    entrypoint("provision", NEUROFED_WORKERS="1", NEUROFED_HOSTS="old.example")
    entrypoint("provision", NEUROFED_WORKERS="1", NEUROFED_HOSTS="agg.example 10.0.0.5")
    hosts = read_hosts((tmp_path / "handout/aggregator/server/tls.crt").read_bytes())
    assert {"aggregator", "localhost", "old.example", "agg.example", "10.0.0.5"} <= set(hosts)


@pytest.mark.slow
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
