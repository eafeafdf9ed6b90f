"""The ways to watch a run: the page in Chromium, and the monitor in a terminal."""

from __future__ import annotations

import contextlib
import fcntl
import os
import pty
import shutil
import struct
import subprocess
import sys
import termios
import threading
from collections.abc import Iterator
from typing import Any

from benchmarks.support.fleet.processes import free_port

_LINES_COLUMNS = (30, 100)


def serve_page() -> str:
    """Make the next aggregator serve the page. Returns its address."""
    address = f"127.0.0.1:{free_port()}"
    os.environ["NEUROFED_HTTP"] = address
    return address


@contextlib.contextmanager
def browser_page() -> Iterator[Any]:
    """An empty page in Chromium; None if there is no Chromium or no Playwright."""
    program = shutil.which("chromium")
    try:
        from playwright.sync_api import sync_playwright
    except ImportError:
        program = None
    if program is None:
        yield None
        return
    with sync_playwright() as running:
        browser = running.chromium.launch(executable_path=program, args=["--no-sandbox"])
        yield browser.new_page()
        browser.close()


@contextlib.contextmanager
def terminal_monitor(address: str) -> Iterator[int]:
    """`neurofed monitor` in a terminal that reads all it prints. Yields its process id."""
    ours, its = pty.openpty()
    fcntl.ioctl(its, termios.TIOCSWINSZ, struct.pack("HHHH", *_LINES_COLUMNS, 0, 0))
    command = [sys.executable, "-m", "neurofed", "monitor", address]
    environment = os.environ | {"TERM": "xterm-256color"}
    process = subprocess.Popen(command, stdin=its, stdout=its, stderr=its, env=environment, start_new_session=True)
    os.close(its)
    threading.Thread(target=_read_all, args=(ours,), daemon=True).start()
    try:
        yield process.pid
    finally:
        process.kill()
        process.wait()


def _read_all(terminal: int) -> None:
    with contextlib.suppress(OSError):  # the other side is closed
        while os.read(terminal, 1 << 16):
            pass
    os.close(terminal)
