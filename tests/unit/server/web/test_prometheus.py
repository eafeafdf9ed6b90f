"""The aggregator's numbers for Prometheus, of a run that is added up by hand."""

from __future__ import annotations

import asyncio
import re
import runpy
import subprocess
from itertools import pairwise
from pathlib import Path
from types import SimpleNamespace

import pytest
from google.protobuf.message import Message
from prometheus_client.parser import text_string_to_metric_families
from support.common import need_program
from support.own_data import MEAN, own_run, standing_run
from support.web import COMPLETED, new_run

from neurofed.telemetry.prometheus import MAX_LABELS
from neurofed.v1 import monitor_pb2 as m
from server.fleet.service import FleetService
from server.runs.queue import RunManager
from server.runs.run import Run
from server.web.attention import ALERTS_FILE
from server.web.live_run import Feed
from server.web.live_runs import Feeds
from server.web.prometheus import exposition

Samples = dict[tuple[str, tuple[tuple[str, str], ...]], float]


def result(worker: str, round_number: int, up: int, **numbers: float) -> m.ResultReceived:
    metrics = {name.replace("__", "/").replace("_", "-"): value for name, value in numbers.items()}
    return m.ResultReceived(worker=worker, round=round_number, bytes_up=up, examples=1, metrics=metrics)


def scrape(folder: Path) -> str:
    """The numbers of the runs in a folder, without workers."""

    async def scenario() -> str:
        fleet = FleetService()
        runs = RunManager(folder, fleet)
        feeds = Feeds(runs, fleet)
        feed = await feeds.get(feeds.active()) if feeds.active() else None
        body, media_type = exposition(feed, feeds, folder, "")
        assert media_type.startswith("text/plain")
        feeds.close()
        await asyncio.to_thread(runs.close, stop=False)
        return body.decode()

    return asyncio.run(scenario())


def scrape_of(run: Run) -> str:
    """The numbers of a run that goes on."""

    async def scenario() -> str:
        fleet = FleetService()
        feed, runs = Feed(run, list), SimpleNamespace(entries=list)
        body, _ = exposition(feed, Feeds(runs, fleet), run.folder, "")  # type: ignore[arg-type]
        feed.close()
        return body.decode()

    return asyncio.run(scenario())


def parsed(text: str) -> Samples:
    return {
        (sample.name.removeprefix("neurofed_"), tuple(sorted(sample.labels.items()))): sample.value
        for family in text_string_to_metric_families(text)
        for sample in family.samples
    }


@pytest.fixture
def text(tmp_path: Path) -> str:
    run = new_run(tmp_path)
    evil = {f"energy-j/{engine}/x{i}": 1.0 for i in range(200) for engine in ("aa", "bp", "fp")}
    evil |= {'energy-j/fp/"}\n# evil 1': 1.0}
    for event in (
        m.ModelEvaluated(round=0, metrics={"accuracy": 0.1, "loss": 2.0}),
        m.TaskSent(worker="a", round=1, kind="train", bytes_down=50),
        result("a", 1, 40, energy_j=3.0, energy_j__fp__mac=1.0, energy_j__bp__dram=2.0, dram_bytes__spikes=8.0),
        result("b", 1, 60, energy_j=5.0, energy_j__fp__mac=4.0, cycles__fp=7.0, ops_dense__fp=10.0),
        m.RoundAggregated(round=1, updates=2, train_metrics={"spike-rate": 0.25, "spike-rate/conv": 0.5, "loss": 1.5}),
        m.ModelEvaluated(round=1, metrics={"accuracy": 0.6, "loss": 1.0}, wall_s=20.0),
        m.CheckpointWritten(round=1),
        m.RoundStarted(round=2, workers=["a"]),
        m.TaskProgress(worker="a", round=2, step=1, steps=4),
        m.WorkerQuarantined(name="b", round=2, reason="lied"),
        m.ResultReceived(worker="a", round=2, bytes_up=5, metrics=evil),
    ):
        run.log.emit(event)
    run.log.close()
    return scrape(tmp_path)


def test_numbers_added_up_by_hand(text: str) -> None:
    found = parsed(text)

    def value(name: str, **labels: str) -> float:
        return found[name, tuple(sorted(labels.items()))]

    assert value("energy_joules_total", engine="fp", component="mac", source="modelled") == 5.0
    assert value("energy_joules_total", engine="bp", component="dram", source="modelled") == 2.0
    assert value("dram_bytes_total", tensor_class="spikes") == 8.0
    assert value("engine_cycles_total", engine="fp") == 7.0
    assert value("operations_total", engine="fp", kind="dense") == 10.0
    assert value("update_bytes_total", direction="up") == 105.0
    assert value("update_bytes_total", direction="down") == 50.0
    assert value("worker_update_bytes_total", worker="a", direction="up") == 45.0
    assert (value("rounds_total"), value("round"), value("rounds_planned")) == (1, 2, 2)
    assert (value("checkpoint_round"), value("updates_total")) == (1, 2)
    assert (value("accuracy_ratio"), value("initial_accuracy_ratio"), value("loss")) == (0.6, 0.1, 1.0)
    assert (value("train_loss"), value("spike_rate_ratio")) == (1.5, 0.25)
    assert value("layer_spike_rate_ratio", layer="conv") == 0.5
    assert value("round_duration_seconds_bucket", le="15") == 0
    assert value("round_duration_seconds_bucket", le="60") == 1
    assert (value("round_duration_seconds_sum"), value("round_duration_seconds_count")) == (20, 1)
    assert (value("worker_quarantined", worker="b"), value("worker_quarantined", worker="a")) == (1, 0)
    assert (value("run_state", state="running"), value("run_state", state="failed")) == (1, 0)


def test_scores_on_the_workers_own_data(tmp_path: Path) -> None:
    run = Run(tmp_path / "own")
    for event in (*own_run(), m.RunPaused(until_examples=186)):
        run.log.emit(event)
    run.log.close()
    found = parsed(scrape(tmp_path))
    scores = {labels: value for (name, labels), value in found.items() if name == "worker_score"}
    assert scores == {(("metric", "accuracy"), ("worker", w)): value for w, value in (("a", 0.25), ("b", 0.75))}
    assert (found["accuracy_ratio", ()], found["run_awaited_examples", ()]) == (MEAN, 186)


def test_the_model_in_use_of_a_standing_run(tmp_path: Path) -> None:
    run = Run(tmp_path / "own")
    events = [run.log.emit(event) for event in standing_run()]
    run.log.close()
    found = parsed(scrape(tmp_path))
    saved_s = next(event.time_unix_s for event in events if event.HasField("checkpoint_written"))
    names = ("model_round", "model_since_timestamp_seconds", "models_refused_total", "run_due_timestamp_seconds")
    assert [found[name, ()] for name in names] == [1, saved_s, 1, 4e9]
    assert found["worker_score_drift", (("metric", "accuracy"), ("worker", "b"))] == -0.25


@pytest.mark.slow
def test_counters_never_fall_when_rounds_are_done_again(tmp_path: Path) -> None:
    """A counter that falls has begun anew, Prometheus takes it, and `rate` shows all it counts as new."""
    run = new_run(tmp_path)
    spent = {"energy_j": 3.0, "energy_j__fp__mac": 3.0, "chip_s": 2.0, "link_bytes_per_s": 100.0, "cycles__fp": 7.0}
    counters: list[Samples] = []

    def play(*events: Message) -> None:
        for event in events:
            run.log.emit(event)
            run.log.sync()
            found = parsed(scrape_of(run))
            counters.append({key: value for key, value in found.items() if re.search("_total$|_sum$|_count$", key[0])})

    def a_round(number: int) -> list[Message]:
        begun = m.RoundStarted(round=number, workers=["a"])
        return [begun, m.TaskSent(worker="a", round=number, bytes_down=50), result("a", number, 40, **spent)]

    done = m.ModelEvaluated(round=1, metrics={"loss": 1.0}, wall_s=20.0)
    play(*a_round(1), m.RoundAggregated(round=1, updates=1), done)
    play(m.RunStarted(first_round=1, workers=["a"]), *a_round(1), m.RoundAggregated(round=1, updates=1), done)
    play(*a_round(2), m.RunStarted(first_round=1, workers=["a"]), *a_round(1))
    run.log.close()
    for before, after in pairwise(counters):
        assert all(after[key] >= value for key, value in before.items() if not key[0].startswith("process"))
    assert counters[-1]["update_bytes_total", (("direction", "up"),)] == 4 * 40
    assert counters[-1]["round_duration_seconds_count", ()] == 2


def test_the_checkpoint_alert_ends_when_a_repeated_round_is_saved(tmp_path: Path) -> None:
    left, right = re.search(
        r"NeuroFedCheckpointFailing\s+expr: neurofed_(\w+) > on \(instance\) neurofed_(\w+)", ALERTS_FILE.read_text()
    ).groups()
    run = new_run(tmp_path)

    def fires_after(*events: Message) -> bool:
        for event in events:
            run.log.emit(event)
        run.log.sync()
        found = parsed(scrape_of(run))
        return found[left, ()] > found[right, ()]

    first_round = (
        m.RoundStarted(round=1, workers=["a"]),
        m.RoundAggregated(round=1, updates=1),
        m.ModelEvaluated(round=1, metrics={"loss": 1.0}, wall_s=1.0),
    )
    assert fires_after(*first_round)
    assert not fires_after(m.RunStarted(first_round=1), *first_round, m.CheckpointWritten(round=1, file="x"))
    run.log.close()


@pytest.mark.slow
def test_what_workers_say_makes_no_more_series_than_allowed(text: str) -> None:
    energy = [labels for name, labels in parsed(text) if name == "energy_joules_total"]
    assert len(energy) == MAX_LABELS
    assert {dict(labels)["engine"] for labels in energy} == {"bp", "fp"}
    assert "evil" not in text


def test_a_run_is_named_in_one_series_only(text: str) -> None:
    assert [name for name, labels in parsed(text) if ("run_id", "r") in labels] == ["run_info"]


def test_without_runs_there_are_the_numbers_of_the_process(tmp_path: Path) -> None:
    found = parsed(scrape(tmp_path))
    assert found["disk_free_bytes", ()] > 0
    assert ("round", ()) not in found


def test_the_newest_run_is_shown_where_none_is_trained(tmp_path: Path) -> None:
    for name in ("r", "s"):
        run = new_run(tmp_path, name)
        run.log.emit(COMPLETED)
        run.log.close()
    labels = [dict(labels) for name, labels in parsed(scrape(tmp_path)) if name == "run_info"]
    assert [found["run_id"] for found in labels] == ["s"]


@pytest.mark.slow
def test_promtool_finds_nothing_to_complain_of(text: str) -> None:
    need_program("promtool")
    checked = subprocess.run(["promtool", "check", "metrics"], input=text, capture_output=True, text=True, check=False)
    assert (checked.returncode, checked.stdout, checked.stderr) == (0, "", "")


@pytest.mark.slow
def test_the_reference_lists_what_is_served(text: str) -> None:
    reference = runpy.run_path(str(Path(__file__).resolve().parents[4] / "docs/site/pages.py"))["metrics"]()
    served = {family.name for family in text_string_to_metric_families(text) if family.name.startswith("neurofed")}
    section = reference.partition("## Series of the aggregator")[2].partition("\n## ")[0]
    listed = {name.removesuffix("_total") for name in re.findall(r"^\| `(neurofed_\w+)", section, re.MULTILINE)}
    boards = {name for name in listed if name.startswith("neurofed_worker_")}  # no worker is connected here
    assert served <= listed
    assert listed - served <= boards
