"""A resumed run tells that it continues on another device."""

import asyncio

import pytest

from neurofed.options import spec
from neurofed.v1 import monitor_pb2 as m
from server.fleet.service import FleetService
from server.fleet.workers import Worker
from server.runs.joining import describe_device_change
from server.runs.run import Run

GPU = "cuda:0 (NVIDIA H200)"


def test_another_gpu_of_the_same_model_is_no_change():
    assert describe_device_change({"a": GPU, "b": "cpu"}, {"a": "cuda:1 (NVIDIA H200)", "b": "cpu"}) == ""


def test_workers_that_are_new_or_do_not_report_a_device_are_no_change():
    assert describe_device_change({"a": "cpu", "b": "", "c": "cpu"}, {"a": "", "b": GPU, "d": GPU}) == ""


def test_a_change_is_told_in_one_line():
    told = describe_device_change({"a": "cpu", "b": "cpu", "c": "cpu"}, {"a": "cpu", "b": GPU, "c": GPU})
    assert told.startswith("b and 1 more trained on cpu before, and continues on NVIDIA H200: ")
    assert "\n" not in told


def _continued_on(device, folder, monkeypatch):
    """The notes of a run whose first round ran on a CPU."""

    async def fleet():
        return FleetService()

    monkeypatch.setattr("server.runs.run.run_app", lambda *_: None)
    monkeypatch.setattr(FleetService, "workers", lambda _: [Worker("board", 1, None, device=device)])
    run, wish = Run(folder), spec.default_spec()
    wish.workers = 0
    joined = m.WorkerJoined(name="board", device="cpu")
    for payload in (
        m.RunSubmitted(run_id="r", spec=wish),
        joined,
        m.RunStarted(first_round=1),
        m.RoundStarted(round=1),
    ):
        run.log.emit(payload)
    run.train(asyncio.run(fleet()), 1)
    return [note for note in run.snapshot.notes if "device" in note]


@pytest.mark.slow
def test_a_run_notes_once_that_it_continues_on_a_gpu(tmp_path, monkeypatch):
    assert len(_continued_on(GPU, tmp_path / "gpu", monkeypatch)) == 1
    assert _continued_on("cpu", tmp_path / "cpu", monkeypatch) == []
