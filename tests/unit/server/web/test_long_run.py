"""The dashboard and Prometheus show a long run with merged rounds, and it holds up no other run."""

from __future__ import annotations

import asyncio
import json
import random
import threading
from types import SimpleNamespace

import pytest
from prometheus_client.parser import text_string_to_metric_families
from support.long_run import begin_run, merge_early, play_round, play_run, write_log
from support.web import COMPLETED, Viewer

from neurofed.v1 import monitor_pb2 as m
from neurofed.v1.control_pb2 import RunEntry
from server.fleet.service import FleetService
from server.runs.run import Run
from server.web import live_run
from server.web.live_run import Feed
from server.web.live_runs import Feeds
from server.web.prometheus import exposition

pytestmark = pytest.mark.slow


def scrape(folder):
    async def read():
        feed = Feed(Run(folder, read_only=True), list)
        text = exposition(feed, Feeds(SimpleNamespace(entries=list), FleetService()), folder, "")[0].decode()
        feed.close()
        return len(feed.rounds), text

    rows, text = asyncio.run(read())
    families = text_string_to_metric_families(text)
    samples = (
        one for family in families for one in family.samples if not one.name.startswith(("process", "neurofed_disk"))
    )
    return rows, {(one.name, *sorted(one.labels.items())): one.value for one in samples}


def test_prometheus_gets_the_same_values_with_merged_rounds(tmp_path, monkeypatch):
    write_log(tmp_path / "r", play_run("r", 90))
    with monkeypatch.context() as patch:
        patch.setattr("neurofed.events.fold.is_merge_due", lambda *_: False)
        every_row, whole = scrape(tmp_path / "r")
    merge_early(monkeypatch)
    rows, merged = scrape(tmp_path / "r")
    assert rows < 16
    assert every_row == 90
    assert merged == whole
    assert whole["neurofed_rounds_total",] == 90


def test_a_viewer_follows_the_merging_and_gets_only_what_has_changed(tmp_path, monkeypatch):
    merge_early(monkeypatch)
    monkeypatch.setattr(live_run, "PERIOD_S", 0.001)
    run, rng = Run(tmp_path / "r"), random.Random(0)

    async def follow():
        feed, viewer = Feed(run, list), Viewer()
        frames = feed.frames(None)

        async def send(payloads):
            for payload in payloads:
                run.log.emit(payload)
            while run.log.seq not in viewer.seen:
                await viewer.read(frames, 1)

        await viewer.read(frames, 1)
        await send(begin_run("r", 30))
        for number in range(1, 31):
            await send(play_round(number, rng))
            assert viewer.rounds == json.loads(json.dumps(live_run.FeedStart.read(run).rounds))
        await send([m.RunStarted(first_round=31)])  # each training cycle of a continual run has this event
        assert list(viewer.whole["rounds"]) == ["30"]
        await send([COMPLETED])
        await viewer.read(frames)
        return viewer

    assert len(asyncio.run(follow()).rounds) < 16
    run.log.close()


def test_a_run_that_is_being_read_holds_up_no_other(tmp_path):
    for name in ("long", "short"):
        write_log(tmp_path / name, play_run(name, 1))
    may_read, opened = threading.Event(), []

    def get(run_id):
        opened.append(run_id)
        assert run_id == "short" or may_read.wait(60)
        return Run(tmp_path / run_id, read_only=True)

    runs = SimpleNamespace(entries=lambda: [RunEntry(run_id="long"), RunEntry(run_id="short")], get=get)

    async def ask():
        feeds = Feeds(runs, FleetService())
        long = asyncio.gather(feeds.get("long"), feeds.get("long"))
        await asyncio.sleep(0)
        await feeds.get("short")
        assert not long.done()
        may_read.set()
        first, second = await long
        feeds.close()
        assert first is second

    asyncio.run(ask())
    assert sorted(opened) == ["long", "short"]
