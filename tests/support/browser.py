"""What tests of the page in a browser share."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any

import numpy as np
from google.protobuf.message import Message

import support.processes
from neurofed.client import AggregatorClient
from neurofed.options import spec
from neurofed.v1 import monitor_pb2 as m
from neurofed.version import __version__
from support.common import need, need_program
from support.web import COMPLETED, Run, new_run
from workloads.samples import png

WORKERS = 3
PATIENCE_S = 240
"""Only a hang is as slow. The processes for estimates and uploads give way to all other tests."""
OPERATOR, VIEWER = "operator-token-123", "viewer-token-12345"
NASTY = "<img src=x onerror='window.hacked=1'><script>window.hacked=1"


@contextlib.contextmanager
def launch_browser() -> Iterator[Any]:
    """The browser that CHROMIUM names, or Debian's Chromium. Its headless shell needs less CPU time."""
    playwright = need("playwright.sync_api", "browser")
    program = os.environ.get("CHROMIUM") or shutil.which("chromium-headless-shell")
    if program is None:
        need_program(program := "chromium")
    with playwright.sync_playwright() as running:
        # Root has no sandbox to start, and containers have a small /dev/shm.
        arguments = ["--no-sandbox", "--disable-dev-shm-usage"]
        arguments += ["--no-proxy-server", "--host-resolver-rules=MAP fed.test 127.0.0.1"]  # for test_proxy.py
        browser = running.chromium.launch(executable_path=shutil.which(program) or program, args=arguments)
        yield browser
        browser.close()


class Look:
    """Pages of the browser, and what they complained of."""

    def __init__(self, browser: Any) -> None:
        self._browser = browser
        self.complaints: list[str] = []

    def at(self, url: str, width: int = 1280, scheme: str = "light") -> Any:
        """A page, opened."""
        context = self._browser.new_context(
            viewport={"width": width, "height": 900},
            color_scheme=scheme,
            reduced_motion="reduce",
            ignore_https_errors=True,
        )
        page = context.new_page()
        page.set_default_timeout(1000 * PATIENCE_S)
        page.on("console", lambda message: self._hear(message.type, f"{message.text} {message.location}"))
        page.on("pageerror", lambda error: self.complaints.append(str(error)))
        page.on("request", lambda request: self._watch(url, request.url))
        page.goto(url)
        return page

    def _hear(self, kind: str, text: str) -> None:
        if kind in ("error", "warning"):
            self.complaints.append(text)

    def _watch(self, url: str, asked: str) -> None:
        if not asked.startswith((url.partition("#")[0], "data:")):
            self.complaints.append(f"asks {asked}")


def wait_until(page: Any, holds: Callable[[], bool], what: str) -> None:
    """Poll until something holds, while the page's events are handled."""
    deadline_s = time.monotonic() + PATIENCE_S
    while not holds():
        assert time.monotonic() < deadline_s, f"waited in vain for {what}"
        page.wait_for_timeout(50)


def button(within: Any, name: str) -> Any:
    """The button with exactly this name."""
    return within.get_by_role("button", name=name, exact=True)


def await_heading(page: Any, words: str) -> None:
    """Wait until the dashboard shows a run in a state, such as `first running`."""
    page.locator(".heading h1", has_text=words).wait_for()


def board_row(page: Any, name: str) -> Any:
    """The row of a board, with its details."""
    return page.locator(".worker", has=page.get_by_role("button", name=name, exact=True))


def open_board(page: Any, name: str) -> Any:
    """Show the details of a board. Returns its row."""
    page.get_by_role("button", name=name, exact=True, expanded=False).click()
    return board_row(page, name)


def write_roster(runs: Path, count: int) -> None:
    """Boards that the next aggregator knows, and finds lost."""
    row = {"chip": "vcu128", "cores": 4, "version": __version__, "left": False, "seen_unix_s": time.time()}
    rows = {f"pi-{number}": row | {"address": f"10.0.0.{number}"} for number in range(1, count + 1)}
    rows["pi-2"] |= {"last_error": NASTY, "last_error_unix_s": time.time() + 1}
    runs.mkdir()
    (runs / "fleet.json").write_text(json.dumps(rows))


def log_in(page: Any, token: str) -> Any:
    """Enter a token. Returns the page."""
    page.get_by_label("Token").fill(token)
    page.keyboard.press("Enter")
    return page


def upload(page: Any, file: Path) -> str:
    """Give a file to "Try the model" of an operator's page. Returns the class, the caption, or "Before After"."""
    with page.expect_file_chooser() as chooser:
        page.get_by_role("button", name="Choose a file").click()
    with page.expect_response(lambda response: "/predict?" in response.url, timeout=200_000):
        chooser.value.set_files(file)
    page.locator("#try-answer:not(:empty), #try-error:not(:empty)").wait_for()
    error = page.locator("#try-error").text_content()
    assert not error, error
    return " ".join(page.locator("#try-answer strong").all_inner_texts())


def submit(client: AggregatorClient, run_id: str, rounds: int = 5000) -> None:
    """Queue a run that goes on until it is stopped."""
    run = spec.default_spec()
    run.workload, run.local_steps = "paced", 5  # the page is looked at, not what is learnt
    run.workers, run.min_workers, run.rounds = WORKERS, 1, rounds
    client.submit(run, run_id)


@contextlib.contextmanager
def guarded(folder: Path, *more: str, listen: str = "127.0.0.1:0") -> Iterator[str]:
    """An aggregator whose page asks for a token; yields where."""
    with start_guarded(folder, *more, listen=listen) as (_, url):
        yield url


@contextlib.contextmanager
def start_guarded(folder: Path, *more: str, listen: str) -> Iterator[tuple[support.processes.Fork, str]]:
    """As `guarded`, and also yields the process."""
    folder.mkdir(exist_ok=True)
    tokens, address = folder / "tokens", folder / "address"
    tokens.write_text(f"operator {OPERATOR}\nviewer {VIEWER}\n")
    tokens.chmod(0o600)
    options = ("--out", folder / "runs", "--address-file", address, "--http", "0", "--http-token-file", tokens)
    command = ("server", "--listen", listen, *map(str, options), *more)
    server = support.processes.fork(*command, folder=folder, output=folder / "log")
    try:
        deadline_s = time.monotonic() + 100  # only a hang is as slow
        while not address.exists():
            assert server.poll() is None, (folder / "log").read_text()
            assert time.monotonic() < deadline_s, "waited in vain for an aggregator"
            time.sleep(0.05)
        yield server, address.read_text().splitlines()[1]
    finally:
        server.kill()
        server.wait()


def written_run(runs: Path, name: str, payloads: Iterable[Message]) -> None:
    """A run of the past, from its events."""
    run = Run(runs / name)
    for payload in payloads:
        run.log.emit(payload)
    run.log.close()


def finished_run(runs: Path, name: str, accuracies: tuple[float, ...], *, hostile: bool = False) -> None:
    """A run of the past."""
    runs.mkdir(exist_ok=True)
    worker = NASTY if hostile else "a"
    run = new_run(runs, name, (worker,))
    run.log.emit(m.WorkerJoined(name=worker, chip=NASTY if hostile else "chip", cores=20, version="1"))
    for number, accuracy in enumerate(accuracies, start=1):
        run.log.emit(m.RoundStarted(round=number, workers=[worker]))
        numbers = {"loss": 1.0, "energy-j": 2.0, "energy-j/fp/mac": 2.0, "train-s": 1.0, "core-busy/00": 0.5}
        numbers |= {f"energy-j/fp/{NASTY}": 1.0, f"dram-bytes/{NASTY}": 9.0} if hostile else {}
        run.log.emit(m.ResultReceived(worker=worker, round=number, bytes_up=9, examples=1, metrics=numbers))
        rates = {"spike-rate": 0.1, f"spike-rate/{NASTY if hostile else 'conv1'}": 0.1}
        run.log.emit(m.RoundAggregated(round=number, updates=1, train_metrics=rates))
        run.log.emit(m.ModelEvaluated(round=number, metrics={"accuracy": accuracy, "loss": 1.0}, wall_s=1.0))
        run.log.emit(m.CheckpointWritten(round=number))
    if hostile:
        picture = run.folder / "samples" / "000002-0.png"
        picture.parent.mkdir()
        picture.write_bytes(png(np.zeros((2, 2), np.uint8)))
        run.log.emit(m.SamplesPublished(round=2, samples=[m.Sample(file="samples/000002-0.png", caption=NASTY)]))
        run.log.emit(m.WorkerLost(name=worker, reason=NASTY))
    run.log.emit(COMPLETED)
    run.log.close()
