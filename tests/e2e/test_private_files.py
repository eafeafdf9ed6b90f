"""What a real run leaves on the disk."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from support.pictures import pictures
from support.users import as_stranger, get_mode, use_umask

from neurofed.api.run_folder import find_event_log
from neurofed.errors import RunNotFoundError
from server.runs.index import INDEX_FILE

pytestmark = [pytest.mark.e2e]


def list_readable(folder):
    """The files that a user other than the owner can reach and read."""
    found = []
    for path in folder.iterdir():
        if path.is_dir() and get_mode(path) & 0o011:
            found += list_readable(path)
        elif path.is_file() and get_mode(path) & 0o044:
            found.append(path)
    return found


@pytest.mark.parametrize("umask", [0o022, 0o077])
def test_all_that_a_run_with_replay_leaves_is_private(tmp_path, umask):
    for part in ("worker-0", "test"):
        pictures(tmp_path / "parts" / part, "blue red", 6)
    home = tmp_path / "home"
    with use_umask(umask):
        for folder in ("tmp", "runs"):  # folders of the user, which do not protect what is in them
            (home / folder).mkdir(parents=True)
    places = {"TMPDIR": "tmp", "XDG_STATE_HOME": "state", "NEUROFED_EXAMPLE_CACHE": ".", "NEUROFED_FROZEN_CACHE": "."}
    environment = os.environ | {name: str(home / place) for name, place in places.items()}
    options = "--workload image-classification --preset tiny --data ../parts --rounds 1 --replay 4 --http off"
    commands = [f"run {options} --run-id r", "export r --model model.safetensors", "report r --html report.html"]
    for command in commands if umask == 0o022 else commands[:1]:
        arguments = [sys.executable, "-m", "neurofed", *command.split()]
        done = subprocess.run(arguments, cwd=home, env=environment, umask=umask, capture_output=True, check=False)
        assert done.returncode == 0, done.stderr
    left = list(home.rglob("*"))
    assert {"samples", "replay-own-parts", "checkpoints", "decoded-examples"} <= {path.name for path in left}
    assert [path for path in left if get_mode(path) & umask] == []
    assert [path for path in list_readable(home) if not path.name.startswith(INDEX_FILE)] == []
    copies = [path for path in left if path.suffix in (".png", ".safetensors", ".html")]
    assert {get_mode(path) for path in copies} == {0o600}


def test_folders_of_an_earlier_version_become_private(federation):
    federation.train("--preset", "tiny", "--rounds", "1", run_id="r", workers=1)
    server = federation.processes[0]
    server.terminate()
    server.wait()
    (state := federation.folder / "state").mkdir()
    for folder in (state, federation.runs, federation.runs / "r"):
        folder.chmod(0o755)
    federation.start_server("--out", "runs")
    federation.wait_for_join(federation.start("worker", "join", federation.address, "--state-dir", str(state)))
    assert [get_mode(folder) for folder in (state, federation.runs, federation.runs / "r")] == [0o700, 0o755, 0o700]


def test_another_user_learns_that_a_run_is_private(tmp_path, monkeypatch):
    (tmp_path / "r").mkdir(0o700)
    tmp_path.chmod(0o755)
    monkeypatch.chdir(tmp_path)
    with as_stranger(), pytest.raises(RunNotFoundError, match="private to another user"):
        find_event_log(Path(), "r")
