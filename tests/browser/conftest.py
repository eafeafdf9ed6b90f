"""A headless browser, and a federation of this machine for it to look at."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import support.paced
from support.browser import WORKERS, Look, finished_run, launch_browser, written_run
from support.monitor import a_spec
from support.own_data import standing_run
from support.web import COMPLETED

from neurofed.client import AggregatorClient
from neurofed.local_fleet import LocalFleet
from neurofed.v1 import monitor_pb2 as m


@pytest.fixture(scope="module")
def browser() -> Iterator[Any]:
    """One browser for the tests of a file."""
    with launch_browser() as browser:
        yield browser


@pytest.fixture(scope="module")
def pictures(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Where screenshots are kept: NEUROFED_ARTEFACTS, or a folder of the tests."""
    folder = Path(os.environ.get("NEUROFED_ARTEFACTS", "")) if "NEUROFED_ARTEFACTS" in os.environ else None
    folder = folder or tmp_path_factory.mktemp("screenshots")
    folder.mkdir(parents=True, exist_ok=True)
    return folder


@pytest.fixture
def look(browser: Any) -> Iterator[Look]:
    """Pages that must not complain."""
    look = Look(browser)
    yield look
    complaints = list(look.complaints)
    for context in browser.contexts:  # an open page keeps drawing
        context.close()
    assert complaints == []


@pytest.fixture(scope="module")
def federation(browser: Any, tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalFleet]:
    """An aggregator with a page and three workers; beside a run to come, four of the past."""
    folder = tmp_path_factory.mktemp("federation")
    finished_run(folder / "runs", "earlier", (0.2, 0.5))
    finished_run(folder / "runs", "hostile", (0.1, 0.4), hostile=True)
    written_run(folder / "runs", "own", [*standing_run(), m.RunPaused(until_examples=236)])
    scans = [m.RunSubmitted(run_id="scans", spec=a_spec(1, 0)), m.ModelEvaluated(metrics={"psnr-db": 19.371})]
    written_run(folder / "runs", "scans", [*scans, COMPLETED])
    chips = ("core20_28nm",) * WORKERS
    with pytest.MonkeyPatch.context() as patched:
        support.paced.install(folder)
        tests = Path(support.paced.__file__).parents[1]
        patched.setenv("PYTHONPATH", os.pathsep.join(map(str, (folder, tests, tests.parent))))
        with LocalFleet("127.0.0.1:0", folder / "runs", folder / "logs", chips, http="0") as fleet:
            yield fleet


@pytest.fixture
def client(federation: LocalFleet) -> Iterator[AggregatorClient]:
    """The operator's client."""
    with AggregatorClient(federation.address) as client:
        yield client
