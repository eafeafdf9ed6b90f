"""A board's folder for 64-bit ARM, installed and run under qemu, with an aggregator of this machine. Only on request.

    NEUROFED_ARM64=1 pytest tests/e2e/test_arm64.py

No systemd runs here: test_board.py has one. Emulation shows that it works, and nothing of a board's speed or energy.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from support.backbones import tiny_backbone, write_tiny_resnet
from support.common import need_program
from support.edge import SYSTEM_PROGRAMS, make_board
from support.folders import write_folder, write_image, write_video

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.timeout(3600),
    pytest.mark.skipif(not os.environ.get("NEUROFED_ARM64"), reason="takes minutes: NEUROFED_ARM64=1 asks for it"),
]

ROOT = Path(__file__).resolve().parents[2]
# No compiler, so the kernels are those of the wheel
ON_BOARD = {"PATH": "/nonexistent", "FLWR_TELEMETRY_ENABLED": "0", "OMP_NUM_THREADS": "1"}


def _run(*command: str | Path, environment: dict[str, str] | None = None) -> str:
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout[-2000:] + done.stderr[-2000:]
    return done.stdout


@pytest.fixture(scope="module")
def python(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The Python that install.sh has made from the folder of `release.sh --extras video`."""
    need_program("aarch64-linux-gnu-gcc")
    root, userland = tmp_path_factory.mktemp("board"), _run(ROOT / "deploy/ci/arm64.sh").strip()
    release = (ROOT / "deploy/release.sh", "--only", "aarch64", "--extras", "video")
    made = _run(*release, environment={**os.environ, "TORCH_BACKEND": "", "PYTHON": sys.executable}).split()[-1]
    folder = Path(shutil.move(ROOT / made, root))
    make_board(root, folder, {**SYSTEM_PROGRAMS, "uname": "echo aarch64"})
    (root / "token").write_text("not used")
    environment = {
        "PATH": f"{root}/bin:{userland}/usr/emulated:/usr/bin:/bin",
        "HOME": str(root),
        "ROOT": str(root),
        "PIP_COMPILE": "0",  # emulated, compiling all modules would take most of the time
    }
    told = _run(folder / "install.sh", "127.0.0.1:9050", "--token", root / "token", environment=environment)
    assert "aarch64" in told
    assert (root / "opt/neurofed/a/extras.txt").read_text() == "video\n"
    yield root / "opt/neurofed/a/bin/python"
    shutil.rmtree(folder)


def _wait_until(holds: Callable[[], bool], worker: subprocess.Popen[bytes], log: Path) -> None:
    """Emulation is some ninety times slower, so patience is greater than elsewhere."""
    deadline_s = time.monotonic() + 900
    while not holds():
        assert worker.poll() is None, log.read_text()
        assert time.monotonic() < deadline_s, "waited in vain"
        time.sleep(1)


def test_an_installed_board_trains_on_images_and_videos_for_an_aggregator_of_another_kind(
    federation: Any, python: Path, tmp_path: Path
) -> None:
    """The images pass through the real ResNet-18, which the aggregator downloads. The videos have a tiny backbone."""
    write_folder(tmp_path / "images", write_image, 4, 2)
    write_folder(tmp_path / "videos", write_video, 4, 2)
    federation.start_server("--out", "runs", "--grace-s", "30")
    log, data = tmp_path / "arm.log", [f"--data={name}={tmp_path / name}" for name in ("images", "videos")]
    join = [python, "-m", "neurofed", "worker", "join", federation.address, "--name", "arm", *data]
    with log.open("w") as file:
        environment = {**ON_BOARD, "HOME": str(tmp_path)}
        worker = subprocess.Popen(join, env=environment, cwd=tmp_path, stdout=file, stderr=file, start_new_session=True)
    federation.processes.append(worker)
    _wait_until(lambda: "joined the aggregator" in log.read_text(), worker, log)

    def train(run_id: str, workload: str, preset: str, *options: str, **settings: object) -> None:
        chosen = ("--workload", workload, "--preset", preset, "--rounds", "1", "--workers", "1", "--run-id", run_id)
        changed = (f"--set=workload.{name}={value}" for name, value in settings.items())
        submitted = federation.command("submit", "--address", federation.address, *chosen, *options, *changed)
        assert submitted.returncode == 0, submitted.stderr
        _wait_until(lambda: bool(federation.events(run_id, "run_finished")), worker, log)
        end = federation.wait_for(run_id, "run_finished").run_finished
        assert (end.exit_code, end.reason) == (0, "")
        rounds = [event.round_aggregated for event in federation.events(run_id, "round_aggregated")]
        assert (rounds[-1].round, rounds[-1].updates) == (1, 1)

    backbone = write_tiny_resnet(tmp_path / "tiny.safetensors")
    train("videos", "tclsta", "pretrained", "--data=videos", backbone=backbone, size=48, frames=3, channels=8, hidden=8)
    train("images", "image-classification", "pretrained", "--data=images", size=64)
    train("all-layers", "image-classification", "tiny", "--data=images")


@pytest.mark.parametrize(("cpu", "instructions"), [("cortex-a72", "plain"), ("neoverse-n1", "dot")])
def test_kernels_compute_the_same_bits(python: Path, cpu: str, instructions: str, tmp_path: Path) -> None:
    """A Raspberry Pi 4 has the first processor. The second has NEON's dot product, as a Pi 5 has."""
    (backbone := tmp_path / "backbone.safetensors").write_bytes(tiny_backbone())
    program = (ROOT / "tests/support/kernel_bits.py", backbone)
    given = {"NEUROFED_CROSSOVER": "2", "OMP_NUM_THREADS": "1"}
    *here, _ = _run(sys.executable, *program, environment={**os.environ, **given}).splitlines()
    on_board = {**ON_BOARD, "HOME": str(tmp_path), "QEMU_CPU": cpu, **given}
    assert len(here) == 285
    assert here[-1] == here[-2] == here[-3]
    assert _run(python, *program, environment=on_board).splitlines() == [*here, instructions]
