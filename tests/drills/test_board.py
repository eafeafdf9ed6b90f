"""A board as deploy/edge/install.sh makes it, under the oldest systemd: certificate, training, and what goes wrong."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.docker import ROOT, need_engine, wait_until

from drills.upgrade import INSTALL, NEUROFED, UNIT, Board, make_folders, upgrade, wheel_folders

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(1800)]

CAMERA = "/home/pi/my camera"


def _run(*command: str) -> None:
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=600, stdin=subprocess.DEVNULL)
    assert done.returncode == 0, done.stderr[-2000:]


@pytest.fixture(scope="module")
def board(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Board]:
    """A board with a token, and all wheels beside it, on which nothing is installed yet."""
    engine = need_engine()
    engine.api.timeout = 300  # what is installed on it takes a while to be removed again
    if os.geteuid() != 0:
        pytest.skip("needs root")
    given = tmp_path_factory.mktemp("given")
    try:
        wheels = wheel_folders(given)
    except FileNotFoundError as error:
        pytest.skip(str(error))
    _run(str(ROOT / "deploy/ci/board.sh"), "old")
    _run(sys.executable, "-m", "neurofed", "provision", "init", f"{given}/pki", "--host", "127.0.0.1")
    _run(sys.executable, "-m", "neurofed", "provision", "token", f"{given}/pki", "board-1")
    mounts = {**wheels, "/given": given, "/edge": ROOT / "deploy/edge"}
    board = Board(engine, "neurofed-board-test", mounts, image="neurofed-board-old")
    try:
        board.wait_for_systemd()
        make_folders(board)
        board("sh", "-c", "printf '[install]\\ncompile = false\\n' >/etc/pip.conf")  # most modules are never imported
        board("cp", "-r", "/given/pki", "/srv/")
        assert board("systemctl", "--version").startswith("systemd 247 ")
        # As in Ubuntu 22.04's Python, 3.11.0rc1
        lacking = "import sys\ndel sys.get_int_max_str_digits, sys.set_int_max_str_digits"
        board("sh", "-c", f"echo '{lacking}' >/etc/python3.11/sitecustomize.py")
        yield board
    finally:
        board.container.remove(force=True, v=True)


def test_a_board_mounts_no_cgroup_hierarchy_that_the_machine_lacks(board: Board) -> None:
    def list_hierarchies(mounts: str) -> set[str]:
        return {fields[1] for fields in map(str.split, mounts.splitlines()) if fields[2] in ("cgroup", "cgroup2")}

    assert list_hierarchies(board("cat", "/proc/mounts")) == list_hierarchies(Path("/proc/mounts").read_text())


def test_a_board_from_its_token_to_its_revoked_certificate(board: Board) -> None:
    install = (*INSTALL, "127.0.0.1:9050")
    options = ("--token", "/srv/pki/board-1.token", "--memory", "900M", "--data", f"camera={CAMERA}")
    board("sh", "-c", f"umask 077 && mkdir -p '{CAMERA}/bird' && echo picture >'{CAMERA}/bird/1.png'")
    code, told = board.try_command(*install, *options)
    assert code == 60
    board("sh", "-c", told.partition("give its group access: ")[2].splitlines()[0])
    assert board("stat", "-c", "%a", f"{CAMERA}/bird/1.png").strip() == "640"
    told = board(*install, *options)
    assert "journalctl -fu neurofed-worker" in told
    # Without an aggregator it waits, and the script has not waited with it
    assert "the worker runs, but nothing answers at 127.0.0.1:9050" in told
    wait_until(
        lambda: "no answer for enrolment at 127.0.0.1:9051" in board("journalctl", "-u", UNIT), "the worker's word"
    )
    assert board.unit("ActiveState") == "activating"

    board.start("agg", "server", "--listen", "127.0.0.1:9050", "--tls-dir", "pki/server", "--enrol-dir", "pki/ca")
    wait_until(lambda: board.unit("StatusText") == "joined 127.0.0.1:9050 as board-1", "the worker")
    assert board.unit("ActiveState") == "active"
    assert board.unit("MemoryMax") == str(900 << 20)
    assert board("stat", "--format=%u", f"/proc/{board.unit('MainPID')}").strip() != "0"

    operator = ("--address", "127.0.0.1:9050", "--tls-dir", "/srv/pki/operator")
    assert "camera: 1 images, 1 classes" in board(NEUROFED, "workers", *operator)
    board(NEUROFED, "submit", *operator, "--preset", "tiny", "--rounds", "1", "--workers", "1", "--run-id", "r")
    wait_until(lambda: "run_finished" in board("sh", "-c", "cat /srv/runs/r/events.jsonl || true"), "the run's end")
    assert '"round_aggregated"' in board("cat", "/srv/runs/r/events.jsonl")

    # A version that cannot start leaves the one before
    before = board(NEUROFED, "--version")
    assert upgrade(board, "broken")[0] == 60
    assert board.unit("StatusText") == "joined 127.0.0.1:9050 as board-1"
    assert board(NEUROFED, "--version") == before

    board("mv", CAMERA, "/srv/away")  # it starts without the folder, too
    board("systemctl", "kill", "--signal=KILL", UNIT)
    wait_until(lambda: board.unit("NRestarts") == "1" and board.unit("ActiveState") == "active", "its return")

    # A certificate that does not count any more is no reason to try for ever
    board(NEUROFED, "provision", "revoke", "/srv/pki", "board-1")
    board("systemctl", "restart", "agg")
    wait_until(lambda: board.unit("ActiveState") == "failed", "the end of its tries")
    assert board.unit("ExecMainStatus") == "53"
