"""`neurofed predict` and `neurofed.predict`, with a stored run."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest
from click.testing import CliRunner, Result
from support.common import need
from support.pictures import pictures, read_pixels
from support.predict import film, stored_run

import neurofed
from neurofed.api import trained_model
from neurofed.api.predicting import open_predictor
from neurofed.api.run_folder import load_latest_checkpoint
from neurofed.cli import cli
from neurofed.cli.predict.watch import RunFollower
from neurofed.errors import CheckpointError, ConfigError, DataError, NeuroFedError, RunNotFoundError, UnknownChipError
from neurofed.events.log import EventLog
from neurofed.storage import state_file
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.monitor_pb2 import ModelEvaluated
from server.models.lineage import Lineage
from server.rounds.checkpoint import Checkpoint, CheckpointStore
from workloads.video_captioning.text.vocabulary import Vocabulary

PICTURES = RunSpec(workload="image-classification", preset="tiny", data="camera", settings={"classes": "blue,red"})


@pytest.fixture(autouse=True)
def _run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    stored_run(Path("runs"), "birds", PICTURES)
    pictures(Path("new"), "red", 3)


def run(*arguments: str) -> Result:
    return CliRunner().invoke(cli, ["predict", *arguments])


@pytest.mark.slow
def test_each_file_has_a_line_with_its_class(caplog: pytest.LogCaptureFixture) -> None:
    Path("new/red/0-001.png").rename("new/Bild 1 é.PNG")
    Path("new/notes.txt").write_text("no picture")
    Path("new/.hidden.png").write_text("no picture")
    done = run("new", "--run", "birds")
    assert done.exit_code == 0, done.stderr
    names, scores = zip(*(line.split(": ") for line in done.stdout.splitlines()), strict=True)
    assert names == ("new/Bild 1 é.PNG", "new/red/0-000.png", "new/red/0-002.png")
    assert {score.split()[0] for score in scores} <= {"blue", "red"}
    assert caplog.messages == ["new: left out 1 of 4 files: notes.txt"]
    assert done.stderr.startswith("a prediction takes ")
    assert done.stderr.endswith(" on the chip core20_28nm (modelled)\n")


@pytest.mark.slow
def test_scripts_get_a_line_of_json_for_each_file() -> None:
    done = run(
        "new/red/0-000.png", "absent.png", "--run", "runs/birds", "--json", "--top", "5", "--chip", "single_core"
    )
    one, absent = map(json.loads, done.stdout.splitlines())
    assert [entry["class"] for entry in one["classes"]] in (["blue", "red"], ["red", "blue"])
    assert one["modelled"]["chip"] == "single_core"
    assert one["modelled"]["time_s"] > 0
    assert one["modelled"]["energy_j"] > 0
    assert absent == {"file": "absent.png", "error": "No such file or directory"}
    assert isinstance(done.exception, DataError)
    (prediction,) = neurofed.predict("new/red/0-000.png", run=neurofed.open_run("birds"), chip="single_core")
    assert [prediction.label, prediction.confidence] == list(one["classes"][0].values())


@pytest.mark.slow
def test_files_that_cannot_be_read_are_named_and_the_others_done() -> None:
    Path("new/broken.png").write_text("no picture")
    done = run("new", "--run", "birds")
    assert len(done.stdout.splitlines()) == 3
    assert done.stderr.startswith("new/broken.png: cannot be read as an image: unknown format")
    assert str(done.exception) == "1 of 4 files could not be read"


@pytest.mark.slow
def test_files_that_arrive_later_get_the_newest_model() -> None:
    folder, file = Path("runs/birds"), Path("new/red/0-000.png")
    predictor = open_predictor("birds", "", Path("runs"))
    files = RunFollower(predictor, "birds", Path("runs")).reload_before_each([file, file, file])
    first = predictor.predict(next(files))
    weights = {name: np.flip(array) for name, array in load_latest_checkpoint(folder).model.items()}
    CheckpointStore(folder / "checkpoints").save(Checkpoint(2, weights, {}))
    second = predictor.predict(next(files))
    assert first != second
    assert [second] == neurofed.predict(file, run="birds")
    shutil.rmtree(folder)
    assert predictor.predict(next(files)) == second


@pytest.mark.slow
def test_files_that_arrive_later_get_the_classes_that_the_run_has_taken_up() -> None:
    growing, grown = RunSpec(new_classes=True, every_s=60), RunSpec()
    growing.MergeFrom(PICTURES)
    grown.MergeFrom(PICTURES)
    grown.settings["classes"] = "blue,red,green"
    folder, file = stored_run(Path("runs"), "growing", growing), Path("new/red/0-000.png")
    follower = RunFollower(open_predictor("growing", "", Path("runs")), "growing", Path("runs"))
    weights = load_latest_checkpoint(stored_run(Path("runs"), "grown", grown)).model
    store = CheckpointStore(folder / "checkpoints")
    store.save(Checkpoint(1, load_latest_checkpoint(folder).model, Lineage(("blue", "red")).state))
    store.save(Checkpoint(2, weights, Lineage(("blue", "red", "green")).state))
    assert follower.reload() == 2
    assert [follower.predictor.predict(file)] == neurofed.predict(file, run="grown")
    opened = neurofed.open_run("growing")
    shapes = [{name: x.shape for name, x in opened.model(n).state_dict().items()} for n in (1, 2)]
    assert shapes[0] != shapes[1] == {name: array.shape for name, array in weights.items()}
    assert opened.task().classes == ("blue", "red", "green")


@pytest.mark.slow
def test_a_run_is_loaded_without_flower() -> None:
    code = "import sys, server.stored_run; assert 'flwr' not in sys.modules"
    subprocess.run([sys.executable, "-c", code], check=True)


def export(run_id: str, file: str) -> None:
    done = CliRunner().invoke(cli, ["export", run_id, "--model", file])
    assert (done.exit_code, done.stdout) == (0, f"{file}\n"), done.exception


@pytest.mark.slow
def test_a_model_file_needs_neither_the_run_nor_the_training_data() -> None:
    folder = pictures(Path("training"), "blue green", 3)
    settings = {"data": "folder", "folder": str(folder), "mirror": "false", "steps": "3"}
    run_folder = stored_run(
        Path("runs"), "shared", RunSpec(workload="image-classification", preset="tiny", seed=4, settings=settings)
    )
    export("shared", "my model.safetensors")
    expected = neurofed.predict("new", run="shared")
    shutil.rmtree(folder)
    shutil.rmtree(run_folder)
    assert neurofed.predict("new", model="my model.safetensors") == expected
    assert {label for label, _ in expected[0].scores} == {"blue", "green"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("workload", "preset", "more"),
    [("video-classification", "tiny", {}), ("video-classification", "full", {"hidden": "9"}), ("tclsta", "tiny", {})],
)
def test_a_model_file_has_the_settings_of_every_preset(workload: str, preset: str, more: dict[str, str]) -> None:
    stored_run(Path("runs"), "clips", RunSpec(workload=workload, preset=preset, rounds=3, settings=more))
    export("clips", "model")
    assert trained_model.read(Path("model")).settings == neurofed.open_run("clips").settings()


@pytest.mark.slow
def test_a_model_file_of_a_later_version_is_refused() -> None:
    export("birds", "model")
    weights, facts = state_file.read(Path("model"))
    state_file.write(Path("model"), weights, facts | {"neurofed_model": 3})
    with pytest.raises(DataError, match="model files of version 3 are not supported; install a newer NeuroFed"):
        neurofed.predict("new", model="model")


@pytest.mark.slow
@pytest.mark.parametrize("damage", [{"settings": "none"}, {"seed": None}, {"endings": 3}])
def test_a_model_file_with_wrong_facts_is_refused(damage: dict[str, object]) -> None:
    export("birds", "model")
    weights, facts = state_file.read(Path("model"))
    state_file.write(Path("model"), weights, facts | damage)
    with pytest.raises(DataError, match="the model file is damaged"):
        neurofed.predict("new", model="model")


@pytest.mark.slow
def test_another_file_is_no_model_file() -> None:
    (checkpoint,) = Path("runs/birds/checkpoints").iterdir()
    with pytest.raises(DataError, match="is not a model file; make one with `neurofed export RUN --model`"):
        neurofed.predict("new", model=checkpoint)
    with pytest.raises(DataError, match="is missing or damaged"):
        neurofed.predict("new", model="new/red/0-000.png")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "error", "text"),
    [
        ({"run": "bird"}, RunNotFoundError, r"no run named 'bird' in runs \(known: begun, birds\)"),
        ({"run": "begun"}, CheckpointError, "wait until the run has finished a round"),
        ({"run": "birds", "chip": "no_core"}, UnknownChipError, "no_core"),
        ({}, ConfigError, "give either a run or a model file$"),
    ],
)
def test_a_mistake_is_explained(options: dict[str, str], error: type[NeuroFedError], text: str) -> None:
    stored_run(Path("runs"), "begun", PICTURES, rounds=0)
    with pytest.raises(error, match=text):
        neurofed.predict("new", **options)


@pytest.mark.slow
def test_a_model_file_captions_without_the_file_of_its_vocabulary() -> None:
    need("av", "video")
    Vocabulary(tuple(f"word{n}" for n in range(50))).save(Path("words.json"))
    described = RunSpec(workload="video-captioning", preset="tiny", data="c", settings={"vocabulary": "words.json"})
    folder = stored_run(Path("runs"), "captions", described)
    with EventLog(folder / "events.jsonl") as log:
        log.emit(ModelEvaluated(round=1, metrics={"detail/fusion-weight": 1.0, "loss": float("nan")}))
    film(Path("clip.avi"), np.random.default_rng(0).integers(256, size=(6, 32, 32), dtype=np.uint8))
    expected = CliRunner().invoke(cli, ["caption", "clip.avi", "--run", "captions"]).stdout.splitlines()[0]
    export("captions", "model")
    Path("words.json").unlink()
    assert trained_model.read(Path("model")).scores == {"detail/fusion-weight": 1.0}
    (prediction,) = neurofed.predict("clip.avi", model="model")
    assert prediction.caption == expected != ""
    assert prediction.energy_j > 0


@pytest.mark.slow
@pytest.mark.parametrize(("workload", "command"), [("super-resolution", "upscale"), ("interpolation", "interpolate")])
def test_pictures_are_enlarged_and_nothing_is_overwritten(workload: str, command: str) -> None:
    stored_run(Path("runs"), "large", RunSpec(workload=workload, preset="tiny"))
    export("large", "model")
    file = "new/red/0-000.png"
    done = run(file, file, "--model", "model")
    assert done.stdout.splitlines() == [f"{file}: enlarged/0-000.png", f"{file}: enlarged/0-000-2.png"]
    settings = trained_model.read(Path("model")).settings
    more = ["--run", "large"] if command == "upscale" else ["--passes", str(settings.passes)]
    CliRunner().invoke(cli, [command, file, "-o", "same.png", *more])
    assert read_pixels(Path("enlarged/0-000.png").read_bytes()) == read_pixels(Path("same.png").read_bytes())


@pytest.mark.slow
def test_a_clip_gets_five_classes_and_a_picture_of_the_attention() -> None:
    need("av", "video")
    stored_run(Path("runs"), "actions", RunSpec(workload="tclsta", preset="tiny"))
    film(Path("clip.avi"), np.random.default_rng(0).integers(256, size=(6, 32, 32), dtype=np.uint8))
    plain, drawn = (
        json.loads(run("clip.avi", "--run", "actions", "--json", *more).stdout)
        for more in ([], ["--attention", "seen"])
    )
    assert len(plain["classes"]) == 5
    label, _confidence = plain["classes"][0].values()
    assert drawn == {**plain, "picture": f"seen/clip-as-{label}.png"}
    assert Path(drawn["picture"]).read_bytes().startswith(b"\x89PNG")
    assert "this model has no attention" in str(run("new", "--run", "birds", "--attention", "seen").exception)


@pytest.mark.slow
def test_a_foreign_clip_gets_a_warning_with_its_caption() -> None:
    need("av", "video")
    stored_run(Path("runs"), "digits", RunSpec(workload="video-captioning", preset="tiny"))
    film(Path("clip.avi"), np.full((6, 32, 32), 200, np.uint8))
    for command in ("predict", "caption"):
        arguments = [command, "clip.avi", "--run", "digits"]
        assert "warning: this clip is unlike" in CliRunner().invoke(cli, arguments).stderr
        assert "much more light" in json.loads(CliRunner().invoke(cli, [*arguments, "--json"]).stdout)["warning"]
    assert CliRunner().invoke(cli, ["caption", "test:0", "--run", "digits"]).stderr == ""
