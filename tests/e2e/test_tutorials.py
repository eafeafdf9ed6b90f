"""The tutorials, followed: their files written and their commands run, with small runs and addresses of this machine.

A block of a page in the language `sh` is run in the folder of the machine that its title names; any other block with a
title is a file.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import time
import urllib.request
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

import numpy as np
import pytest
from support import gestures
from support.backbones import write_tiny_resnet
from support.browser import Look, launch_browser
from support.common import need
from support.docker import copy_compose_files, need_engine
from support.gate_page import GatePage, is_night, look_at_gate
from support.manual import read_section
from support.testbed.link import Link
from support.testbed.processes import free_port

import neurofed
from neuro_engine.models.pretrained import DEFAULT_BACKBONE, find_source
from workloads.readers.images import read_image
from workloads.readers.squares import SquareReader

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(900)]

ROOT = Path(__file__).resolve().parents[2]
BLOCK = re.compile(r'^```(\w+)(?: title="([^"]+)")?\n(.*?)^```$', re.MULTILINE | re.DOTALL)
STAYING = {"neurofed server": "aggregator listening", "neurofed worker": "joined the aggregator"}
"""Commands that stay up, and what they say when they are there."""
PATIENCE_S = 300.0
"""Only a hang is ever as slow as this."""


class Reader:
    """Does what a page says."""

    def __init__(self, folder: Path, port: int) -> None:
        self.folder, self.staying = folder, list[subprocess.Popen[bytes]]()
        small = {"PRESET": "tiny", "WORKERS": "2", "ROUNDS": "1"}
        self.environment = {
            **os.environ,
            **{f"NEUROFED_{command}_{key}": value for command in ("RUN", "SUBMIT") for key, value in small.items()},
            **{
                f"NEUROFED_{command}_ADDRESS": f"localhost:{port}"
                for command in ("SUBMIT", "MONITOR", "RUNS", "WORKERS")
            },
            "NEUROFED_SERVER_LISTEN": f"localhost:{port}",
            "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
            "XDG_STATE_HOME": str(folder / "state"),
            "OMP_NUM_THREADS": "1",
            # `pip install` puts the project beside the tests' environment, not into it, and asks no index.
            **{
                "PIP_TARGET": str(folder / "site"),
                "PIP_NO_DEPS": "1",
                "PIP_NO_INDEX": "1",
                "PIP_NO_BUILD_ISOLATION": "0",
            },
            "PYTHONPATH": str(folder / "site"),
        }

    def follow(self, text: str) -> str:
        """Write the files and run the commands; returns what those said that came to an end."""
        said = ""
        for language, title, body in BLOCK.findall(text):
            if language == "sh":
                (self.folder / title).mkdir(exist_ok=True)
                said += self._run(body, self.folder / title)
            elif title:
                (self.folder / title).write_text(body)
        return said

    def _run(self, commands: str, folder: Path) -> str:
        log = self.folder / f"block-{len(list(self.folder.glob('block-*')))}.log"
        with log.open("wb") as file:
            process = subprocess.Popen(
                ["bash", "-euc", commands],
                cwd=folder,
                env=self.environment,
                stdout=file,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )
        self.staying.append(process)
        ready = next((word for start, word in STAYING.items() if commands.splitlines()[-1].startswith(start)), None)
        deadline_s = time.monotonic() + PATIENCE_S
        while process.poll() is None and (ready is None or ready not in log.read_text()):
            assert time.monotonic() < deadline_s, f"waited in vain: {log.read_text()}"
            time.sleep(0.1)
        assert process.returncode == (0 if ready is None else None), log.read_text()
        return log.read_text() if ready is None else ""

    def close(self) -> None:
        """End what stayed up, and all that it started."""
        for process in self.staying:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()


@pytest.fixture
def port() -> int:
    return free_port()


@pytest.fixture
def reader(tmp_path: Path, port: int) -> Iterator[Reader]:
    reader = Reader(tmp_path, port)
    try:
        yield reader
    finally:
        reader.close()


def page(name: str, heading: str, here: Mapping[str, str]) -> str:
    """A section's text, with what has another name here."""
    text = read_section(name, heading)
    for there, instead in here.items():
        assert there in text
        text = text.replace(there, instead)
    return text


def test_first_run(reader: Reader) -> None:
    make = f"make -C {ROOT} -o .venv/run BIN={Path(sys.executable).parent} ARGS='--out {reader.folder}/runs' run"
    here = {"\nmake run\n": f"\n{make}\n"}
    said = reader.follow(page("first-run", "Train and predict", here))
    assert said.count("report: ") == 2
    assert "using --workload image-classification" in said
    assert "first  completed" in said.rpartition("report: ")[2]


@pytest.mark.drill
def test_your_own_workload(reader: Reader) -> None:
    del reader.environment["NEUROFED_RUN_PRESET"]  # a new project has only its default preset
    said = reader.follow(page("python", "Your own workload", {"pip install -e .": "pip install ."}))
    assert "bird-songs: " in said
    assert "report: " in said


def test_your_own_chip(reader: Reader) -> None:
    said = reader.follow(page("chip", "Your own chip", {}))
    assert "my_chip is valid" in said
    assert "report: " in said


@pytest.mark.drill
def test_two_machines(reader: Reader, port: int) -> None:
    here = {
        "scp -pr": "cp -pr",
        " board-1:\n": f" {reader.folder}/board-1/\n",
        "agg.example": "localhost",
        "9050": str(port),
    }
    (reader.folder / "board-1").mkdir()
    said = reader.follow(page("boards", "Join a machine by hand", here))
    assert re.search(r"completed +round 3/3", said)


def test_from_snntorch(reader: Reader) -> None:
    need("snntorch", "interop")
    said = reader.follow(page("python", "From snnTorch", {"rounds=5": "rounds=2"}))
    assert re.search(r"the run: (\S+), snnTorch: \1\n", said)


@pytest.mark.drill
def test_three_cameras(reader: Reader, port: int) -> None:
    need("av", "video")
    try:
        find_source(DEFAULT_BACKBONE)
    except ValueError as error:
        pytest.skip(f"needs the Hugging Face hub: {error}")
    (examples := reader.folder / "examples").mkdir()
    shutil.copy(ROOT / "examples" / "gate_cameras.py", examples)
    with launch_browser() as browser, Link(f"localhost:{port}", keeps=True) as link:
        ten, look = find_free_ten(), Look(browser)
        here = {"127.0.0.1:9050": link.address, "8554": f"{ten}4", "8080": f"{ten}0", "808$n": f"{ten}$n"}
        here["' images'"] = "'16 images'"  # the test is quicker than a worker's next look at its folder
        cameras, start, train, night = (
            block[0] for block in BLOCK.finditer(page("cameras", "Try three cameras", here))
        )
        tokens = re.findall(r"operator (\S+)", reader.follow(f"{cameras}\n{start}"))
        assert len(tokens) == 3
        boards = [GatePage(look, f"{ten}{n}", token, reader.folder / f"gate-{n}") for n, token in enumerate(tokens, 1)]
        for board in boards:
            board.add_classes("closed", "open")
        boards[0].try_keys_and_markup()
        for board in boards:
            board.label(16)
        reader.follow(train)
        for board in boards:
            board.wait_for_answers("open", "closed")
            board.discard_all()
        day_model = boards[0].describe()["model"]

        reader.follow(night)
        for board in boards:
            board.wait_for_answers("Unknown")
        for board in boards:
            board.page.get_by_text("Label at least 10 more").wait_for()
            board.label(16, at_night=True)
            if board is boards[0]:  # after the last board, the burst may be faster
                board.page.get_by_text("The next training takes them").wait_for()
        for board in boards:
            board.page.get_by_text(f"Run gates, round {day_model['round'] + 1}").wait_for()
            board.wait_for_answers("open", "closed")
        guesses = [guess for board in boards for guess in board.check_guesses()]
        sent = link.sent_up
    assert sum(guesses) >= 0.8 * len(guesses) > 0, "night frames without a label are known, and get their class"
    assert [heard for heard in look.complaints if not re.search("status of 40[149]", heard)] == []

    frames = sorted(reader.folder.glob("gate-?/*/*.jpg"))
    assert sum(path.parent.name in ("open", "closed") for path in frames) == 96
    assert b"closed" in sent  # the names of the classes travel, and can be read here
    assert not find_frames(frames, sent)
    assert not any(token.encode() in sent for token in tokens)
    assert find_frames(frames[:1], sent + b"odd" + read_image(frames[0]).tobytes())  # the search finds a planted one


@pytest.mark.drill
@pytest.mark.timeout(1800)
def test_three_cameras_refuse_swapped_labels_until_they_are_corrected(
    reader: Reader, port: int, record_property
) -> None:
    """The labels go through the requests of the labelling pages, without a browser."""
    need("av", "video")
    try:
        find_source(DEFAULT_BACKBONE)
    except ValueError as error:
        pytest.skip(f"needs the Hugging Face hub: {error}")
    (reader.folder / "examples").mkdir()
    shutil.copy(ROOT / "examples" / "gate_cameras.py", reader.folder / "examples")
    ten = find_free_ten()
    here = {"127.0.0.1:9050": f"localhost:{port}", "8554": f"{ten}4", "8080": f"{ten}0", "808$n": f"{ten}$n"}
    here["' images'"] = "'16 images'"
    cameras, start, train, night = (block[0] for block in BLOCK.finditer(page("cameras", "Try three cameras", here)))
    tokens = re.findall(r"operator (\S+)", reader.follow(f"{cameras}\n{start}"))
    boards, other = (1, 2, 3), {"open": "closed", "closed": "open"}

    def ask(board: int, path: str, fields: object = None) -> dict:
        headers = {
            "Authorization": f"Bearer {tokens[board - 1]}",
            "X-NeuroFed": "1",
            "Content-Type": "application/json",
        }
        body = json.dumps(fields).encode() if fields else None
        with urllib.request.urlopen(
            urllib.request.Request(f"http://127.0.0.1:{ten}{board}/{path}", body, headers)
        ) as got:
            return json.loads(got.read() or "{}")

    def wait_until(holds) -> None:
        deadline_s = time.monotonic() + PATIENCE_S
        while not holds():
            assert time.monotonic() < deadline_s
            time.sleep(1)

    def label(*, at_night: bool, swaps: bool = False) -> None:
        """A model that knows the scene saves few frames, so this also presses "Keep this frame"."""
        left = dict.fromkeys(boards, 16)
        while any(left.values()):
            for board in filter(left.get, boards):
                if at_night and (live := ask(board, "api/board")["camera"]["live"]):
                    with contextlib.suppress(urllib.error.HTTPError):  # the frame is gone
                        ask(board, "api/keep", {"number": live["number"]})
                frames = {path.name: read_image(path) for path in reader.folder.glob(f"gate-{board}/unlabelled/*.jpg")}
                for name in [name for name, pixels in frames.items() if is_night(pixels) == at_night][: left[board]]:
                    seen = look_at_gate(frames[name])
                    ask(board, "api/label", {"frames": [name], "class": other[seen] if swaps else seen})
                    left[board] -= 1
            time.sleep(0.7)

    def await_cycle(number: int) -> dict:
        events = reader.folder / "runs/gates/events.jsonl"
        wait_until(lambda: f'"checkpoint_written": {{"round": {number},' in events.read_text())
        report = neurofed.open_run(events.parent).report
        record_property(f"cycle {number}", report["bursts"][-1]["text"])
        kept = report["standing"]["model_round"]
        wait_until(lambda: all((ask(board, "api/board")["model"] or {}).get("round") == kept for board in boards))
        return report

    def score_night() -> float:
        """On new frames, which no model has seen."""
        folder = reader.folder / "check"
        for board in () if folder.exists() else boards:
            with urllib.request.urlopen(f"http://127.0.0.1:{ten}4/{board}") as stream:
                for number in range(24):
                    content = b"".join(itertools.takewhile(lambda line: line != b"--frame\r\n", stream))
                    if jpeg := content.partition(b"\r\n\r\n")[2]:
                        (file := reader.folder / "frame.jpg").write_bytes(jpeg)
                        (target := folder / look_at_gate(read_image(file))).mkdir(parents=True, exist_ok=True)
                        file.rename(target / f"camera{board}frame{number}.jpg")
        accuracy = neurofed.evaluate(folder, run=neurofed.open_run(reader.folder / "runs/gates")).accuracy
        record_property("accuracy on new frames of the night", accuracy)
        return accuracy

    for board, name in itertools.product(boards, other):
        ask(board, "api/classes", {"class": name})
    label(at_night=False)
    reader.follow(train)
    await_cycle(1)
    reader.follow(night)
    label(at_night=True)
    assert await_cycle(2)["standing"]["model_round"] == 2
    assert score_night() >= 0.9

    for number in (3, 4):
        label(at_night=True, swaps=True)
        assert await_cycle(number)["standing"]["model_round"] == 2
        wait_until(
            lambda: all("The boards use gates@2." in str(ask(board, "api/board")["refusal"]) for board in boards)
        )

    for board, name in itertools.product(boards, other):
        files = (reader.folder / f"gate-{board}" / name).glob("*.jpg")
        if wrong := [f"{name}/{path.name}" for path in files if look_at_gate(read_image(path)) != name]:
            ask(board, "api/relabel", {"frames": wrong, "class": other[name]})
    wait_until(lambda: all(ask(board, "api/board")["model"]["round"] > 4 for board in boards))
    wait_until(lambda: not any(ask(board, "api/board")["refusal"] for board in boards))
    assert score_night() >= 0.9


def find_free_ten() -> int:
    """The first digits of five free ports that end in 0 to 4."""
    while True:
        with contextlib.suppress(OSError), contextlib.ExitStack() as probes:
            ten = free_port() // 10
            for ending in range(5):
                probes.enter_context(socket.socket()).bind(("127.0.0.1", 10 * ten + ending))
            return ten


def find_frames(frames: Sequence[Path], traffic: bytes) -> set[Path]:
    """The frames of which the traffic has the name, a piece of the file, or a row of pixels at either size."""
    pieces = {}
    for path in frames:
        content, images = path.read_bytes(), (read_image(path), SquareReader(128, "stretch")(path))
        rows = (image[len(image) // 2].tobytes() for image in images)  # it crosses the posts and the bars
        pieces[path] = (path.stem.encode(), content[len(content) // 2 :][:64], *rows)
    words = np.sort(np.frombuffer(traffic, np.uint64, len(traffic) // 8))

    def was_sent(piece: bytes) -> bool:  # a piece that was sent contains an aligned word, which is found much faster
        starts = np.frombuffer(b"".join(piece[offset : offset + 8] for offset in range(8)), np.uint64)
        return bool((words.take(words.searchsorted(starts), mode="clip") == starts).any()) and piece in traffic

    return {path for path in frames if any(map(was_sent, pieces[path]))}


@pytest.mark.drill
def test_gestures(reader: Reader, port: int) -> None:
    """deploy/ci/image.sh has built the images. Their engine reaches no hub, so the backbone is a tiny file."""
    need_engine().close()
    write_gestures(reader.folder / "neurofed/gestures")
    copy_compose_files(reader.folder)
    write_tiny_resnet(reader.folder / "tiny.safetensors").chmod(0o644)
    reader.environment |= {"COMPOSE_PROJECT_NAME": "neurofed-gestures", "NEUROFED_PAGE": f"127.0.0.1:{free_port()}"}
    here = {
        "$HOME": str(reader.folder),
        "docker compose build\n": "",
        "--wait\n": "--wait\ndocker compose cp tiny.safetensors aggregator:/cache/\n",
        "cli submit": "cli submit --rounds 1 --set workload.backbone=/cache/tiny.safetensors --set workload.size=32",
        "python examples/": f"python {ROOT}/examples/",
        "8554": str(port),
        "--top 1\n": "--top 1 | head -n 3\n",
    }
    try:
        said = reader.follow(page("compose", "Recognise gestures", here))
    finally:
        reader.follow("```sh\ndocker compose --profile '*' down --volumes\n```")
    answers = re.findall(r"(up|down) [\d.]+ %", said.partition(" showing ")[2])
    shown = re.findall(r"showing \S+/test/(\w+)/", said)
    assert len(answers) == 3, said
    assert re.search(".*".join(answers), " ".join(shown)), said  # in order; a busy machine may miss a gesture


def write_gestures(folder: Path) -> None:
    """Six people train, and one tests."""
    need("av", "video")
    from support.grey_videos import write_grey

    rng = np.random.default_rng(0)
    for person, label, take in itertools.product(range(7), gestures.CLASSES, range(3)):
        frames = gestures.draw_gesture(label, *rng.integers((60, 10), (100, 16)))
        frames = np.concatenate([[frames[0]] * gestures.RATE, frames])
        write_grey(folder / ("train" if person else "test") / label / f"person{person}/{take}.mp4", frames)
