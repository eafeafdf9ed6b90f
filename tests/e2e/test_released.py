"""What people stored with the released versions opens, is reported and goes on."""

from __future__ import annotations

import json
import os
import shutil
import stat
import subprocess
import sys
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from click.testing import CliRunner
from PIL import Image
from safetensors.torch import load_file
from support.common import need
from support.processes import as_installed, run
from torch.utils.data import TensorDataset

import neurofed
from neuro_engine.chip import Chip, stream_activations
from neuro_engine.layers import Readout, SpikingLinear
from neurofed.cli import cli
from neurofed.events.log import fold_log
from neurofed.options.plan import has_final_model
from neurofed.report.data import report_data
from neurofed.revision import version
from worker.page.labels import Labeller
from worker.serving.model import MODEL_FILE, ServedModel
from workloads.own_data import Layout, list_examples

pytestmark = pytest.mark.e2e

RELEASED = Path(os.environ.get("NEUROFED_DATA", "../shared/data")).parent / "released"


@pytest.fixture
def stored(federation: Any, commit: str) -> Any:
    """A folder with a copy of all samples of a commit."""
    if not (RELEASED / commit).is_dir():
        pytest.skip("needs the samples of stored runs beside the folder of NEUROFED_DATA")
    shutil.copytree(RELEASED / commit, federation.folder, dirs_exist_ok=True)
    for path in (federation.folder, *federation.folder.rglob("*")):  # the samples may be read-only
        path.chmod(path.stat().st_mode | stat.S_IWUSR)
    return federation


@pytest.mark.parametrize(
    ("commit", "name"),
    [
        ("bbfda05", "done-plain"),
        ("56632f8", "done-images"),
        ("14e04a4f", "photos"),
        ("11feaa6a", "tuned"),
        ("11feaa6a", "sr"),
        ("11feaa6a", "cut-private"),
        ("4d13a6c4", "cut-motion"),
        ("98202758", "cut-resnet"),
        ("5526de31", "cut-loose"),
        ("78dfdcee", "cut-sums"),
        ("27386827", "cut-table"),
        ("27386827", "cut-ranges"),
        ("27386827", "songs"),
    ],
)
def test_a_stored_run_is_reported_as_it_was(stored: Any, name: str) -> None:
    before = json.loads((stored.runs / name / "report.json").read_text())
    done = stored.command("report", name, "--json")
    assert done.returncode == 0, done.stderr
    now = json.loads(done.stdout)
    for figure in ("run_id", "state", "rounds_planned", "settings", "parameters", "headline"):
        assert now[figure] == before[figure], figure
    assert now["final"].get("round") == before["final"].get("round", now["final"]["round"])
    for then, row in zip(before["rounds"], now["rounds"], strict=True):
        assert {
            key: row[key] for key in ("accuracy", "loss", "energy_j", "bytes_up", "model_sha256")
        }.items() <= then.items()


UNFINISHED = [
    ("bbfda05", "cut-adam", "", 6),
    ("56632f8", "cut-replay", "camera=parts", 8),
    ("14e04a4f", "cut-photos", "camera=parts", 12),
    ("11feaa6a", "cut-tuned", "camera=parts", 8),
    ("4d13a6c4", "cut-motion", "camera=video-parts", 8),
    ("98202758", "cut-resnet", "images=image-parts", 24),
    ("5526de31", "cut-loose", "camera=video-parts", 12),
    ("78dfdcee", "cut-sums", "shapes=image-parts", 12),
    ("27386827", "cut-table", "shapes=image-parts", 60),
    ("27386827", "cut-ranges", "yard=clip-parts", 60),
]
LONGEST = ("cut-loose", "cut-ranges")
"""Training these to their end is a drill. CI opens and reports them, and continues other runs on clips."""


@pytest.mark.skipif(not RELEASED.is_dir(), reason="needs the samples of stored runs")
def test_no_unfinished_run_is_left_out() -> None:
    logs = RELEASED.glob("*/runs/*/events.jsonl")
    unfinished = {(log.parents[2].name, log.parent.name) for log in logs if not has_final_model(fold_log(log))}
    of_aggregator = {("63065e5c", "cameras"), ("63065e5c", "cut")}
    assert unfinished == {(commit, name) for commit, name, *_ in UNFINISHED} | of_aggregator


@pytest.mark.slow
@pytest.mark.parametrize("commit", ["63065e5c"])
def test_an_aggregator_keeps_its_deployed_model_and_its_decisions_and_goes_on(stored: Any) -> None:
    def do(*arguments: str) -> str:
        done = stored.command(*arguments, "--address", stored.address)
        assert done.returncode == 0, done.stderr
        return done.stdout

    stored.start_server("--out", "runs")
    assert "cameras@4" in do("use")
    warning = report_data(fold_log(stored.runs / "trial/events.jsonl"))["warnings"][0]["text"]
    assert "kept the model second@8, and not this run's: accuracy 100.0 % → 50.0 % (-50.0 points) on 10" in warning
    for name in "ab":
        own = (f"--name=board-{name}", f"--state-dir=state-{name}", f"--data=cam=site-{name}")
        stored.wait_for_join(stored.start("worker", "join", stored.address, *own))
    do("resume", "cameras")
    checked = stored.wait_for("cameras", "replacement_checked", 2).replacement_checked
    assert (checked.round, checked.earlier_round, checked.examples) == (5, 4, 10)
    compared = [event.scores_received for event in stored.events("cameras", "scores_received")][-1]
    assert compared.metrics["burst/old/examples"] == compared.examples
    do("resume", "cut")
    assert stored.wait_for("cut", "run_finished", 2).run_finished.exit_code == 0


@pytest.mark.parametrize(
    ("commit", "name", "data", "last"),
    [pytest.param(*run, marks=[pytest.mark.drill] * (run[1] in LONGEST)) for run in UNFINISHED],
)
def test_a_stored_run_goes_on_by_todays_rules_with_its_examples(stored: Any, name: str, data: str, last: int) -> None:
    if data.endswith(("video-parts", "clip-parts")):
        need("av", "video")
    folder = stored.runs / name
    before = fold_log(folder / "events.jsonl")
    trained = [view.model_sha256 for view in before.rounds if view.checkpointed]
    marks = {file: file.read_text() for file in folder.glob("state/*/*/begun")}
    done = stored.command("run", "--resume", name, *(("--data", data) if data else ()), "--json", timeout=500)
    assert done.returncode == 0, done.stderr
    report = json.loads(done.stdout)
    assert (report["state"], [row["round"] for row in report["rounds"]]) == ("completed", [*range(1, last + 1)])
    assert [row["model_sha256"] for row in report["rounds"][: len(trained)]] == trained

    (upgrade,) = report["upgrades"]
    assert upgrade == {"from_version": before.version, "to_version": version(), "first_round": len(trained) + 1}
    assert any(note.startswith(f"from round {len(trained) + 1} on") for note in report["notes"])
    # The chip of the two ResNets streams its activations in any version
    rules = {"cut-resnet": ["0.7"], "cut-sums": ["0.7"], "cut-table": ["0.8"], "cut-ranges": ["0.8"]}
    assert report["cost_rules"] == rules.get(name, ["0.7", "0.8"])
    chosen_on = report["gain"] and report["gain"]["chosen_on"]
    assert chosen_on == ("workers" if name in ("cut-tuned", "cut-motion", "cut-loose") else None)

    assert marks == {file: file.read_text() for file in marks}, "else a worker has deleted its state"
    rounds = fold_log(folder / "events.jsonl").rounds
    assert len({frozenset((one.name, one.examples, one.held_out) for one in view.workers) for view in rounds}) == 1


@pytest.mark.drill
@pytest.mark.parametrize("commit", ["27386827"])
def test_a_stored_run_says_that_its_examples_have_changed(stored: Any) -> None:
    removed = min(path for path in (stored.folder / "image-parts").rglob("*") if path.suffix in (".png", ".jpg"))
    removed.unlink()
    log = stored.runs / "cut-table/events.jsonl"
    first = 1 + sum(view.checkpointed for view in fold_log(log).rounds)
    done = stored.command("run", "--resume", "cut-table", "--data", "shapes=image-parts", "--json", timeout=500)
    assert done.returncode == 0, done.stderr
    (note,) = (note for note in json.loads(done.stdout)["notes"] if "not comparable" in note)
    assert note.startswith(f"from round {first} on")
    assert fold_log(log).best_rounds[0].round >= first
    assert removed.name not in log.read_text()


@pytest.mark.parametrize("commit", ["27386827"])
@pytest.mark.parametrize("source", ["--model=songs.safetensors", "--run=songs"])
def test_a_stored_model_of_a_users_project_predicts_as_it_did(stored: Any, source: str) -> None:
    installed = as_installed(stored.folder / "bird-songs", stored.folder / "site")
    done = run("predict", "new-images", source, "--json", folder=stored.folder, environment=installed)
    assert done.returncode == 0, done.stderr
    answers = (stored.folder / "answers-songs.json").read_text().splitlines()
    for now, then in zip(map(json.loads, done.stdout.splitlines()), map(json.loads, answers), strict=True):
        assert now["classes"] == [pytest.approx(entry, abs=0.01) for entry in then["classes"]]


@pytest.mark.parametrize("commit", ["27386827"])
def test_a_project_of_the_last_release_trains_on_its_sites(stored: Any) -> None:
    project = stored.folder / "bird-songs"
    installed = as_installed(project, stored.folder / "site")
    subprocess.run([sys.executable, "make_sites.py"], cwd=project, env=installed, check=True)
    command = ("run", "run.toml", "--data", "site=parts", "--http", "off", "--json")
    done = run(*command, folder=project, environment=installed)
    assert done.returncode == 0, done.stderr
    report = json.loads(done.stdout)
    assert (report["workload"], report["state"], report["workers"]) == ("bird-songs", "completed", 5)
    assert report["final"]["accuracy"] > 0.6


@pytest.mark.parametrize("commit", ["4d13a6c4", "98202758"])
def test_stored_parts_with_pairs_are_read_whole(stored: Any) -> None:
    for part in (stored.folder / "pair-parts").iterdir():
        examples = list_examples(part, Layout(("images",), by_class=False))
        assert [example.partner for example in examples] == [f"LR/{file.name}" for file in sorted(part.glob("LR/*"))]


@pytest.mark.parametrize("commit", ["4d13a6c4"])
def test_a_board_answers_with_the_new_name_of_a_renamed_class(stored: Any) -> None:
    need("av", "video")
    (stored.folder / "state").mkdir()
    shutil.copy(stored.folder / "motion.safetensors", stored.folder / "state" / MODEL_FILE)
    data, clip = stored.folder / "data", stored.folder / "new-clips" / "a.mp4"
    labeller = Labeller(data, lambda: None)
    data.mkdir()
    labeller.add_class("down")
    model = ServedModel(stored.folder / "state", ["camera"], data_folders={"camera": data, "": data})
    labeller.rename_class("down", "sink")
    assert model.predict(clip)[0].label == "sink"
    labeller.undo(labeller.get_last_step().number)
    assert model.predict(clip)[0].label == "down"


@pytest.mark.parametrize("commit", ["bbfda05"])
def test_a_stored_run_file_is_taken(stored: Any) -> None:
    done = stored.command("run", "run.toml", "--json")
    assert done.returncode == 0, done.stderr
    report = json.loads(done.stdout)
    assert (report["codec"], report["strategy"], report["workers"]) == ("int8", "norm-clipping", 2)


@pytest.mark.parametrize(
    ("commit", "name", "state", "rounds"),
    [
        ("56632f8", "done-images", "completed", 4),
        ("56632f8", "cut-replay", "stopped", 2),
        ("14e04a4f", "cut-photos", "stopped", 2),
        ("11feaa6a", "cut-tuned", "stopped", 2),
        ("4d13a6c4", "cut-motion", "stopped", 2),
        ("98202758", "cut-resnet", "stopped", 14),
        ("5526de31", "cut-loose", "stopped", 2),
        ("78dfdcee", "cut-sums", "stopped", 2),
        ("27386827", "cut-table", "stopped", 2),
        ("27386827", "cut-ranges", "stopped", 2),
    ],
)
def test_a_stored_run_on_private_data_opens(stored: Any, name: str, state: str, rounds: int) -> None:
    opened = neurofed.open_run(stored.runs / name)
    assert (opened.run_id, opened.state, opened.report["final"]["rounds"]) == (name, state, rounds)
    checkpoints = stored.runs / name / "checkpoints"
    newest = max(checkpoints.glob("finished-*"), default=max(checkpoints.iterdir()))
    weights, saved = opened.model().state_dict(), load_file(newest)
    assert all(torch.equal(value, saved[key]) for key, value in weights.items())


@pytest.mark.parametrize(
    ("commit", "files", "source", "recorded"),
    [
        ("56632f8", "new", "--model=digits.safetensors", "answers.json"),
        ("56632f8", "new", "--run=done-images", "answers.json"),
        ("14e04a4f", "new", "--model=photos.safetensors", "answers-photos.json"),
        ("14e04a4f", "new", "--run=photos", "answers-photos.json"),
        ("14e04a4f", "new-clips", "--model=videos.safetensors", "answers-videos.json"),
        ("14e04a4f", "new-clips", "--model=captions.safetensors", "answers-captions.json"),
        ("11feaa6a", "new", "--model=tuned.safetensors", "answers-tuned.json"),
        ("11feaa6a", "new", "--run=tuned", "answers-tuned.json"),
        ("11feaa6a", "new-clips", "--model=videos.safetensors", "answers-videos.json"),
        ("11feaa6a", "new-events", "--model=events.safetensors", "answers-events.json"),
        ("4d13a6c4", "new-clips", "--model=motion.safetensors", "answers-motion.json"),
        ("4d13a6c4", "new-clips", "--model=fused.safetensors", "answers-fused.json"),
        ("98202758", "new-images", "--model=resnet18.safetensors", "answers-resnet18.json"),
        ("5526de31", "new-images", "--model=counts.safetensors", "answers-counts.json"),
        ("5526de31", "new-clips", "--model=loose.safetensors", "answers-loose.json"),
        ("78dfdcee", "new-images", "--model=sums.safetensors", "answers-sums.json"),
        ("78dfdcee", "new-clips", "--model=kinetics.safetensors", "answers-kinetics.json"),
        ("27386827", "new-images", "--model=table.safetensors", "answers-table.json"),
        ("27386827", "new-images", "--run=cut-table", "answers-table.json"),
    ],
)
def test_a_stored_model_predicts_as_it_did(stored: Any, commit: str, files: str, source: str, recorded: str) -> None:
    if files == "new-clips":
        need("av", "video")
    done = stored.command("predict", files, source, "--json")
    assert done.returncode == 0, done.stderr
    answers = (stored.folder / recorded).read_text().splitlines()
    for now, then in zip(map(json.loads, done.stdout.splitlines()), map(json.loads, answers), strict=True):
        assert now.keys() >= then.keys()
        assert all(now[key] == then[key] for key in then.keys() & {"file", "caption", "unknown"})
        # Another processor adds in another order, and so a few spikes differ
        assert now.get("classes", []) == [pytest.approx(entry, abs=0.01) for entry in then.get("classes", [])]
        assert now["modelled"].pop("chip") == then["modelled"].pop("chip")
        # The released costs include DRAM traffic for maps that fit the chip. test_chip_cost.py has the exact bytes
        assert 0 < now["modelled"]["energy_j"] <= 1.02 * then["modelled"]["energy_j"]
        # The released times are wrong both ways: they paid for filling a pipeline, but split any layer over all cores
        # for free. test_chip_cost.py and test_plans.py check the time
        assert now["modelled"]["time_s"] > 0
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(stored.folder)
        load = Chip.load
        if commit not in ("78dfdcee", "27386827"):
            patch.setattr(Chip, "load", lambda name: stream_activations(load(name)))  # the rule up to 0.7
        if commit not in ("4d13a6c4", "98202758", "5526de31", "78dfdcee", "27386827"):  # maps stay on the chip
            patch.setattr("neuro_engine.cost.prediction._keep_maps_on_chip", lambda trace, _chip: trace)
        with_maps_in_dram = CliRunner().invoke(cli, ["predict", files, source, "--json"]).stdout.splitlines()
    for now, then in zip(map(json.loads, with_maps_in_dram), map(json.loads, answers), strict=True):
        assert now["modelled"]["energy_j"] == pytest.approx(then["modelled"]["energy_j"], rel=0.02)


@pytest.mark.parametrize("commit", ["14e04a4f"])
def test_a_stored_program_trains_and_its_stored_run_has_the_weights(stored: Any) -> None:
    done = subprocess.run(
        [sys.executable, "federate_program.py"], cwd=stored.folder, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    net, folder = torch.nn.Sequential(SpikingLinear(16, 32), Readout(32, 3)), stored.runs / "own-module"
    data = TensorDataset(torch.rand(6, 8, 16), torch.arange(6) % 3)
    saved = load_file(folder / "module.safetensors")
    for workload in (neurofed.define_workload(net, [data, data], data), None):
        weights = neurofed.open_run(folder, workload=workload).load_into(net).state_dict()
        assert weights.keys() == saved.keys()
        assert all(torch.equal(value, saved[key]) for key, value in weights.items())


@pytest.mark.parametrize(("commit", "name"), [("bbfda05", "my-digits")])
def test_a_project_with_a_federated_task_trains(stored: Any, name: str) -> None:
    project = stored.folder / name
    command = ("run", "run.toml", "--workers", "2", "--http", "off", "--json")
    done = run(*command, folder=project, environment=as_installed(project, stored.folder / "site"))
    assert done.returncode == 0, done.stderr
    report = json.loads(done.stdout)
    assert (report["workload"], report["state"], report["settings"]["hidden"]) == (name, "completed", 64)
    assert {worker["chip"] for worker in report["fleet"]} == {"my_chip"}
    assert report["final"]["accuracy"] > 0.6


@pytest.mark.parametrize(
    ("commit", "source", "recorded"),
    [
        ("11feaa6a", "--run=sr", "large-sr.png"),
        ("11feaa6a", "--model=shipped:x4", "large-shipped.png"),
        ("4d13a6c4", "--model=fast.safetensors", "large-fast.png"),
        ("4d13a6c4", "--model=shipped:fast-x4", "large-shipped.png"),
        ("98202758", "--model=perceptual.safetensors", "large-perceptual.png"),
        ("5526de31", "--scale=4", "small-x4.png"),
    ],
)
def test_a_stored_model_enlarges_as_it_did(stored: Any, source: str, recorded: str) -> None:
    if source.endswith(".safetensors"):
        done = stored.command("predict", "small.png", "-o", "large", source)
        for file in stored.folder.glob("large/*.png"):
            file.rename(stored.folder / "large.png")
    else:
        done = stored.command("upscale", "small.png", "-o", "large.png", source)
    assert done.returncode == 0, done.stderr
    now, then = (np.asarray(Image.open(stored.folder / name), float) for name in ("large.png", recorded))
    assert np.abs(now - then).mean() < 0.2, "on another processor, a few spikes differ"


@pytest.mark.parametrize(
    ("commit", "program"), [("11feaa6a", "own_algorithm.py"), ("5526de31", "metered.py"), ("78dfdcee", "study.py")]
)
def test_a_stored_program_passes_its_own_checks(stored: Any, program: str) -> None:
    if program == "metered.py":
        need("snntorch", "interop")
    if program == "study.py":  # it tests on its training examples, so it needs the upgrade step
        path = stored.folder / program
        path.write_text(path.read_text().replace("data, data,", "data, (inputs.flip(1), data.tensors[1]),"))
    done = subprocess.run([sys.executable, program], cwd=stored.folder, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
