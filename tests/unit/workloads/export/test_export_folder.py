"""The folder of an ONNX export gives the answers of `predict` where neither NeuroFed nor torch is installed."""

import io
import shutil
import subprocess
from pathlib import Path

import numpy as np
import pytest
from click.testing import CliRunner
from PIL import Image
from support.exported import list_constant_nodes, predict_alone, run_alone
from support.predict import stored_run
from support.pythons import find_python

import neurofed
from neurofed.cli import cli
from neurofed.errors import ConfigError
from neurofed.v1.control_pb2 import RunSpec
from workloads.export import classifier
from workloads.export.scaling import prepend_scaling

pytestmark = pytest.mark.slow
FOLDER = Path("m-onnx")
IMAGES = RunSpec(workload="image-classification", preset="tiny", settings={"fit": "stretch"})


@pytest.fixture(autouse=True)
def photos(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("mine").mkdir()
    rng = np.random.default_rng(0)
    for name, size in (("secret-tall.jpg", (70, 300)), ("secret-wide.png", (90, 11))):
        Image.fromarray(rng.integers(256, size=(5, 5, 3), dtype=np.uint8)).resize(size).save(f"mine/{name}")
    return sorted(Path("mine").iterdir())


def export(spec, *options):
    if not Path("runs/r").exists():
        stored_run(Path("runs"), "r", spec)
    return CliRunner().invoke(cli, ["export", "r", "--model", "m.onnx", *options], catch_exceptions=False)


def assert_same_answers(files):
    for answer, expected in zip(predict_alone(FOLDER, *files), neurofed.predict(files, run="r"), strict=True):
        found = {one["class"]: one["confidence"] for one in answer["classes"]}
        assert found == pytest.approx(dict(expected.scores), abs=1e-4)


def test_an_image_model_is_checked_on_the_users_files_but_keeps_none(photos):
    Path("mine/broken.png").write_text("no image")
    assert "checked on your files: the answers for 2 files differ" in export(IMAGES, "--check", "mine").stderr
    for file in (Path("m.onnx"), FOLDER, *FOLDER.rglob("*")):
        assert not file.stat().st_mode & 0o077
        assert file.is_dir() or b"secret-" not in file.read_bytes()
    assert_same_answers(photos)
    assert list_constant_nodes(FOLDER) == []
    done = run_alone(FOLDER, "--check", "mine/broken.png", photos[0])
    assert (done.returncode, len(done.stdout.splitlines())) == (1, 2)
    assert done.stderr.startswith("mine/broken.png: cannot be read as an image")


def test_an_export_prints_the_lines_of_predict_for_a_folder(photos):
    export(IMAGES)
    Path("mine/notes.txt").write_text("no image")
    shutil.copytree("mine", "elsewhere")
    for hidden in ("mine/@eaDir", "mine/.cache"):
        shutil.copytree("elsewhere", hidden)
    Path("mine/linked").symlink_to("../elsewhere")
    Path("elsewhere/back").symlink_to("../mine")
    done = run_alone(FOLDER, "mine")
    assert done.stdout == CliRunner().invoke(cli, ["predict", "mine", "--run", "r"]).stdout
    assert (done.returncode, len(done.stdout.splitlines())) == (0, 4)
    assert "left out 2 of 6 files" in done.stderr
    assert "the folder has no files that end with" in run_alone(FOLDER, FOLDER / "readers").stderr
    assert "does not read windows" in run_alone(FOLDER, "--window=1", "mine").stderr


@pytest.mark.parametrize("spec", [IMAGES, RunSpec(workload="super-resolution", preset="fast")])
def test_a_model_of_images_runs_on_the_python_of_a_jetson(spec):
    python = find_python("3.10")
    export(spec)
    done = subprocess.run(
        [python, FOLDER / "predict.py", "--check", "mine"], capture_output=True, text=True, check=False
    )
    assert (done.returncode, len(done.stdout.splitlines())) == (0, 3), done.stderr


def test_an_export_that_scales_in_another_way_is_not_written(monkeypatch):
    monkeypatch.setattr(classifier, "prepend_scaling", lambda *arguments: prepend_scaling(*arguments[:-1], "crop"))
    with pytest.raises(ConfigError, match=r"failed its check.*differs by .* points"):
        export(IMAGES)
    assert not list(Path().glob("m[.-]onnx"))


def test_only_an_earlier_export_is_replaced_and_other_files_in_it_stay():
    shutil.copytree("mine", FOLDER)
    with pytest.raises(ConfigError, match="m-onnx exists and is not an export"):
        export(IMAGES)
    (FOLDER / "samples").mkdir()
    (FOLDER / "samples/answers.json").write_text("[]")
    export(IMAGES)
    assert (FOLDER / "secret-tall.jpg").exists()
    assert run_alone(FOLDER, "--check").returncode == 0


def test_a_check_needs_onnx_and_files_of_the_model():
    Path("empty").mkdir()
    with pytest.raises(ConfigError, match="empty has no readable files"):
        export(IMAGES, "--check", "empty")
    assert "add --model FILE.onnx" in export(IMAGES, "--check", "mine", "--model", "m.nir").stderr


def test_an_event_model_reads_recordings():
    settings = {"classes": "left,right", "sensor": "40x30", "channels": "4"}
    export(RunSpec(workload="tclsta", preset="events", data="own", settings=settings))
    rng = np.random.default_rng(0)
    x, y, on = rng.integers((40, 30, 2), size=(3000, 3)).T
    np.savez("take.npz", x=x, y=y, t=np.arange(3000), p=on)
    assert_same_answers([Path("take.npz")])


def test_an_upscaler_removes_noise_and_joins_its_tiles():
    export(RunSpec(workload="super-resolution", preset="fast"))
    ramp = np.linspace(80, 170, 600)[:, None] + np.zeros((21, 1, 3))
    noisy = (ramp + np.random.default_rng(0).normal(0, 25, ramp.shape)).clip(0, 255).astype(np.uint8)
    Image.fromarray(noisy).save("noisy.png")
    (answer,) = predict_alone(FOLDER, Path("noisy.png"))
    found = np.asarray(Image.open(answer["result"]), int)
    expected = np.asarray(Image.open(io.BytesIO(neurofed.predict("noisy.png", run="r")[0].png)))
    assert np.abs(found - expected).mean() < 0.02
    assert found.std(0).mean() < 10
    assert "File exists" in run_alone(FOLDER, "noisy.png").stderr
    run_alone(FOLDER, "mine")
    run_alone(FOLDER, "mine")
    assert len(list(Path("mine").iterdir())) == 4  # no result is enlarged again
