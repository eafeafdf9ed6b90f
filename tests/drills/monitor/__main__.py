"""Cost of watching a run: 100 viewers of the page and 20 workers, and the delay until viewers see an event.

Rounds with and without viewers alternate in one run. The workers only wait, so any difference is work of the
aggregator. The viewers use the same cores of this machine. `screen` is a page in Chromium that shows a run of five
workers. Its delay is the time from an event to the moment when the page has its line.
"""

from __future__ import annotations

import itertools
import statistics
import tempfile
import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from support.results import finish, must, parse_arguments
from support.testbed.processes import Fleet, stub_run
from support.testbed.screen import browser_page, serve_page

from drills.monitor import paced, viewers
from drills.monitor.longrun import memory_growth
from neurofed.web.routes import SHARED_STATIC
from server.web.app import STATIC

WORKERS, VIEWERS, SCREEN_WORKERS = 20, 100, 5
STEPS, STEP_S = 8, 0.25
_PATIENCE_S = 120.0
_OBSERVE = """() => {
  window.late = [];
  new MutationObserver((changes) => {
    for (const node of changes.flatMap((change) => [...change.addedNodes])) {
      const at = node.querySelector?.("time");
      if (at) window.late.push((Date.now() - Date.parse(at.dateTime)) / 1000);
    }
  }).observe(document.getElementById("log"), { childList: true });
}"""
Row = Mapping[str, Any]


def rounds_within(fleet: Fleet, run_id: str, since_s: float, until_s: float) -> list[float]:
    """Durations of the rounds that began and ended within a window, in seconds."""
    starts = [entry.time_s for entry in fleet.events(run_id, "round_started")]
    return [b - a for a, b in itertools.pairwise(starts) if since_s <= a and b <= until_s]


def time_rounds_with_viewers(folder: Path, window_s: float, pairs: int) -> tuple[list[Row], list[float], int]:
    """Rounds without and with viewers in turn. Also returns the viewers' delays and the events lost or seen twice.

    Half of the viewers are disconnected every few seconds. They come back and continue after the last event they saw.
    """
    rows: list[Row] = []
    late_s: list[float] = []
    wrong = 0
    address = serve_page()
    with (
        Fleet(folder, 0, linked=False) as fleet,
        fleet.guest(paced.__name__, fleet.address, str(WORKERS), str(STEPS), str(STEP_S)),
    ):
        fleet.submit("run", stub_run(WORKERS, 100_000))
        fleet.wait_for("run", "checkpoint_written")
        for pair in range(pairs):
            times = {}
            for count in (0, VIEWERS):
                began_s = time.time()
                file = folder / f"viewers-{pair}-{count}.json"
                with fleet.guest(viewers.__name__, address, "run", str(count), str(window_s), str(file)):
                    fleet.wait_until(file.exists, "the viewers")
                times[count] = rounds_within(fleet, "run", began_s, time.time())
                found = _json(file)
                late_s += found["late_s"]
                wrong += found["wrong"]
            quiet, busy = (statistics.median(times[count]) for count in (0, VIEWERS))
            viewers_cpu = found["cpu_s"] / window_s  # the viewers use the same cores, but are not the aggregator's work
            rows.append(
                {"what": "round", "pair": pair, "quiet_s": quiet, "watched_s": busy, "ratio": busy / quiet}
                | {"returns": found["returns"], "viewers_cpu": viewers_cpu}
            )
    return rows, late_s, wrong


@dataclass(frozen=True, slots=True)
class PageMeasurements:
    """Measurements of the page in a browser. Empty if there is no browser."""

    late_s: list[float] = field(default_factory=list)
    """Delays from an event to its line on the page."""
    foreign: int | None = None
    """Number of requests to other servers than the aggregator."""
    first_paint_s: float | None = None


def measure_page(folder: Path, window_s: float) -> PageMeasurements:
    """Watch a run in Chromium."""
    address = serve_page()
    with (
        Fleet(folder, 0, linked=False) as fleet,
        fleet.guest(paced.__name__, fleet.address, str(SCREEN_WORKERS), str(STEPS), str(STEP_S)),
        browser_page() as page,
    ):
        if page is None:
            return PageMeasurements()
        fleet.submit("run", stub_run(SCREEN_WORKERS, 100_000))
        fleet.wait_for("run", "checkpoint_written")
        asked: list[str] = []
        page.on("request", lambda request: asked.append(request.url))
        page.goto(f"http://{address}/")
        page.get_by_label("every step").check()
        page.wait_for_timeout(1000)
        page.evaluate(_OBSERVE)
        page.wait_for_timeout(1000 * window_s)
        late_s: list[float] = page.evaluate("window.late")
        paint_ms = page.evaluate("performance.getEntriesByName('first-contentful-paint')[0]?.startTime")
    foreign = sum(not url.startswith((f"http://{address}/", "data:")) for url in asked)
    return PageMeasurements(late_s, foreign, paint_ms and paint_ms / 1000)


def _json(file: Path) -> Any:
    import json

    return json.loads(file.read_text())


def _p95(values: list[float]) -> float | None:
    return statistics.quantiles(values, n=20)[-1] if len(values) > 1 else None


def main() -> None:
    """Run the drill."""
    options = parse_arguments(__doc__)
    window_s, pairs, events = (6.0, 2, 50_000) if options.quick else (60.0, 5, 1_000_000)
    with tempfile.TemporaryDirectory() as folder:
        grown_bytes = memory_growth(Path(folder) / "long", events)
        rows, late_s, wrong = time_rounds_with_viewers(Path(folder) / "watched", window_s, pairs)
        screen = measure_page(Path(folder) / "screen", window_s)
    files = (*STATIC.rglob("*"), *SHARED_STATIC.iterdir())
    page_bytes = sum(path.stat().st_size for path in files if path.suffix != ".LICENSE" and path.is_file())
    for name, values in (("stream", late_s), ("screen", screen.late_s)):
        if values:
            rows.append(
                {"what": name, "events": len(values), "p50_s": statistics.median(values), "p95_s": _p95(values)}
            )
    rows.append({"what": "memory", "events": events, "grown_bytes": grown_bytes})
    rows.append({"what": "page", "bytes": page_bytes, "first_paint_s": screen.first_paint_s})
    musts = [
        must("events that a viewer lost or saw twice, half of them cut off every few seconds", wrong, "==", 0),
        must(f"memory that the second half of {events} events took, bytes", grown_bytes, "<=", 20_000_000),
        must("files of the page, bytes", page_bytes, "<=", 300_000),
        must("requests of the page to others than the aggregator", screen.foreign, "==", 0),
    ]
    finish("monitor", options, [0], rows, musts, packages=["starlette", "uvicorn"])


if __name__ == "__main__":
    main()
