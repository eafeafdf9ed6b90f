"""Each finding of the doctor: well, doubtful, and in the way."""

from __future__ import annotations

import importlib
import json
import os
import socket
import struct
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from support.common import need_program

from neurofed.doctor import link, machine
from neurofed.doctor.finding import Finding, Level
from neurofed.security.identity import Role
from neurofed.security.options import Security
from neurofed.security.pki import Pki


def _told(finding: Finding) -> tuple[str, str]:
    return finding.check, finding.level


@pytest.mark.parametrize(
    ("version", "level"), [((3, 11, 0), "ok"), ((3, 13, 1), "ok"), ((3, 10, 14), "failure"), ((2, 7, 18), "failure")]
)
def test_python_must_be_new_enough(version: tuple[int, ...], level: str) -> None:
    finding = machine.check_python(version)
    assert _told(finding) == ("python", level)
    assert ".".join(map(str, version)) in finding.text


@pytest.mark.parametrize(
    ("kind", "pointer_bytes", "level", "hint"),
    [
        ("x86_64", 8, "ok", "x86_64"),
        ("aarch64", 8, "ok", "aarch64"),
        ("armv7l", 4, "failure", "torch does not support 32-bit ARM (armv7l)"),
        ("armv6l", 4, "failure", "32-bit ARM"),
        ("aarch64", 4, "failure", "this is a 32-bit system"),
        ("riscv64", 8, "failure", "riscv64"),
    ],
)
def test_only_64_bit_processors_that_torch_knows(kind: str, pointer_bytes: int, level: str, hint: str) -> None:
    finding = machine.check_processor(kind, pointer_bytes)
    assert _told(finding) == ("processor", level)
    assert hint in finding.text


@pytest.mark.slow
def test_torch_is_tried_in_a_process_of_its_own() -> None:
    assert _told(machine.check_torch("print('9.9')")) == ("torch", "ok")
    broken = machine.check_torch("import torch_that_is_absent")
    assert _told(broken) == ("torch", "failure")
    assert "No module named 'torch_that_is_absent'" in broken.text
    killed = machine.check_torch("import os, signal; os.kill(os.getpid(), signal.SIGILL)")
    assert _told(killed) == ("torch", "failure")
    assert "signal 4" in killed.text


@pytest.mark.slow
def test_gpus_are_named_if_torch_can_use_them(tmp_path: Path) -> None:
    def told(program: str, driver: Path = tmp_path) -> str:
        finding = machine.check_gpu([tmp_path / "absent", driver], ["-c", program])
        assert _told(finding) == ("gpu", "ok")
        return finding.text

    assert told("print('cuda:0 (A)\\ncuda:1 (B)')") == "cuda:0 (A), cuda:1 (B): not used unless --device names it"
    assert told("import sys; sys.exit('no CUDA')") == "there is one, but torch cannot use it: no CUDA"
    assert told("print('cuda:0 (A)')", tmp_path / "no driver") == "none"
    slow = machine.check_gpu([tmp_path], ["-c", "print('cuda:0 (A)\\ttriton needs Python.h')"])
    assert _told(slow) == ("gpu", "warning")
    assert slow.text == "cuda:0 (A) would train slowly, without its kernels: triton needs Python.h"
    on_jetson = machine.check_gpu([tmp_path], ["-c", "import sys; sys.exit('no CUDA')"], tmp_path)
    assert "no CUDA. A Jetson board needs the torch of its JetPack" in on_jetson.text


def test_kernels_are_wished_for_but_not_needed(tmp_path: Path) -> None:
    absent = machine.check_kernels(None, "no C compiler")
    assert _told(absent) == ("kernels", "warning")
    assert "no C compiler" in absent.text
    (tmp_path / "kernels.so").write_bytes(b"not a library")
    damaged = machine.check_kernels(tmp_path / "kernels.so", "built with the package")
    assert _told(damaged) == ("kernels", "warning")
    assert "kernels.so" in damaged.text
    library = Path(importlib.import_module("_ctypes").__file__ or "")
    assert machine.check_kernels(library, "from here") == Finding("kernels", Level.OK, "from here")


@pytest.mark.parametrize(
    ("free_kib", "file", "limit", "level", "hint"),
    [
        (4_000_000, None, "", "ok", "4.10 GB free"),
        (700_000, None, "", "warning", "717 MB free"),
        (100_000, None, "", "failure", "102 MB free"),
        (4_000_000, "memory.max", "max\n", "ok", "4.10 GB free"),
        (4_000_000, "worker.service/memory.max", "300000000\n", "failure", "300 MB as the limit"),
        (4_000_000, "memory/memory.limit_in_bytes", "800000000\n", "warning", "800 MB as the limit"),
        (4_000_000, "memory/memory.limit_in_bytes", "9223372036854771712\n", "ok", "4.10 GB free"),
    ],
)
def test_memory_is_the_least_of_what_is_free_and_what_is_allowed(
    tmp_path: Path, free_kib: int, file: str | None, limit: str, level: str, hint: str
) -> None:
    info, groups = tmp_path / "meminfo", tmp_path / "groups"
    info.write_text(f"MemTotal:  8000000 kB\nMemAvailable:  {free_kib} kB\n")
    (tmp_path / "self").mkdir()
    (tmp_path / "self/cgroup").write_text("0::/worker.service\n4:memory:/\n")
    if file:
        (groups / file).parent.mkdir(parents=True)
        (groups / file).write_text(limit)
    finding = machine.check_memory(info, groups)
    assert _told(finding) == ("memory", level)
    assert hint in finding.text


def test_memory_that_nobody_tells_of_is_a_doubt(tmp_path: Path) -> None:
    assert _told(machine.check_memory(tmp_path / "absent", tmp_path)) == ("memory", "warning")


@pytest.mark.parametrize(("free", "level"), [(5e9, "ok"), (5e8, "warning"), (5e6, "failure")])
def test_a_disk_needs_room(tmp_path: Path, free: float, level: str) -> None:
    finding = machine.check_disk(tmp_path / "new" / "folder", int(free))
    assert _told(finding) == ("disk", level)
    assert list((tmp_path / "new" / "folder").iterdir()) == [], "nothing is left behind"


def test_a_folder_of_others_is_refused(tmp_path: Path) -> None:
    tmp_path.chmod(0o500)
    user = os.geteuid()
    if user == 0:  # who may write everywhere, unlike nobody
        os.seteuid(65534)
    try:
        finding = machine.check_disk(tmp_path)
    finally:
        os.seteuid(user)
    assert _told(finding) == ("disk", "failure")
    assert "Permission denied" in finding.text


@pytest.mark.skipif(os.getuid() != 0, reason="needs root, to mount a small disk")
@pytest.mark.parametrize(("option", "hint"), [("size=4k", "No space left on device"), ("ro", "Read-only file system")])
def test_a_disk_that_takes_nothing_is_found_by_writing(tmp_path: Path, option: str, hint: str) -> None:
    if subprocess.run(["mount", "-t", "tmpfs", "-o", option, "tmpfs", str(tmp_path)], check=False).returncode:
        pytest.skip("mounting is not allowed here")
    try:
        if option != "ro":
            (tmp_path / "filler").write_bytes(bytes(4096))
        finding = machine.check_disk(tmp_path)
    finally:
        subprocess.run(["umount", str(tmp_path)], check=True)
    assert _told(finding) == ("disk", "failure")
    assert hint in finding.text


def test_a_file_where_the_folder_should_be_is_refused(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    finding = machine.check_disk(tmp_path / "file")
    assert _told(finding) == ("disk", "failure")
    assert "File exists" in finding.text


def test_a_port_in_use_is_found() -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        assert _told(link.check_listen(address)) == ("listen", "failure")
        assert _told(link.check_port(address)) == ("port", "ok")
    assert _told(link.check_listen(address)) == ("listen", "ok")
    closed = link.check_port(address)
    assert _told(closed) == ("port", "failure")
    assert "Connection refused" in closed.text


def test_a_name_is_looked_up() -> None:
    assert "127.0.0.1" in link.check_name("localhost:9050").text
    unknown = link.check_name("aggregator.invalid:9050")
    assert _told(unknown) == ("name", "failure")
    assert "'aggregator.invalid'" in unknown.text
    assert _told(link.check_name("host:port")) == ("name", "failure")


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """Credentials of a worker."""
    return Pki.create(tmp_path / "pki", [], ["board"]).folder_of(Role.WORKER, "board")


@pytest.mark.parametrize(
    ("shift", "level", "hint"),
    [
        (timedelta(0), "ok", "valid until"),
        (timedelta(days=-1), "warning", "this machine's clock is behind: set it"),
        (timedelta(days=360), "warning", "renew it"),
        (timedelta(days=4000), "failure", "set this machine's clock if it is ahead"),
    ],
)
def test_a_certificate_tells_on_the_clock(folder: Path, shift: timedelta, level: str, hint: str) -> None:
    finding = link.check_certificate(folder, datetime.now(UTC) + shift)
    assert _told(finding) == ("certificate", level)
    assert hint in finding.text


def test_a_missing_certificate_is_told(tmp_path: Path) -> None:
    assert _told(link.check_certificate(None)) == ("certificate", "ok")
    assert _told(link.check_certificate(tmp_path)) == ("certificate", "failure")


def _time_answer(question: bytes, ahead_s: float) -> bytes:
    now = time.time() + 2_208_988_800 + ahead_s
    stamp = struct.pack("!II", int(now), int(now % 1 * 2**32))
    return bytes([0b00_100_100, 2]) + bytes(22) + question[40:48] + stamp + stamp


@contextmanager
def _time_server(answer: Callable[[bytes], bytes]) -> Iterator[str]:
    """Answers one question."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as server:
        server.bind(("127.0.0.1", 0))
        server.settimeout(30)

        def serve() -> None:
            question, peer = server.recvfrom(512)
            server.sendto(answer(question), peer)

        thread = threading.Thread(target=serve)
        thread.start()
        yield f"127.0.0.1:{server.getsockname()[1]}"
        thread.join()


@pytest.mark.parametrize(
    ("ahead_s", "level", "hint"),
    [
        (0.0, "ok", "compared with 127.0.0.1"),
        (3600.0, "failure", "1 h 00 min behind"),
        (-3600.0, "failure", "1 h 00 min ahead"),
    ],
)
def test_a_clock_off_by_an_hour_is_found(ahead_s: float, level: str, hint: str) -> None:
    with _time_server(lambda question: _time_answer(question, ahead_s)) as address:
        finding = link.check_clock([address])
    assert _told(finding) == ("clock", level)
    assert hint in finding.text


def test_a_time_server_that_does_not_know_the_time_is_not_believed() -> None:
    with _time_server(lambda question: bytes([0b00_100_100, 0]) + bytes(46)) as address:
        finding = link.check_clock([address])
    assert _told(finding) == ("clock", "warning")


def test_without_a_time_server_the_kernel_is_asked() -> None:
    finding = link.check_clock()
    assert finding.check == "clock"
    assert finding.level in ("ok", "warning")
    assert "synchronized" in finding.text


def _run(*arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "neurofed", "doctor", *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=100, check=False)


@pytest.mark.slow
def test_the_command_says_all_it_found_and_ends_with_61(tmp_path: Path) -> None:
    done = _run("--address", "127.0.0.1:1", "--state-dir", str(tmp_path), "--json")
    told = json.loads(done.stdout)
    levels = {finding["check"]: finding["level"] for finding in told["findings"]}
    assert levels.keys() >= {
        "python",
        "processor",
        "torch",
        "kernels",
        "training",
        "memory",
        "disk",
        "clock",
        "certificate",
    }
    assert (levels["name"], levels["port"]) == ("ok", "failure")
    assert "trust" not in levels, "nobody answers, so nobody can be trusted"
    assert not told["fit"]
    assert done.returncode == 61
    assert done.stderr == "neurofed: these checks failed: port; see the lines marked failure\n"


@pytest.mark.slow
def test_the_command_is_content_with_a_machine_that_trains(tmp_path: Path) -> None:
    done = _run("--state-dir", str(tmp_path), "--listen", "127.0.0.1:0")
    assert done.returncode == 0, done.stdout
    assert "failure" not in done.stdout
    assert done.stderr == ""


@pytest.fixture
def serving(folder: Path) -> Iterator[str]:
    """Address of a server that trusts the worker of `folder` and answers questions after its health."""
    from concurrent.futures import ThreadPoolExecutor

    import grpc
    from grpc_health.v1 import health, health_pb2_grpc

    server = grpc.server(ThreadPoolExecutor(2))
    health_pb2_grpc.add_HealthServicer_to_server(health.HealthServicer(), server)
    credentials = Security(folder.parent / "server").credentials("127.0.0.1")
    assert credentials
    port = server.add_secure_port("127.0.0.1:0", credentials.for_server())
    server.start()
    yield f"127.0.0.1:{port}"
    server.stop(None).wait()


@pytest.mark.slow
def test_a_wrong_authority_is_found(tmp_path: Path, folder: Path, serving: str) -> None:
    theirs = Pki.create(tmp_path / "others", [], ["board"]).folder_of(Role.WORKER, "board")
    trusted = link.check_trust(serving, Security(folder))
    stranger = link.check_trust(serving, Security(theirs))
    plain = link.check_trust(serving, Security())
    assert _told(trusted) == ("trust", "ok")
    assert "'board'" in trusted.text
    assert _told(stranger) == ("trust", "failure")
    assert "cannot verify the certificate" in stranger.text
    assert _told(plain) == ("trust", "failure")
    assert "requires TLS" in plain.text


def _lines(environment: dict[str, str], *arguments: str, run: tuple[str, ...] = ()) -> dict[str, str]:
    """What the command says, by check."""
    command = [*run, sys.executable, "-m", "neurofed", "doctor", *arguments]
    done = subprocess.run(command, capture_output=True, text=True, env={**os.environ, **environment}, check=False)
    assert done.returncode == 61, done.stderr
    return {line.split()[1]: line for line in done.stdout.splitlines()}


@pytest.mark.slow
def test_ten_planted_faults_are_found(tmp_path: Path, serving: str) -> None:
    need_program("setarch")
    (tmp_path / "file").touch()
    (tmp_path / "torch.py").write_text("raise ImportError('libtorch.so: cannot open shared object file')")
    ended = Pki.create(tmp_path / "old", [], ["board"], days=0).folder_of(Role.WORKER, "board")
    stranger = Pki.create(tmp_path / "others", [], ["board"]).folder_of(Role.WORKER, "board")
    with socket.create_server(("127.0.0.1", 0)) as taken, _time_server(lambda asked: _time_answer(asked, 7200)) as ntp:
        port = f"127.0.0.1:{taken.getsockname()[1]}"
        options = (
            "--state-dir",
            str(tmp_path / "file" / "state"),
            "--listen",
            port,
            "--ntp",
            ntp,
            "--tls-dir",
            str(ended),
        )
        options += ("--address", "aggregator.invalid:9050")
        first = _lines({"PYTHONPATH": str(tmp_path)}, *options, run=("setarch", "linux32"))
    second = _lines({"CC": "false", "NEUROFED_CACHE": str(tmp_path / "cache")}, "--address", port)
    third = _lines({}, "--address", serving, "--tls-dir", str(stranger))
    planted = {
        "processor": (first, "failure", "only x86-64 and 64-bit ARM"),
        "torch": (first, "failure", "libtorch.so: cannot open shared object file"),
        "disk": (first, "failure", "Not a directory"),
        "clock": (first, "failure", "2 h 00 min behind"),
        "certificate": (first, "failure", "renew it"),
        "listen": (first, "failure", "in use by another process"),
        "name": (first, "failure", "'aggregator.invalid'"),
        "kernels": (second, "warning", "could not compile"),
        "port": (second, "failure", "Connection refused"),
        "trust": (third, "failure", "cannot verify the certificate"),
    }
    for check, (lines, level, hint) in planted.items():
        assert lines[check].startswith(level), lines[check]
        assert hint in lines[check]


@pytest.mark.parametrize(
    ("program", "hint"),
    [
        ("raise OSError(22, 'Invalid argument')", "Errno 22"),
        ("import signal; signal.raise_signal(signal.SIGILL)", "Illegal instruction"),
        ("import signal; signal.raise_signal(signal.SIGKILL)", "memory ran out"),
    ],
)
def test_a_training_step_that_fails_is_a_failure_with_its_cause(program, hint):
    finding = machine.check_training(("-c", program))
    assert finding.level == "failure"
    assert hint in finding.text
