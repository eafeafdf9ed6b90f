"""Serves the aggregator's page, and opens Chromium to watch a run."""

from __future__ import annotations

import contextlib
import os
import shutil
from collections.abc import Iterator
from typing import Any

from support.testbed.processes import free_port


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
