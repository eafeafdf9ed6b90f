"""The model of a user's package takes arrays and its own files, and exports to each format."""

import runpy
import sys
from pathlib import Path

import numpy as np
import pytest
import torch
from support.common import need
from support.plugin_package import install_owls

import neurofed
from neuro_engine.nir_io import from_nir
from neurofed.errors import ConfigError
from server.web.upload_process import answer_file

pytestmark = pytest.mark.slow
PACKAGE = """import sys
import numpy as np
from torch import nn
import neurofed
from neuro_engine.layers import Readout, SpikingLinear

def create_model():
    return nn.Sequential(SpikingLinear(4, 16), Readout(16, 2))

def load(folder):
    x = np.load(folder / "x.npy")
    return x, (x[:, :, 0].mean(1) > 1).astype(int)

def read(path):
    if not path.stat().st_size:
        sys.exit("empty")
    return np.loadtxt(path, delimiter=",")

WORKLOAD = neurofed.define_workload(create_model, load=load, classes=["calm", "worn"], name="owls", {options})
"""
INPUTS = 2 * np.random.default_rng(0).random((40, 6, 4), np.float32)
SHAPE = "input_shape=(6, 4)"


class Everyone:
    """A run with a strategy object trains in this process, which is quicker."""

    def select_clients(self, clients, round):
        return clients


OPTIONS = {"data": {"site": "parts"}, "strategy": Everyone()}


@pytest.fixture
def train(tmp_path, monkeypatch):
    def train(options, rounds=1, progress=False):
        package = install_owls(tmp_path / "site", monkeypatch)
        (package / "__init__.py").write_text(PACKAGE.format(options=options))
        Path("parts/worker-0").mkdir(parents=True)
        np.save("parts/worker-0/x.npy", INPUTS)
        from owls import WORKLOAD

        return neurofed.run(WORKLOAD, workers=1, rounds=rounds, run_id="r", progress=progress, **OPTIONS)

    monkeypatch.chdir(tmp_path)
    yield train
    sys.modules.pop("owls", None)


def list_confidences(predictions):
    return np.array([[dict(one.scores)[name] for name in ("calm", "worn")] for one in predictions])


def compute_confidences(run):
    """With the user's own module, which takes the time steps first."""
    from owls import create_model

    with torch.no_grad():
        scores = run.load_into(create_model()).eval()(torch.from_numpy(INPUTS[:5]).transpose(0, 1))
    assert scores.std(0).min() > 0, "the examples must have different answers"
    return scores.float().softmax(1).numpy()


def test_a_workload_with_only_load_predicts_on_arrays(train):
    run = train(SHAPE)
    expected = compute_confidences(run)
    model = neurofed.open_run(run.folder).export("m.safetensors")
    np.save("one.npy", INPUTS[0])
    for given in (INPUTS[:5], torch.tensor(INPUTS[:5]), list(INPUTS[:5].astype(float)), ["one.npy", *INPUTS[1:5]]):
        assert list_confidences(neurofed.predict(given, model=model)) == pytest.approx(expected, abs=1e-3)
    (one,) = neurofed.predict(INPUTS[1], run=run)
    assert (str(one.file), list_confidences([one])[0]) == ("inputs[0]", pytest.approx(expected[1], abs=1e-3))

    wrong = [INPUTS[0].T, INPUTS[0, 0], INPUTS[0, :, :3], INPUTS[0] * np.nan]
    errors = [one.error for one in neurofed.predict(wrong, run=run)]
    assert all("expected one example of the shape (6, 4)" in error for error in errors[:3]), errors
    assert "not finite" in errors[3]


def test_a_workload_with_only_load_exports_graphs(train):
    runtime, nir = need("onnxruntime", "onnx"), need("nir", "interop")
    run = neurofed.open_run(train(SHAPE).folder)
    expected = compute_confidences(run)
    (confidences,) = runtime.InferenceSession(run.export("m.onnx")).run(None, {"inputs": INPUTS[:5]})
    assert confidences == pytest.approx(expected, abs=0.01)
    graph = nir.read(run.export("m.nir"))
    with torch.no_grad():
        scores = from_nir(graph).eval()(torch.from_numpy(INPUTS[:5]).transpose(0, 1))
    assert scores.float().softmax(1).numpy() == pytest.approx(expected, abs=0.01)


def test_a_model_without_classes_has_a_model_file(train):
    loss = "loss=lambda scores, targets: ((scores[:, 0] - targets) ** 2).mean()"
    run = train(f"{loss}, test=(np.ones((4, 6, 4)), np.arange(4) / 3)")
    with pytest.raises(ConfigError, match=r"cannot read files.*run\.model\(\)"):
        neurofed.predict(INPUTS, model=run.export("m.safetensors"))


@pytest.mark.parametrize(("files", "others"), [("", ["notes.txt"]), (", files='.CSV'", [])])
def test_read_gets_its_own_files(train, files, others):
    run = train(f"{SHAPE}, read=read{files}")
    (folder := Path("new")).mkdir()
    for number in range(5):
        np.savetxt(folder / f"{number}.csv", INPUTS[number], delimiter=",")
    (folder / "empty.csv").touch()
    (folder / "notes.txt").write_text("six rows each")
    predictions = neurofed.predict(folder, model=run.export("m.safetensors"))
    assert list_confidences(predictions[:5]) == pytest.approx(compute_confidences(run), abs=1e-3)
    assert [one.file.name for one in predictions[5:]] == ["empty.csv", *others]
    assert all(one.error.startswith("the workload's read= failed: ") for one in predictions[5:])
    best = answer_file(run.folder, folder / "0.csv")["classes"][0]  # "Try the model"
    assert (best["class"], best["confidence"]) == predictions[0].scores[0]


def test_a_resumed_run_has_models_of_both_versions_of_its_package(train):
    def stop(_row):
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        train(f"{SHAPE}, read=read", rounds=3, progress=stop)
    np.savetxt("new.csv", INPUTS[0], delimiter=",")
    (before,) = neurofed.predict("new.csv", run="r@1")
    source = Path("site/owls/__init__.py")
    source.write_text(source.read_text().replace("return np.loadtxt", "return 0.25 * np.loadtxt"))
    del sys.modules["owls"]
    from owls import WORKLOAD

    neurofed.run(WORKLOAD, resume="r", progress=False, **OPTIONS)
    assert neurofed.predict("new.csv", run="r@1") == [before]
    from_file, from_array = neurofed.predict(["new.csv", 0.25 * INPUTS[0]], run="r@3")
    assert from_file.scores == from_array.scores


@pytest.mark.parametrize("files", ["wav", [], [".wav", "*"], 3])
def test_files_are_a_kind_or_endings(files):
    with pytest.raises(ConfigError, match=r"files: expected .* or endings"):
        neurofed.define_workload(list, load=list, read=list, input_shape=(2,), files=files)


def test_the_example_tells_whistles_apart(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    runpy.run_path(str(Path(__file__).parents[4] / "examples/sounds.py"), run_name="__main__")
    answers = [line.split() for line in capsys.readouterr().out.splitlines() if line.startswith("whistles/new")]
    assert [(file.split("/")[2], label) for file, label, _ in answers] == [
        (name, f"{name},") for name in ("falling", "falling", "rising", "rising")
    ]
