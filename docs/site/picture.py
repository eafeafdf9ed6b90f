"""Takes the screenshots of the README, monitor.md and cameras.md, and draws the clips of first-run.md.

    python docs/site/picture.py FOLDER [gestures] [gates] [demo]

FOLDER keeps two runs and their workers' state. A run that is missing trains first, which takes minutes. With both
runs there, the script only starts the processes again. It needs Chromium, and the extras `browser` and `video`.

`gestures` is seed 0 of the README's first result. It needs MSR Action3D with one person on each worker, in
FOLDER/gestures/parts: see `give_each_person_a_worker` in benchmarks/real_video/clip_sets.py. `gates` is the tutorial
of cameras.md, and needs no data. `demo` trains nothing. All images go to docs/pictures.
"""

from __future__ import annotations

import contextlib
import io
import os
import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import numpy as np
from PIL import Image, ImageDraw, ImageFont
from playwright.sync_api import Page, sync_playwright

import neurofed
from neurofed.v1.control_pb2 import RunState
from workloads.data.synthetic.moving_actions import CLASSES, MovingActions, labels

ROOT = Path(__file__).resolve().parents[2]
WIDTH_PIXELS = 1280
MARGIN_PIXELS = 8
SCALE = 1.25
PATIENCE_S = 3600.0
DRAWING_MS = 2000
"""Charts and frames are drawn after their cards appear."""
FRAMES_TO_LABEL = 16


class Federation:
    """An aggregator and its workers, as processes that work in one folder."""

    def __init__(self, folder: Path, stack: contextlib.ExitStack, *server_options: str) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        self._folder, self._stack, self._processes = folder, stack, list[subprocess.Popen[bytes]]()
        self._address, http = (f"127.0.0.1:{find_free_port()}" for _ in range(2))
        self.url = f"http://{http}/"
        self.start("server", "-m", "neurofed", "server", "--listen", self._address, "--http", http, *server_options)
        self._wait_for_log("server", "aggregator listening")
        self._client = stack.enter_context(neurofed.connect(self._address))

    def start(self, name: str, *arguments: str) -> None:
        """Start Python with these arguments. The process ends with the stack."""
        with (self._folder / f"{name}.log").open("wb") as log:
            process = subprocess.Popen([sys.executable, *arguments], cwd=self._folder, stdout=log, stderr=log)
        self._processes.append(self._stack.enter_context(process))
        self._stack.callback(process.terminate)

    def add_worker(self, name: str, *options: str) -> None:
        """Start a worker, and wait until it has joined."""
        identity = ("--name", name, "--state-dir", f"state/{name}", "--threads", "1")
        self.start(name, "-m", "neurofed", "worker", "join", self._address, *identity, *options)
        self._wait_for_log(name, "joined the aggregator")

    def submit_once(self, run_id: str, options: str) -> None:
        """Submit a run, unless the folder has it."""
        if not (self._folder / "runs" / run_id).exists():
            command = ["neurofed", "submit", "--address", self._address, "--run-id", run_id, *options.split()]
            subprocess.run([sys.executable, "-m", *command], check=True)

    def has_reached(self, round_number: int) -> bool:
        """Whether the run has trained this round, and has completed or waits for new examples."""
        resting = (RunState.RUN_STATE_COMPLETED, RunState.RUN_STATE_PAUSED)
        return any(run.round >= round_number and run.state in resting for run in self._client.runs())

    def count_examples(self) -> int:
        """The number of labelled examples that the workers have reported."""
        return sum(data.examples for worker in self._client.workers() for data in worker.data)

    def wait_until(self, holds: Callable[[], bool]) -> None:
        """Wait for a condition, as long as all processes live."""
        deadline_s = time.monotonic() + PATIENCE_S
        while not holds():
            if time.monotonic() > deadline_s or any(process.poll() is not None for process in self._processes):
                sys.exit(f"a process has ended or hangs: see the logs in {self._folder}")
            time.sleep(1.0)

    def _wait_for_log(self, name: str, text: str) -> None:
        self.wait_until(lambda: text in (self._folder / f"{name}.log").read_text())


def find_free_port() -> int:
    """A port of the loopback interface that nothing listens at."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return int(probe.getsockname()[1])


@contextlib.contextmanager
def open_browser() -> Iterator[Page]:
    """Context manager: an empty tab of Chromium."""
    with sync_playwright() as playwright:
        arguments = ["--no-sandbox"] if os.geteuid() == 0 else []
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=arguments)
        page = browser.new_page(
            viewport={"width": WIDTH_PIXELS, "height": 800}, reduced_motion="reduce", device_scale_factor=SCALE
        )
        page.set_default_timeout(300_000)
        yield page
        browser.close()


def save_screenshot(page: Page, name: str, first: str, last: str) -> None:
    """Save the page from the top of one element to the bottom of another."""
    page.locator(last).wait_for()
    page.wait_for_timeout(DRAWING_MS)
    top = max(0, page.locator(first).evaluate("one => one.getBoundingClientRect().top + scrollY") - MARGIN_PIXELS)
    bottom = page.locator(last).evaluate("one => one.getBoundingClientRect().bottom + scrollY") + MARGIN_PIXELS
    content = page.screenshot(full_page=True, clip={"x": 0, "y": top, "width": WIDTH_PIXELS, "height": bottom - top})
    save_image(Image.open(io.BytesIO(content)), name)


def save_image(image: Image.Image, name: str) -> None:
    """Write docs/pictures/NAME.webp."""
    path = ROOT / "docs" / "pictures" / f"{name}.webp"
    image.convert("RGB").save(path, quality=75, method=6)


def show_gestures(folder: Path, stack: contextlib.ExitStack) -> None:
    """The dashboard of a completed run: its overview, its workers and its chip."""
    federation = Federation(folder, stack, "--data", "gestures=parts/test")
    for number in range(5):
        federation.add_worker(f"worker-{number}", "--data", f"gestures=parts/worker-{number}")
    federation.submit_once("gestures", "--workload videos --preset fine-tuned --data gestures --workers 5")
    federation.wait_until(lambda: federation.has_reached(1))
    page = stack.enter_context(open_browser())
    page.goto(federation.url)
    page.locator("#step-pictures figure").first.wait_for()
    page.locator("#next-step code").evaluate(  # the path of FOLDER means nothing to a reader
        "command => command.textContent = command.textContent.replace(/\\s+--out.*/s, '')"
    )
    save_screenshot(page, "run", "body", ".overview")
    save_screenshot(page, "dashboard-workers", "#boards", "#step")


def show_gates(folder: Path, stack: contextlib.ExitStack) -> None:
    """A board's labelling page by day, and the dashboard of a continual run that has also learned the night."""
    federation, camera_port = Federation(folder, stack), find_free_port()
    scene, ports = folder / "scene.txt", {f"gate-{number}": find_free_port() for number in (1, 2, 3)}
    scene.write_text("day")
    federation.start("cameras", str(ROOT / "examples/gate_cameras.py"), scene.name, str(camera_port))
    for name, port in ports.items():
        (folder / name).mkdir(exist_ok=True)
        camera = f"http://127.0.0.1:{camera_port}/{name[-1]}"
        federation.add_worker(name, "--data", f"gate={name}", "--camera", camera, "--page", str(port))

    def label_all(*, at_night: bool) -> None:
        scene.write_text("night" if at_night else "day")
        federation.wait_until(
            lambda: all(len(list_waiting(folder / one, at_night)) >= FRAMES_TO_LABEL for one in ports)
        )
        for name in ports:
            for frame in list_waiting(folder / name, at_night)[:FRAMES_TO_LABEL]:
                label_frame(frame)

    if not (folder / "runs" / "gates").exists():
        label_all(at_night=False)
        federation.wait_until(lambda: federation.count_examples() == len(ports) * FRAMES_TO_LABEL)
        options = "--workload image-classification --preset pretrained --data gate --workers 3"
        federation.submit_once("gates", f"{options} --rounds 100000 --new-examples 48")
        federation.wait_until(lambda: federation.has_reached(1))
        label_all(at_night=True)
        federation.wait_until(lambda: federation.has_reached(2))
        scene.write_text("day")

    page = stack.enter_context(open_browser())
    page.goto(f"http://127.0.0.1:{ports['gate-1']}/")
    tokens = dict(line.split() for line in (folder / "state/gate-1/page.token").read_text().splitlines())
    page.locator("#token").fill(tokens["operator"])
    page.keyboard.press("Enter")
    page.wait_for_timeout(DRAWING_MS)
    page.locator(".verdict", has_text="closed").wait_for()
    save_image(Image.open(io.BytesIO(page.screenshot())), "labelling")
    page.goto(federation.url)
    save_screenshot(page, "continual-run", "body", ".overview")


def list_waiting(data: Path, at_night: bool) -> list[Path]:
    """The unlabelled frames of the night, which are grey, or those of the day."""

    def is_wanted(frame: Path) -> bool:
        try:
            return bool(np.ptp(np.asarray(Image.open(frame)), axis=2).mean() < 5) == at_night
        except FileNotFoundError:  # it has made room for a new scene
            return False

    return list(filter(is_wanted, sorted(data.glob("unlabelled/*.jpg"))))


def label_frame(frame: Path) -> None:
    """Move a frame into its class's folder. A closed gate has dark bars in the middle of the frame."""
    columns = np.asarray(Image.open(frame))[105:125, 120:200].mean(axis=(0, 2))
    target = frame.parents[1] / ("closed" if columns.min() < 0.6 * columns.max() else "open")
    target.mkdir(exist_ok=True)
    frame.rename(target / frame.name)


def draw_demo_clips(_folder: Path, _stack: contextlib.ExitStack) -> None:
    """Three test clips of the demo, each as a row of frames after its class."""
    indices, side, left = (0, 5, 10), 72, 130
    clips = MovingActions(0, 8, 24).clips("test", indices)
    sheet = Image.new("L", (left + 8 * (side + 4), len(indices) * (side + 4) + 4), 255)
    for row, (clip, label) in enumerate(zip(clips, labels(indices), strict=True)):
        top = 4 + row * (side + 4)
        ImageDraw.Draw(sheet).text((10, top + side / 2), CLASSES[label], 0, ImageFont.load_default(20), "lm")
        for column, frame in enumerate(clip):
            tile = Image.fromarray((255 * frame).astype(np.uint8)).resize((side, side), Image.Resampling.NEAREST)
            sheet.paste(tile, (left + column * (side + 4), top))
    save_image(sheet, "demo-clips")


SCENES = {"gestures": show_gestures, "gates": show_gates, "demo": draw_demo_clips}

if __name__ == "__main__":
    if len(sys.argv) < 2 or not set(sys.argv[2:]) <= set(SCENES):
        sys.exit(__doc__)
    for scene_name in sys.argv[2:] or SCENES:
        with contextlib.ExitStack() as processes:
            SCENES[scene_name](Path(sys.argv[1], scene_name).resolve(), processes)
