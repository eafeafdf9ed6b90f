"""Runs from Python: trained, stopped, continued, opened and submitted."""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from support.manual import read_section
from support.testbed.processes import free_port

import neurofed
from neurofed.errors import UnreachableError

pytestmark = pytest.mark.e2e

ROOT = Path(__file__).resolve().parents[2]
RELEASED = Path(os.environ.get("NEUROFED_DATA", "../shared/data")).parent / "released" / "bbfda05"
SCRIPT = """
import neurofed
neurofed.run(preset="tiny", workers=2, rounds=40, run_id="cut")
print("not reached")
"""


@pytest.mark.slow
def test_every_example_of_the_page_runs(
    federation: Any, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(federation.folder)
    federation.start_server("--out", "served")
    federation.start_workers(2)
    text = read_section("python", "Runs from Python").replace("127.0.0.1:9050", federation.address)
    names: dict[str, Any] = {}
    for code in re.findall(r"^```python\n(.*?)^```$", text, re.M | re.S):
        folder = str(names["run"].folder) if "run" in names else "none yet"
        exec(code.replace("runs/RUN", folder), names)
    said = capsys.readouterr().out
    assert re.findall(r"^round (\d)/3: accuracy", said, re.M) == ["1", "2", "3"]
    assert len(names["losses"]) == 2
    assert names["scores"].shape == (8, 12)
    run = names["run"]
    assert _score(names["task"], names["model"]) == run.metrics == run.rounds[-1]["metrics"]
    assert not names["model"].training
    assert "did you mean 'video-classification'" in said
    with neurofed.connect(federation.address) as aggregator:
        assert aggregator.report(names["run_id"])["final"]["metrics"] == run.metrics  # the same run, trained elsewhere


@pytest.mark.slow
def test_ctrl_c_keeps_what_is_trained_and_the_run_goes_on(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "train.py").write_text(SCRIPT)
    (tmp_path / "server.py").write_text("raise SystemExit('this is the user\\'s own')")
    with subprocess.Popen(
        [sys.executable, "train.py"], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as script:
        assert script.stdout
        assert script.stderr
        while not script.stdout.readline().startswith("round 1/40"):
            assert script.poll() is None, script.stderr.read()
        script.send_signal(signal.SIGINT)
        said, errors = script.communicate()
    assert "not reached" not in said
    assert errors.splitlines()[-1].startswith(
        "KeyboardInterrupt: the run was stopped; load its model with neurofed.open_run('runs/cut')"
    )

    cut = neurofed.open_run("cut")
    done = len([row for row in cut.rounds if row["accuracy"] is not None])
    assert cut.state == "stopped"
    assert f"stopped after {done} of 40 rounds" in repr(cut)
    assert _score(cut.task(), cut.model()) == cut.metrics

    seen = []

    def two_more(row: dict[str, Any]) -> None:
        seen.append(row["round"])
        if len(seen) == 2:
            raise ValueError("enough")

    with pytest.raises(ValueError, match="enough"):
        neurofed.run(resume=cut.folder, progress=two_more)
    assert seen == [done + 1, done + 2]
    assert neurofed.open_run("cut").report["final"]["rounds"] >= done + 2


@pytest.mark.slow
def test_a_run_that_fails_raises_its_error(tmp_path: Path) -> None:
    with pytest.raises(neurofed.errors.NotEnoughWorkersError, match="no result within"):
        neurofed.run(preset="tiny", workers=2, round_timeout_s=0.001, out=tmp_path, http="off", progress=False)


def test_nobody_at_the_address_is_said_at_once() -> None:
    with pytest.raises(UnreachableError, match="no aggregator answers"):
        neurofed.connect(f"127.0.0.1:{free_port()}")


@pytest.mark.parametrize(("name", "state"), [("done-plain", "completed"), ("cut-adam", "stopped")])
def test_runs_of_the_released_version_open(tmp_path: Path, name: str, state: str) -> None:
    if not RELEASED.is_dir():
        pytest.skip("needs the samples of stored runs beside the folder of NEUROFED_DATA")
    run = neurofed.open_run(shutil.copytree(RELEASED / "runs" / name, tmp_path / name))
    assert (run.run_id, run.state, run.report["final"]["rounds"]) == (name, state, 2)
    assert [event.seq for event in run.events()] == list(range(1, run.report["events"] + 1))
    assert run.task().evaluate(run.model()) == pytest.approx(run.metrics, abs=0.05)


def test_a_program_that_loads_a_network_as_the_released_manual_said_still_does() -> None:
    if not RELEASED.is_dir():
        pytest.skip("needs the samples of stored runs beside the folder of NEUROFED_DATA")
    from neurofed.events.log import fold_log
    from server.rounds.checkpoint import CheckpointStore
    from workloads import registry
    from workloads.training.parameters import load_state

    folder = RELEASED / "runs" / "done-plain"
    run = fold_log(folder / "events.jsonl").spec
    task = registry.load(run.workload).prepare(registry.read_settings(run), run.seed)
    model = task.build_model()
    load_state(model, CheckpointStore(folder / "checkpoints").newest().model)
    assert task.evaluate(model) == task.evaluate(neurofed.open_run(folder).model())


def _score(task, model):
    """The metrics of `evaluate`, and the balanced accuracy that a run adds for a classifier."""
    found = task.evaluate(model)
    scores = getattr(found, "scores", None)
    return {**found, "balanced-accuracy": scores.balanced_accuracy} if scores else found


CTRL_C_IN_GRPC = """
import signal, sys
import neurofed

def press_before_unlocking(frame, event, _):
    if (event, frame.f_code.co_name) == ("call", "__exit__") and "grpc" in frame.f_back.f_code.co_filename:
        sys.setprofile(None)
        signal.raise_signal(signal.SIGINT)

def progress(row):
    if row["round"] == 1:
        sys.setprofile(press_before_unlocking)

neurofed.run(preset="tiny", workers=2, rounds=400, run_id="cut", progress=progress)
"""


def test_ctrl_c_stops_a_run_while_grpc_holds_a_lock(tmp_path: Path) -> None:
    command = [sys.executable, "-c", CTRL_C_IN_GRPC]
    script = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=240, check=False)
    assert "KeyboardInterrupt: the run was stopped" in script.stderr
    assert neurofed.open_run(tmp_path / "runs/cut").state == "stopped"
