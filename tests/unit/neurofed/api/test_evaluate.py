"""`neurofed evaluate` and `neurofed.evaluate`, with stored runs."""

import contextlib
import json
import shutil
from pathlib import Path

import numpy as np
import pytest
from click.testing import CliRunner
from PIL import Image
from sklearn import metrics as sklearn
from support.folders import WRITERS, write_folder, write_image, write_recording, write_video
from support.predict import stored_run

import neurofed
from neurofed.api import trained_model
from neurofed.cli import cli
from neurofed.errors import ConfigError, DataError
from neurofed.scoring.evaluation import Comparison, ScoredFile
from neurofed.v1.control_pb2 import RunSpec
from workloads.data.captions import split_words
from workloads.own_data import Layout, OwnData, list_examples
from workloads.prediction import evaluation
from workloads.video_captioning.text.ngrams import CaptionCorpus, cider

SIDES = {"classes": "left,right"}


@pytest.fixture(autouse=True)
def _in_a_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def store(workload="image-classification", settings=SIDES, data="own"):
    stored_run(Path("runs"), "r", RunSpec(workload=workload, preset="tiny", data=data, settings=settings))


def run(*arguments):
    return CliRunner().invoke(cli, ["evaluate", *arguments])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("workload", "write", "own"),
    [
        ("image-classification", write_image, True),
        ("tclsta", write_recording, True),
        ("tclsta", write_video, True),
        ("video-classification", write_video, False),
    ],
)
def test_the_scores_are_scikit_learns_of_the_predictions(workload, write, own, monkeypatch):
    monkeypatch.setattr(evaluation, "_BATCH_VALUES", 7000)
    store(workload, SIDES if own else {}, "own" if own else "")
    write_folder(Path("data"), write, 2, 11)
    classes = list(trained_model.load_from_run("r", Path("runs")).read_output_names())
    for side, name in zip(("left", "right"), classes, strict=False):
        Path("data/test", side).rename(Path("data/test", name))
    found = json.loads(run("data", "--run", "r", "--json", "--html", "page.html").stdout)
    predictions = neurofed.predict("data/test", run="r")
    true, predicted = [p.file.parent.name for p in predictions], [p.label for p in predictions]
    assert found["classes"] == classes
    assert found["confusion"] == sklearn.confusion_matrix(true, predicted, labels=classes).tolist()
    assert found["accuracy"] == sklearn.accuracy_score(true, predicted)
    assert found["balanced_accuracy"] == pytest.approx(
        sklearn.recall_score(true, predicted, labels=classes[:2], average="macro")
    )
    assert found["scored"] == "11 files of the test split (test). The 2 for training are not scored."
    wrong = {str(p.file.relative_to("data")): p.confidence for p in predictions if p.label != p.file.parent.name}
    assert {m["file"]: m["score"] for m in found["mistakes"]} == pytest.approx(wrong, abs=1e-4)
    assert [m["score"] for m in found["mistakes"]] == pytest.approx(sorted(wrong.values(), reverse=True), abs=1e-4)
    assert Path("page.html").read_text().count("<img") == len(wrong) > 0


@pytest.mark.slow
def test_sessions_are_groups_here_and_in_training_also_if_a_file_is_unreadable():
    store()
    rng = np.random.default_rng(1)
    for index in range(24):
        label = ("left", "right")[index % 2]
        (session := Path("data/test", label, f"day{index % 3}")).mkdir(parents=True, exist_ok=True)
        write_image(session / str(index), label, rng)
    write_folder(Path("data"), write_image, 2, 0)
    for path in Path("data/test/left/day0").iterdir():
        path.write_text("no image")
    result, stored = neurofed.evaluate("data", run="r"), neurofed.open_run("r")
    assert (result.examples, result.scores.sums.groups) == (20, 3)
    task = stored.task()
    task.use_own_data(OwnData(Path("data"), list_examples(Path("data"), Layout(("images",)))))
    assert task.score(stored.model()).scores == result.scores
    assert "over 3 groups" in run("data", "--run", "r").stdout


@pytest.mark.slow
def test_each_file_is_scored_or_named_and_names_stay_text():
    store(settings={"classes": "<b>[red]left,right"})
    write_folder(Path("data"), write_image, 0, 8)
    folder = Path("data/test")
    shutil.copytree(folder / "left", folder / "kitten")
    (folder / "left").rename(folder / "<b>[red]left")
    (folder / "right/<i>.png").write_text("no image")
    (folder / "notes.txt").write_text("no image")
    trained_model.write(trained_model.load_from_run("r", Path("runs")), Path("model"))
    result = neurofed.evaluate(folder, model="model", html="page.html")
    assert result.examples == 8
    assert result.left_out.keys() == {"notes.txt", "right/<i>.png", *(f"kitten/{n}.png" for n in (0, 2, 4, 6))}
    assert "<b>" not in (page := Path("page.html").read_text())
    assert "<i>" not in page
    done = run(str(folder), "--model", "model")
    assert done.exit_code == 0
    for text in ("'kitten' (4)", "right/<i>.png (", "notes.txt", "<b>[red]left", "the scores are too high"):
        assert text in done.stdout


@pytest.mark.slow
def test_progress_counts_each_file():
    store()
    write_folder(Path("data"), write_image, 2, 3)
    Path("data/test/left/0.png").write_text("no image")
    model, steps = trained_model.load_from_run("r", Path("runs")), []
    evaluation.evaluate_folder(
        model, model.predictor(), Path("data"), lambda total: contextlib.nullcontext(lambda: steps.append(total))
    )
    assert steps == [3, 3, 3]


@pytest.mark.slow
def test_a_folder_that_cannot_be_scored_is_refused_with_the_reason():
    store()
    write_folder(Path("data"), write_image, 2, 2)
    shutil.copytree("data/train/left", "other/cat")
    for path in Path("data/test").glob("*/*"):
        path.write_text("no image")
    for folder, kind, text in (
        ("absent", ConfigError, "there is no folder absent"),
        ("data/train/left", ConfigError, "has no labelled images: put them into a folder for each class"),
        ("data/train/left/0.png", ConfigError, "cannot read the folder"),
        ("other", ConfigError, "has the classes 'cat', but the model has 'left', 'right'"),
        ("data", DataError, "none of its 2 test files can be scored; test/left/0.png: cannot be read"),
    ):
        with pytest.raises(kind, match=text):
            neurofed.evaluate(folder, run="r")
    assert "exactly one of --run" in run("data").stderr
    assert "ends with .html" in str(run("data", "--run", "r", "--html", "--json").exception)


@pytest.mark.slow
def test_captions_get_cider_beside_a_constant_caption():
    store("video-captioning", {})
    write_folder(Path("data"), write_video, 2, 5)
    lines = Path("data/captions.csv").read_text().splitlines()
    Path("data/captions.csv").write_text("\n".join(lines[:-1]))
    result = neurofed.evaluate("data", run="r", html="page.html")
    assert result.left_out == {"test/left/4.avi": "it has no caption in captions.csv"}
    predictions = [p for p in neurofed.predict("data/test", run="r") if p.file.name != "4.avi"]
    references = [[("a", "digit", "moves", p.file.parent.name)] for p in predictions]
    ours = cider(CaptionCorpus([split_words(p.caption) for p in predictions], references))
    assert result.metrics == pytest.approx({"cider": ours, "cider/constant": 5.0})
    assert "no better than a constant caption" in dict(result.warnings)["baseline"]
    assert "favour the constant caption" in dict(result.warnings)["few-examples"]
    assert Path("page.html").read_text().count("<img") == 4


@pytest.mark.slow
@pytest.mark.parametrize("workload", ["super-resolution", "interpolation"])
def test_enlarged_images_get_psnr_beside_bicubic(workload):
    store(workload, {})
    write_folder(Path("data"), WRITERS[workload], 1, 1)
    Image.new("RGB", (48, 48), "grey").save("data/test/left/flat.png")
    result, stored = neurofed.evaluate("data", run="r", html="page.html"), neurofed.open_run("r")
    assert "no PSNR" in result.left_out["test/left/flat.png"]
    Path("data/test/left/flat.png").unlink()
    task = stored.task()
    task.use_own_data(OwnData(Path("data"), list_examples(Path("data"), Layout(("images",), by_class=False))))
    in_training = task.evaluate(stored.model())
    names = ["psnr-db", "psnr-db/bicubic", *(["psnr-db/shipped"] if workload == "super-resolution" else [])]
    assert result.metrics == pytest.approx({name: in_training[name] for name in names}, abs=0.01)
    assert result.accuracy is None
    assert Path("page.html").read_text().count("<img") == 1
    assert " dB, bicubic " in run("data", "--run", "r").stdout


@pytest.mark.parametrize(("psnr_db", "is_warned"), [(29.5, True), (29.999, False), (30.5, False)])
def test_a_model_that_is_worse_than_the_pretrained_one_gets_a_warning(psnr_db, is_warned):
    files = [ScoredFile("a.png", psnr_db, baseline=25.0, shipped=30.0)]
    warnings = dict(evaluation._warn_of_comparison(Comparison("psnr-db", "bicubic", "", files, "pretrained")))
    assert ("worse-than-start" in warnings) == is_warned
