"""Single files reach a trained model as the examples of its training did."""

from __future__ import annotations

import os
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import torch
from support.common import clip_inputs, need
from support.events import aedat3
from support.pictures import pictures
from support.predict import film

from neuro_engine.chip import Chip
from neuro_engine.chip.schema import MembranePolicy
from neuro_engine.kernels import native
from neuro_engine.layers import Chain
from neuro_engine.trace import TensorClass, Trace
from neurofed.errors import CheckpointError, ConfigError
from workloads import image_classification, registry, tclsta, video_classification
from workloads.data.synthetic.moving_actions import CLASSES
from workloads.own_data import OwnData, list_examples
from workloads.prediction import ClassifiesFiles
from workloads.prediction.chip_cost import prediction_cost
from workloads.prediction.predictor import Predictor
from workloads.training.parameters import state_arrays

REAL_CLIPS = Path(os.environ.get("NEUROFED_DATA", "absent")) / "video" / "ucf101_clips"
CHIP = Chip.load("core20_28nm")


def prepare(workload, **settings):
    return workload.WORKLOAD.prepare(workload.WORKLOAD.settings("tiny", settings), 0)


def brought(task, folder, workload):
    own = OwnData(folder, list_examples(folder, registry.find_layout(workload.WORKLOAD.presets["tiny"])))
    task.use_own_data(own)
    return own


def inputs_of(task, paths):
    return torch.cat([task.file_input().read(path) for path in paths], dim=1)


def test_a_picture_is_read_as_in_training(tmp_path):
    task = prepare(image_classification, data="own", classes="blue,red")
    own = brought(task, pictures(tmp_path, "blue red", 20), image_classification)
    (batch,) = task.test_batches()
    assert own.test
    assert torch.equal(inputs_of(task, [tmp_path / example.path for example in own.test]), batch.inputs)


def test_a_recording_is_read_as_in_training(tmp_path):
    for name, way in (("left", -1), ("right", 1)):
        (tmp_path / name).mkdir()
        for start in range(10):
            events = [(1000 * t, (start + way * t) % 64, row, t % 2) for t in range(40) for row in range(10, 50, 2)]
            (tmp_path / name / f"{start}.aedat").write_bytes(aedat3(events))
    task = prepare(tclsta, data="own", classes="left,right", sensor="64x64")
    own = brought(task, tmp_path, tclsta)
    (batch,) = task.test_batches()
    assert own.test
    assert torch.equal(inputs_of(task, [tmp_path / example.path for example in own.test]), batch.inputs)


@pytest.mark.skipif(not REAL_CLIPS.is_dir(), reason="needs the clips of UCF101 in NEUROFED_DATA")
@pytest.mark.parametrize("motion", ["events", "dis"])
def test_a_real_clip_is_read_as_in_training(motion):
    need("av", "video")
    task = prepare(tclsta, data="own", classes="Archery,Diving", motion=motion)
    own = brought(task, REAL_CLIPS, tclsta)
    inputs = clip_inputs(task.data.train, [0, 1])
    seen = inputs_of(task, [REAL_CLIPS / example.path for example in own.train[:2]])
    assert torch.equal(seen, torch.from_numpy(inputs))


@pytest.mark.parametrize("size", [17, 34])
def test_a_recording_of_nmnist_is_read_as_in_training(tmp_path, size):
    events = np.random.default_rng(0).integers(0, (34, 34, 2, 200), (300, 4))
    for split in ("Train", "Test"):
        (tmp_path / split / "3").mkdir(parents=True)
        content = b"".join(
            bytes([x, y, on << 7, 0, time]) for x, y, on, time in events[events[:, 3].argsort()].tolist()
        )
        (tmp_path / split / "3" / "1.bin").write_bytes(content)
    task = prepare(tclsta, data="nmnist", folder=str(tmp_path), size=str(size))
    (batch,) = task.test_batches()
    reading = task.file_input()
    assert torch.equal(reading.read(tmp_path / "Test" / "3" / "1.bin"), batch.inputs)
    assert reading.settings.folder == ""
    alone = tclsta.WORKLOAD.prepare(reading.settings, 0)
    assert alone.classes == task.classes
    assert torch.equal(alone.file_input().read(tmp_path / "Test" / "3" / "1.bin"), batch.inputs)


def test_small_frames_of_gestures_are_refused(tmp_path):
    task = prepare(tclsta, data="dvs-gesture", folder=str(tmp_path), size="16")
    with pytest.raises(ConfigError, match="at least 27 pixels, got 16"):
        task.file_input()


@pytest.mark.parametrize("workload", [video_classification, tclsta])
def test_a_film_of_a_generated_clip_is_nearly_that_clip(tmp_path, workload):
    need("av", "video")
    task = prepare(workload)
    batch = next(task.test_batches())
    frames = (batch.inputs[:, 0, 0].clamp(0, 1) * 255).round().byte().numpy()
    film(tmp_path / "clip.avi", frames)
    seen = task.file_input().read(tmp_path / "clip.avi")
    assert seen.shape == batch.inputs[:, :1].shape
    assert (seen[:, :, 0] - batch.inputs[:, :1, 0].clamp(0, 1)).abs().max() < 0.01
    assert (seen != batch.inputs[:, :1].clamp(0, 1)).float().mean(dim=(0, 1, 3, 4))[1:].sum() < 0.05
    assert task.file_input().classes == CLASSES


@pytest.mark.slow
def test_predictions_are_those_of_the_evaluation(tmp_path):
    task = prepare(image_classification, data="own", classes="blue,green,red")
    own = brought(task, pictures(tmp_path, "blue green red", 30), image_classification)
    model = task.build_model()
    task.calibrate(model)
    predictor = Predictor(task, task.file_input(), state_arrays(model), CHIP)
    predictions = [predictor.predict(tmp_path / example.path) for example in own.test]
    right = [prediction.label == example.label for prediction, example in zip(predictions, own.test, strict=True)]
    assert np.mean(right) == task.evaluate(model)["accuracy"]
    assert all(sum(confidence for _, confidence in p.scores) == pytest.approx(1) for p in predictions)
    assert all(p.confidence == max(confidence for _, confidence in p.scores) for p in predictions)
    assert all(p.chip_s > 0 and p.energy_j > 0 for p in predictions)


@pytest.mark.slow
def test_weights_of_another_network_are_refused():
    one, other = prepare(image_classification), prepare(image_classification, channels="3")
    with pytest.raises(CheckpointError, match="the weights do not fit"):
        Predictor(one, one.file_input(), state_arrays(other.build_model()), CHIP)


@pytest.mark.parametrize("workload", [image_classification, tclsta, video_classification])
def test_workloads_that_classify_say_so(workload):
    assert isinstance(prepare(workload), ClassifiesFiles)


@pytest.mark.slow
def test_a_prediction_stores_no_membranes_and_runs_once():
    task = prepare(image_classification)
    model, trace = task.build_model(), Trace()
    trace.steps, trace.samples = 1, 1
    with torch.no_grad(), model.recording(trace):
        model(next(task.test_batches()).inputs[:, :1])
    recomputing = replace(CHIP, policy=replace(CHIP.policy, membrane=MembranePolicy.RECOMPUTE))
    bill = prediction_cost(trace, CHIP)
    assert bill == prediction_cost(trace, recomputing)
    readout = task.file_input().classes
    assert bill.dram_writes[TensorClass.MEMBRANE] <= 2 * CHIP.dram.burst_bytes * len(readout)
    assert trace.count("conv1", next(iter(trace))[1]).writes[TensorClass.MEMBRANE].elements  # the trace is unchanged


@pytest.mark.slow
def test_files_that_cannot_be_read_have_a_reason(tmp_path):
    task = prepare(image_classification)
    predictor = Predictor(task, task.file_input(), state_arrays(task.build_model()), CHIP)
    (tmp_path / "clip.MP4").write_bytes(b"film")
    (tmp_path / "broken.png").write_bytes(b"no picture")
    (tmp_path / "empty").mkdir()
    for name, reason in {
        "clip.MP4": "this model classifies images, got a file that ends with .mp4",
        "broken.png": "cannot be read as an image: unknown format; save it as PNG",
        "empty": "the folder has no images that end with .apng",
        "absent.png": "No such file or directory",
    }.items():
        prediction = predictor.predict(tmp_path / name)
        assert prediction.error.startswith(reason)
        assert (prediction.label, prediction.confidence) == ("", 0.0)


@pytest.mark.slow
def test_an_unknown_ending_is_no_reason_to_refuse_a_picture(tmp_path: Path) -> None:
    task = prepare(image_classification)
    predictor = Predictor(task, task.file_input(), state_arrays(task.build_model()), CHIP)
    (pictures(tmp_path, "red", 1) / "red" / "0-000.png").rename(tmp_path / "IMG 0001")
    assert predictor.predict(tmp_path / "IMG 0001").label


@pytest.mark.slow
@pytest.mark.skipif(native.library() is None, reason="no kernels for this machine and no compiler")
def test_a_predictor_counts_in_one_call_and_takes_new_weights(tmp_path, monkeypatch):
    task = prepare(image_classification)
    file = next(path for path in pictures(tmp_path, "blue", 1).rglob("*") if path.is_file())
    task.calibrate(model := task.build_model())
    monkeypatch.delattr(Chain, "forward")
    predictor = Predictor(task, task.file_input(), state_arrays(task.build_model()), CHIP)
    before = predictor.predict(file)
    weights = {name: -x for name, x in state_arrays(model).items()}
    predictor.load_weights(weights)
    assert predictor.predict(file) == Predictor(task, task.file_input(), weights, CHIP).predict(file) != before
    assert before.energy_j > 0
