"""A board watches an RTSP stream while it trains: growth of delay and memory, and recovery from restarts.

One worker has a standing run. Three `neurofed predict` read the same stream from mediamtx: one asks the worker, one
follows the run's folder, and one collects clips. The time is drawn into each frame, and each command keeps its frames.
So the delay runs from the drawing of a frame to the arrival of its JSON line. Some kept frames are moved into the
worker's classes, so its data change all the time.
"""

from __future__ import annotations

import contextlib
import json
import math
import os
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
from support.cameras import Frame, RtspServer, SimulatedCamera, draw_time, read_age_s
from support.results import finish, must, parse_arguments
from support.testbed.probe import anonymous_bytes
from support.testbed.processes import LEASH, Fleet, free_port

import neurofed
from neurofed.errors import LinkError
from workloads.data.private import disk_cache
from workloads.readers.images import read_image
from workloads.readers.video_stream import import_av

Row = dict[str, Any]
_RUN = "yard"
_CLASSES = ("red", "blue")
_FILES_PER_CLASS = 40
_FRAMES_PER_S = 10
_ROUND_EVERY_S = 3
_LABEL_EVERY = 4
"""Of the frames that are kept after the first model, every n-th is labelled."""


class TimedAnswer(NamedTuple):
    """The `time.monotonic` of a line, the age of its frame, and the round of its model."""

    time_s: float
    delay_s: float
    round_number: int


class CameraCommand:
    """`neurofed predict CAMERA --json`, whose kept files are measured and then labelled or deleted.

    Attributes:
        answers: those with a kept file.
        errors: the lines that say why there is no answer.
    """

    def __init__(self, address: str, keep: Path, options: Sequence[str], classes: Path | None = None) -> None:
        self.answers: list[TimedAnswer] = []
        self.errors: list[str] = []
        self._classes = classes
        command = ["predict", address, "--json", "--keep", str(keep), "--keep-below", "1", *options]
        self.process = subprocess.Popen([*LEASH, sys.executable, "-m", "neurofed", *command], stdout=subprocess.PIPE)
        self._reader = threading.Thread(target=self._read_lines, daemon=True)
        self._reader.start()

    def close(self) -> None:
        """End the command."""
        self.process.kill()
        self.process.wait()
        self._reader.join()

    def has_answered(self, drawn_after_s: float = 0.0, least_round: int = 0) -> bool:
        """Whether the last answer is for a frame drawn after this time, with a model of this round or a later one."""
        return any(a.time_s - a.delay_s > drawn_after_s and a.round_number >= least_round for a in self.answers[-1:])

    def _read_lines(self) -> None:
        for text in self.process.stdout or ():
            now_s, line = time.monotonic(), json.loads(text)
            if "error" in line:
                self.errors.append(line["error"])
            elif "kept" in line:
                frame, round_number = (
                    _read_last_frame(kept := Path(line["kept"])),
                    line.get("model", {}).get("round", 0),
                )
                self.answers.append(TimedAnswer(now_s, read_age_s(frame, now_s), round_number))
                if self._classes and not (round_number and len(self.answers) % _LABEL_EVERY):
                    _label(kept, self._classes / _CLASSES[int(frame[..., 2].mean() > frame[..., 0].mean())])
                else:
                    kept.unlink()


def _read_last_frame(path: Path) -> Frame:
    if path.suffix == ".jpg":
        return read_image(path)
    with import_av().open(str(path)) as clip:
        frame: Frame = list(clip.decode(video=0))[-1].to_ndarray(format="rgb24")
        return frame


def _label(file: Path, folder: Path) -> None:
    folder.mkdir(exist_ok=True)
    file.rename(folder / file.name)
    for old in sorted(folder.iterdir())[:-_FILES_PER_CLASS]:
        old.unlink()


def _draw_blocks(rng: np.random.Generator) -> Frame:
    """128x96 pixels of random blocks, reddish or bluish, so that no frame is a near duplicate."""
    blocks = rng.integers(156, size=(3, 4, 3), dtype=np.uint8)
    blocks[..., 2 * rng.integers(2)] += 100
    return draw_time(blocks.repeat(32, 0).repeat(32, 1))


class BoardProcesses(NamedTuple):
    """All processes of the benchmark."""

    server: RtspServer
    fleet: Fleet
    commands: Mapping[str, CameraCommand]
    worker_pid: int


@contextlib.contextmanager
def _start_board(folder: Path) -> Iterator[BoardProcesses]:
    """Begin without data and model, collect and label frames, and start to train."""
    data, port, rng = folder / "data", free_port(), np.random.default_rng(0)
    data.mkdir()
    with contextlib.ExitStack() as stack:
        server = stack.enter_context(RtspServer(folder))
        address = server.format_address("yard")
        stack.enter_context(SimulatedCamera(address, lambda: _draw_blocks(rng), _FRAMES_PER_S))
        fleet = stack.enter_context(Fleet(folder, 0, linked=False))
        join = [
            "--name",
            "board",
            "--state-dir",
            str(folder / "state"),
            "--data",
            f"camera={data}",
            "--serve",
            str(port),
        ]
        worker = stack.enter_context(fleet.guest("neurofed", "worker", "join", fleet.address, *join))

        def start(keep: Path, *options: str, classes: Path | None = None) -> CameraCommand:
            return stack.enter_context(contextlib.closing(CameraCommand(address, keep, options, classes)))

        with contextlib.closing(CameraCommand(address, data / "unlabelled", ["--every-s", "0.1"], data)) as first:
            fleet.wait_until(lambda: len(first.answers) >= 2 * _FILES_PER_CLASS, "the first frames")
        fleet.wait_until(lambda: worker.has_said("joined the aggregator"), "the worker")
        run = neurofed.run_spec("image-classification", preset="tiny", workers=1, rounds=100_000, data="camera")
        run.every_s = _ROUND_EVERY_S
        fleet.submit(_RUN, run)
        asking = start(data / "unlabelled", "--worker", f"127.0.0.1:{port + 1}", classes=data)
        fleet.wait_until(lambda: asking.has_answered(least_round=1), "the first model")
        commands = {
            "images, --worker": asking,
            "images, --run": start(folder / "images", "--run", str(fleet.runs / _RUN)),
            "clips of 2 s, no model": start(folder / "clips", "--window", "2"),
        }
        fleet.wait_until(lambda: all(command.has_answered() for command in commands.values()), "all commands")
        yield BoardProcesses(server, fleet, commands, worker.pid)


def _read_usage(pid: int) -> tuple[float, float]:
    """Anonymous memory in MiB, and CPU time in seconds."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    cpu_s = (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")
    return anonymous_bytes(pid) / 2**20, cpu_s


def _compare_ends(values: Sequence[float]) -> tuple[float, float]:
    """The medians of the first and of the last twentieth."""
    count = math.ceil(len(values) / 20)
    return statistics.median(values[:count]), statistics.median(values[-count:])


def measure_stream(board: BoardProcesses, duration_s: int) -> list[Row]:
    """A row for each command and for the worker."""
    pids = {name: command.process.pid for name, command in board.commands.items()} | {"worker": board.worker_pid}
    usages: dict[str, list[tuple[float, float]]] = {name: [] for name in pids}
    began_s = time.monotonic()
    for second in range(duration_s + 1):
        time.sleep(max(0.0, began_s + second - time.monotonic()))
        for name, pid in pids.items():
            usages[name].append(_read_usage(pid))
        if second % 60 == 0:
            memory = ", ".join(f"{usage[-1][0]:.1f}" for usage in usages.values())
            print(f"{second} of {duration_s} s; MiB: {memory}", file=sys.stderr)
    rows = []
    for name, usage in usages.items():
        first_mib, last_mib = _compare_ends([memory_mib for memory_mib, _ in usage])
        row: Row = {"process": name, "memory_mib": first_mib, "memory_growth_mib": last_mib - first_mib}
        row["cpu_share"] = (usage[-1][1] - usage[0][1]) / duration_s
        if name in board.commands:
            answers = [answer for answer in board.commands[name].answers if answer.time_s >= began_s]
            first_s, last_s = _compare_ends(delays_s := [answer.delay_s for answer in answers])
            row |= {"answers": len(answers), "models": len({answer.round_number for answer in answers} - {0})}
            row |= {"delay_s": statistics.median(delays_s), "max_delay_s": max(delays_s)}
            row |= {"delay_growth_s": last_s - first_s, "silent_at_end_s": time.monotonic() - answers[-1].time_s}
        rows.append(row)
    return rows


def measure_restarts(board: BoardProcesses, count: int) -> list[Row]:
    """Kill the RTSP server and the aggregator in turns, and start them again.

    The camera has recovered when all commands answer for a frame that was drawn after its start. The aggregator has
    when the worker answers with a model that was trained after its start.
    """
    fleet, asking = board.fleet, board.commands["images, --worker"]
    times_s: dict[str, list[float]] = {"camera": [], "aggregator": []}
    errors = dict.fromkeys(times_s, 0)

    def restart_camera() -> Callable[[], bool]:
        board.server.kill()
        time.sleep(1)
        board.server.start()
        started_s = time.monotonic()
        return lambda: all(command.has_answered(started_s) for command in board.commands.values())

    def restart_aggregator() -> Callable[[], bool]:
        fleet.aggregator.kill()
        trained = len(fleet.digests(_RUN))
        fleet.start_aggregator()
        return lambda: asking.has_answered(least_round=trained + 1)

    for _ in range(count):
        for name, restart in {"camera": restart_camera, "aggregator": restart_aggregator}.items():
            errors_before = len(asking.errors)
            has_recovered, began_s = restart(), time.monotonic()
            with contextlib.suppress(LinkError):
                fleet.wait_until(has_recovered, f"the recovery of the {name}")
                times_s[name].append(time.monotonic() - began_s)
            errors[name] += len(asking.errors) - errors_before
            print(f"{name}: {len(times_s[name])} recoveries", file=sys.stderr)
    return [
        {"restarted": name, "restarts": count, "recoveries": len(took_s), "error_lines": errors[name]}
        | {"slowest_recovery_s": max(took_s, default=None)}
        for name, took_s in times_s.items()
    ]


def main() -> None:
    """Run the drill."""
    options = parse_arguments(__doc__)
    warm_up_s, duration_s, count = (0, 10, 1) if options.quick else (90, 1200, 10)
    with tempfile.TemporaryDirectory() as folder:
        os.environ[disk_cache.FOLDER_VARIABLE] = str(Path(folder, "cache"))  # a board has no cache of other data
        with _start_board(Path(folder)) as board:
            time.sleep(warm_up_s)
            stream, restarts = measure_stream(board, duration_s), measure_restarts(board, count)
    during = f"{duration_s / 60:.2g} minutes of stream while training"
    delay_growth_s = max(row["delay_growth_s"] for row in stream if "delay_s" in row)
    musts = [
        must("camera and aggregator restarted: recoveries", sum(r["recoveries"] for r in restarts), "==", 2 * count),
        must(f"{during}: growth of delay, s (a frame lasts 0.1)", delay_growth_s, "<=", 1 / _FRAMES_PER_S),
        must(f"{during}: growth of memory, MiB", max(row["memory_growth_mib"] for row in stream), "<=", 10),
    ]
    finish("board.camera", options, [0], [*stream, *restarts], musts, ["av"])


if __name__ == "__main__":
    main()
