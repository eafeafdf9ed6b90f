"""Real faults of a standing run raise an alert that clears, and the run goes on: `drills.board.alerts`."""

from __future__ import annotations

import urllib.request
from pathlib import Path

import pytest
from support.common import need_program

from drills.board import alerts
from neurofed.events.log import read_events

pytestmark = pytest.mark.e2e


def _count_served_classes(fleet: alerts.MonitoredFederation) -> int:
    """The classes of the growing run's model on a board; 0 if the board answers with another run."""
    image, port = (fleet.folder / "board-2/red/0.png").read_bytes(), fleet.prediction_ports["board-2"]
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/predict?top=9", image, 60) as reply:
        answer = reply.read().decode()
    names = (*alerts.OLD_CLASSES, alerts.NEW_CLASS)
    return sum(f'"{name}"' in answer for name in names) if f'"{alerts.GROWING_RUN}"' in answer else 0


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_each_fault_raises_and_clears_an_alert(tmp_path: Path) -> None:
    need_program("promtool")
    with alerts.start_federation(tmp_path) as fleet:
        if fleet is None:
            pytest.skip("mounting a small disk needs root")
        rows, recalls = alerts.measure(fleet, quick=True)
        numbers = [event.seq for event in read_events(fleet.runs / alerts.RUN / "events.jsonl")]
        metrics = fleet.request("/metrics")
        for choice, classes in (("?round=12", 2), ("", 3)):  # the models before and after the new class
            fleet.request(f"/api/runs/{alerts.GROWING_RUN}/use{choice}", {})
            assert alerts.wait_until(lambda n=classes: _count_served_classes(fleet) == n)
    assert alerts.count_unhandled(rows) == 0, rows
    assert list(recalls) == [*sorted(alerts.OLD_CLASSES), alerts.NEW_CLASS]
    assert min(recalls.values()) >= 0.9
    assert numbers == list(range(1, len(numbers) + 1)), "the full disk has left no gap in the log"
    for run_id in (alerts.RUN, alerts.GROWING_RUN):
        assert f'neurofed_standing_run_stalled{{run_id="{run_id}"}} 0.0' in metrics
