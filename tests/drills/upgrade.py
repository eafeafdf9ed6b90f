"""Upgrades boards in the middle of a run, one of them to a version that cannot start.

A board is a container with systemd, where `deploy/edge/install.sh` has installed a worker. The boards get the next
patch version one after the other. `minor_upgrade` is the drill for a new minor version.
Needs root, and an engine of `deploy/ci/engine.sh` with the images of `deploy/ci/image.sh`.
It takes some minutes, with `--quick` too, which upgrades two boards: the first installation takes most of them.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
import time
import zipfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from support.results import finish, make_parser, must

from neurofed.cluster.containers import connect
from neurofed.errors import EngineError
from neurofed.storage.run_folder import EVENTS_FILE
from neurofed.version import __version__

ROOT = Path(__file__).resolve().parents[2]
UNIT = "neurofed-worker"
NEUROFED = "/opt/neurofed/bin/neurofed"
INSTALL = ("sh", "/boards/first/install.sh")
ENGINE_HOST = "172.17.0.1"
"""The engine's own address, in the network of deploy/ci/engine.sh."""
ENGINE_FOLDER = Path(os.environ.get("NEUROFED_ENGINE_DIR", "/var/tmp/neurofed-engine"))
_CGROUPS = Path("/sys/fs/cgroup")
_NAME = "neurofed-upgrade"
_HOST = f"{_NAME}-aggregator"
_ADDRESS = f"{_HOST}:9050"
_OPERATOR = ("--address", _ADDRESS, "--tls-dir", "/given/pki/operator")
_RUN = ("--preset", "tiny", "--run-id", "r", "--set", "workload.local_epochs=4")
_ROUNDS_PER_BOARD = 200
"""A fast processor trains over 60 rounds while one board installs its packages."""
_PATIENCE_S = 900.0
_LATER_BUILD = ".".join([*__version__.split(".")[:2], "99.dev"])
_UPDATES, _DURING = "least updates of a round", "upgrades during the run"
_NEXT, _OLD = "boards with the next version", "boards back on the old version"
_BACK = "bad version: from restart to joined with the old one, s"


class Board:
    """A container whose init is systemd.

    Args:
        engine: client of a container engine that has the image of `deploy/ci/board.sh`.
        name: name and host name of the container.
        mounts: files and folders of this machine to show in the container, read-only.
        network: the network of the container; None: it has none.
        image: the image, if it is another one.
        installed: a folder of this machine that becomes /opt/neurofed.
    """

    def __init__(
        self,
        engine: Any,
        name: str,
        mounts: Mapping[str, Path],
        network: str | None = None,
        image: str = "neurofed-board",
        installed: Path | None = None,
    ) -> None:
        volumes = {str(path): {"bind": place, "mode": "ro"} for place, path in mounts.items()}
        tmpfs = {"/run": "", "/tmp": ""}
        hierarchies = [path.parent for path in _CGROUPS.glob("*/cgroup.procs")]
        if (_CGROUPS / "cgroup.procs").exists():  # cgroup v2
            hierarchies = [_CGROUPS]
        else:
            # Else systemd mounts the controllers that the machine lacks. They would exist for the whole kernel, and
            # containerd, which finds no mount of them, would report no container as out of memory any more.
            tmpfs[str(_CGROUPS)] = "ro"
        volumes |= {str(path): {"bind": str(path), "mode": "rw"} for path in hierarchies}
        if installed:
            volumes[str(installed)] = {"bind": "/opt/neurofed", "mode": "rw"}
        for left in engine.containers.list(all=True, filters={"name": f"^/{name}$"}):  # by a run that was killed
            left.remove(force=True, v=True)
        self.container = engine.containers.run(
            image,
            name=name,
            hostname=name,
            detach=True,
            cap_add=["SYS_ADMIN"],
            security_opt=["seccomp=unconfined", "apparmor=unconfined"],
            cgroupns="host",
            tmpfs=tmpfs,
            volumes=volumes,
            **({"network": network} if network else {"network_mode": "none"}),
        )

    def __call__(self, *command: str) -> str:
        """Run a command, which must succeed. Returns its output."""
        code, output = self.try_command(*command)
        if code:
            raise RuntimeError(f"{command} ended with {code}: {output[-2000:]}")
        return output

    def try_command(self, *command: str) -> tuple[int, str]:
        """Run a command. Returns its exit code and output."""
        done = self.container.exec_run(command)
        return done.exit_code, done.output.decode(errors="replace")

    def unit(self, key: str) -> str:
        """A property of the worker's unit."""
        return self("systemctl", "show", UNIT, "--value", "--property", key).strip()

    def start(self, unit: str, *command: str) -> None:
        """Run a command of neurofed as a service of its own."""
        self("systemd-run", "--unit", unit, "--setenv=HOME=/root", "--working-directory=/srv", NEUROFED, *command)

    def use_mirror(self) -> None:
        """Let pip and apt take their packages from the mirror of `deploy/ci/engine.sh`."""
        mirror = f"http://{ENGINE_HOST}:3141"
        index = f"[global]\nno-index = true\nfind-links = {mirror}/wheels/\ntrusted-host = {ENGINE_HOST}"
        self("sh", "-c", f"echo '{index}\n[install]\ncompile = false' >/etc/pip.conf")
        source = f"deb [trusted=yes] {mirror}/debs ./"
        self("sh", "-c", f"rm /etc/apt/sources.list.d/*; echo '{source}' >/etc/apt/sources.list")

    def wait_for_systemd(self) -> None:
        """Wait until the board has started."""
        wait_until(lambda: self.try_command("systemctl", "is-system-running")[1] == "running\n", "systemd")


def wait_until(holds: Callable[[], bool], what: str) -> None:
    """Wait until a condition holds."""
    deadline_s = time.monotonic() + _PATIENCE_S
    while not holds():
        if time.monotonic() > deadline_s:
            raise TimeoutError(f"waited {_PATIENCE_S:g} s for {what}, but it did not happen")
        time.sleep(0.5)


def find_dependencies() -> Path:
    """The folder with the wheels that NeuroFed needs."""
    dependencies = next(iter((ENGINE_FOLDER / "wheels").glob("*")), None)
    if dependencies is None:
        raise FileNotFoundError(f"no wheels in {ENGINE_FOLDER}; run deploy/ci/image.sh")
    return dependencies


def wheel_folders(folder: Path) -> dict[str, Path]:
    """Make wheels of this checkout, as three versions: `first`, `next`, and `broken`, whose worker cannot start.

    Returns:
        For each folder of a board, the folder here: the wheels with their names, and the dependencies as `wheels`.
    """
    dependencies = find_dependencies()
    for name in ("first", "next", "broken"):
        (folder / name).mkdir()
    command = [sys.executable, "-m", "pip", "wheel", "-q", "--no-deps", "-w", str(folder / "first"), str(ROOT)]
    subprocess.run(command, check=True, stdin=subprocess.DEVNULL)
    (wheel,) = (folder / "first").iterdir()
    _repack(wheel, folder / "next", "9998")
    stop = b"def main(*_: object) -> None:\n    raise RuntimeError('this version is broken')\n\n\ndef _main("
    _repack(wheel, folder / "broken", "9999", {"worker/app.py": (b"def main(", stop)})
    return {"/wheels": dependencies, **{f"/{name}": folder / name for name in ("first", "next", "broken")}}


def _repack(wheel: Path, folder: Path, index: str, changes: Mapping[str, tuple[bytes, bytes]] | None = None) -> None:
    """Copy a wheel as a later build of the same minor version, and replace text in some of its files."""
    old, new = wheel.name.split("-")[1], _LATER_BUILD + index
    with (
        zipfile.ZipFile(wheel) as source,
        zipfile.ZipFile(folder / wheel.name.replace(old, new), "w", zipfile.ZIP_DEFLATED) as copy,
    ):
        for entry in source.infolist():
            content = source.read(entry)
            if ".dist-info/" in entry.filename:
                content = content.replace(old.encode(), new.encode())
            if changes and entry.filename in changes:
                content = content.replace(*changes[entry.filename])
            copy.writestr(entry.filename.replace(old, new), content)


def make_folders(board: Board) -> None:
    """Make the folders /boards/first, /boards/next and /boards/broken, like those of `deploy/release.sh`."""
    links = 'mkdir -p /boards/$name && ln -sf /wheels/* "/$name"/*.whl /edge/* "/boards/$name"'
    board("sh", "-c", f"for name in first next broken; do {links}; done")


def upgrade(board: Board, version: str) -> tuple[int, float]:
    """Run install.sh from the folder of a version.

    Returns:
        Its exit code, and the seconds from the restart of the worker to the end of the script.
    """
    command, begun_s = ["docker", "exec", board.container.id, "sh", f"/boards/{version}/install.sh"], 0.0
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as script:
        assert script.stdout
        for line in script.stdout:
            sys.stderr.write(line)
            if "the worker restarts" in line:
                begun_s = time.monotonic()
    return script.returncode, time.monotonic() - begun_s


@contextmanager
def _fleet(engine: Any, size: int) -> Iterator[tuple[Board, list[Board]]]:
    """An aggregator and boards that have joined it. All of them are copies of one board."""
    engine.api.timeout = _PATIENCE_S  # an installation says nothing for minutes
    with tempfile.TemporaryDirectory(dir=ENGINE_FOLDER) as name, ExitStack() as stack:
        folder = Path(name)
        _provision(folder / "pki", size)
        mounts = {**wheel_folders(folder), "/given": folder, "/edge": ROOT / "deploy/edge"}
        network = engine.networks.create(_NAME)
        stack.callback(network.remove)
        image = _installed_board(engine, mounts, folder / "installed")
        stack.callback(engine.images.remove, image, force=True)

        def start(host: str) -> Board:
            subprocess.run(["cp", "-al", folder / "installed", folder / host], check=True)
            board = Board(engine, host, mounts, _NAME, image, folder / host)
            stack.callback(board.container.remove, force=True, v=True)
            board.wait_for_systemd()
            return board

        aggregator = start(_HOST)
        aggregator("cp", "-r", "/given/pki", "/srv/")  # it notes which tokens are used
        tls = ("--tls-dir", "pki/server", "--enrol-dir", "pki/ca")
        aggregator.start("aggregator", "server", "--listen", "0.0.0.0:9050", *tls)
        boards = [start(f"{_NAME}-{index}") for index in range(1, size + 1)]
        for index, board in enumerate(boards, 1):
            board(*INSTALL, _ADDRESS, "--token", f"/given/pki/board-{index}.token")
        wait_until(lambda: len(_versions(aggregator)) == size, "the workers")
        yield aggregator, boards


def _installed_board(engine: Any, mounts: Mapping[str, Path], installed: Path) -> str:
    """Install the first version on a board, with its packages in `installed`.

    Returns:
        The id of an image of the board. The worker does not start yet.
    """
    subprocess.run([ROOT / "deploy/ci/board.sh"], check=True, stdin=subprocess.DEVNULL)
    installed.mkdir()
    board = Board(engine, f"{_NAME}-first", mounts, installed=installed)
    try:
        board.wait_for_systemd()
        make_folders(board)
        board(*INSTALL, _ADDRESS, "--token", "/given/pki/board-1.token")
        board("systemctl", "disable", "--now", UNIT)
        return str(board.container.commit(_NAME).id)
    finally:
        board.container.remove(force=True, v=True)


def _provision(folder: Path, size: int) -> None:
    provision = [sys.executable, "-m", "neurofed", "provision"]
    subprocess.run([*provision, "init", str(folder), "--host", _HOST], check=True, stdout=subprocess.DEVNULL)
    for index in range(1, size + 1):
        command = [*provision, "token", str(folder), f"board-{index}"]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)


def _versions(aggregator: Board) -> dict[str, str]:
    """The version of each connected worker."""
    code, output = aggregator.try_command(NEUROFED, "workers", *_OPERATOR, "--json")
    rows = json.loads(output) if code == 0 else []
    return {row["name"]: row["version"] for row in rows if row["state"] not in ("lost", "away")}


def _events(aggregator: Board) -> list[dict[str, Any]]:
    """The ends of rounds, and of the run. A half-written line counts the next time."""
    kinds = ("-e", '"round_aggregated"', "-e", '"run_finished"')
    lines = aggregator.try_command("grep", "--text", *kinds, f"/srv/runs/r/{EVENTS_FILE}")[1].splitlines()
    return [json.loads(line) for line in lines if line.startswith("{") and line.endswith("}") and line.isprintable()]


def upgrade_drill(engine: Any, size: int, rounds: int) -> dict[str, Any]:
    """Upgrade each board during a run, the one before the last to a version that cannot start.

    Args:
        engine: client of the container engine.
        size: number of boards, at least two.
        rounds: rounds of the run. It must last longer than the upgrades.

    Returns:
        What happened, by name: numbers of boards and rounds, and times in seconds.
    """
    with _fleet(engine, size) as (aggregator, boards):
        before = _versions(aggregator)
        run = ("--rounds", str(rounds), "--workers", str(size))
        aggregator(NEUROFED, "submit", *_OPERATOR, *_RUN, *run)
        wait_until(lambda: any("round_aggregated" in event for event in _events(aggregator)), "the first round")
        bad = size - 1  # the one before the last
        ends, during = [], 0
        for index, board in enumerate(boards, 1):
            ends.append(upgrade(board, "broken" if index == bad else "next"))
            during += not any("run_finished" in event for event in _events(aggregator))
        wait_until(lambda: len(_versions(aggregator)) == size, "all workers")
        after = _versions(aggregator)
        wait_until(lambda: any("run_finished" in event for event in _events(aggregator)), "the end of the run")
        events = _events(aggregator)
    end = next(event["run_finished"] for event in events if "run_finished" in event)
    updates = [int(event["round_aggregated"]["updates"]) for event in events if "round_aggregated" in event]
    return {
        "boards": size,
        "rounds": len(updates),
        _UPDATES: min(updates),
        "exit code of the run": int(end.get("exit_code", 0)),
        _DURING: during,
        _NEXT: sum(version == f"{_LATER_BUILD}9998" for version in after.values()),
        _OLD: int(after[f"board-{bad}"] == before[f"board-{bad}"]),
        "exit code of the bad upgrade": ends[bad - 1][0],
        "from restart to joined, longest, s": max(s for index, (_, s) in enumerate(ends, 1) if index != bad),
        _BACK: ends[bad - 1][1],
    }


def main() -> None:
    """Run the drill."""
    options = make_parser(__doc__)
    options.add_argument("--boards", type=int, default=5, help="number of boards")
    options.add_argument("--rounds", type=int, help="rounds of the run, which must outlast the upgrades")
    chosen = options.parse_args()
    size = 2 if chosen.quick else chosen.boards
    rounds = chosen.rounds or _ROUNDS_PER_BOARD * size
    try:
        row = upgrade_drill(connect(), size, rounds)
    except (EngineError, FileNotFoundError) as error:
        row = {"missing": str(error)}
    musts = [
        must("boards", row.get("boards"), "==", size),
        must("rounds of the run", row.get("rounds"), "==", rounds),
        must("least updates of a round", row.get(_UPDATES), "==", size),
        must("upgrades during the run", row.get(_DURING), "==", size),
        must("boards with the next version", row.get(_NEXT), "==", size - 1),
        must("boards that are back on the old version", row.get(_OLD), "==", 1),
        must("back on the old version after, s", row.get(_BACK), "<=", 120),
    ]
    finish("upgrade", chosen, [], [row], musts)


if __name__ == "__main__":
    main()
