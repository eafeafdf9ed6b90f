"""The settings `fit` and `colour` reach training, and stay with the model in its file."""

from dataclasses import replace

import numpy as np
import pytest
import torch
from PIL import Image
from support.common import need

from workloads import registry
from workloads.own_data import OwnData, list_examples
from workloads.prediction import model_file
from workloads.training.parameters import state_arrays
from workloads.video_captioning.datasets import FrameSampler


def write_scene(path):
    """A grey frame of 2:1 with a red lamp at its side, as an image or a video."""
    frame = np.full((64, 128, 3), 100, np.uint8)
    frame[:, :24] = (255, 0, 0)
    path.parent.mkdir(parents=True, exist_ok=True)
    if path.suffix != ".mp4":
        Image.fromarray(frame).save(path)
        return path
    av = need("av", "video")
    with av.open(str(path), "w") as container:
        stream = container.add_stream("mpeg4", 10)
        stream.height, stream.width = frame.shape[:2]
        for _ in range(4):
            container.mux(stream.encode(av.VideoFrame.from_ndarray(frame, format="rgb24")))
        container.mux(stream.encode())
    return path


def store_and_load(folder, name, settings, task, **changes):
    model = model_file.TrainedModel(name, settings, "tiny", 0, "", state_arrays(task.build_model()), "run", 1)
    model_file.write(replace(model.make_standalone(model.reading(task)), **changes), folder / "model.safetensors")
    return model_file.read(folder / "model.safetensors").predictor()


@pytest.mark.parametrize(
    ("name", "ending", "others"),
    [("image-classification", ".png", {}), ("tclsta", ".mp4", {"colour": "true", "size": "104"})],
)
@pytest.mark.parametrize("fit", ["crop", "pad"])
def test_a_stored_model_reads_files_as_its_training_did(tmp_path, name, ending, others, fit):
    trained, path = (write_scene(tmp_path / "data" / split / "a" / f"0{ending}") for split in ("train", "test"))
    trained.write_bytes(trained.read_bytes() + bytes(8))  # a copy of a training file is not tested on
    workload = registry.load(name)
    settings = workload.settings("tiny", {"data": "own", "classes": "a,b", "fit": fit, **others})
    task = workload.prepare(settings, 0)
    task.use_own_data(OwnData(tmp_path / "data", list_examples(tmp_path / "data", settings.takes)))
    (batch,) = task.test_batches()
    red, green = batch.inputs[0, 0, :2]
    assert ((red - green).max() > 0.5) == (fit == "pad")
    predictor = store_and_load(tmp_path, name, settings, task)
    assert torch.equal(predictor.input_spec.read(path), batch.inputs)
    assert predictor.predict(path).label in ("a", "b")


@pytest.mark.slow
def test_a_captioning_model_sees_colour_and_the_whole_frame(tmp_path):
    path, workload = write_scene(tmp_path / "a.mp4"), registry.load("video-captioning")
    settings = workload.settings("tiny", {"fit": "pad", "colour": "true"})
    frame = FrameSampler.from_settings(settings)(path)[0]
    assert frame[[0, len(frame) // 2], 0] == pytest.approx(np.array([(0, 0, 0), (255, 0, 0)]), abs=12)
    assert not store_and_load(tmp_path, "video-captioning", settings, workload.prepare(settings, 0)).predict(path).error


def test_a_model_file_of_an_earlier_version_reads_the_new_formats(tmp_path):
    workload = registry.load("image-classification")
    settings = workload.settings("tiny", {"data": "own", "classes": "a,b"})
    task = workload.prepare(settings, 0)
    predictor = store_and_load(tmp_path, "image-classification", settings, task, endings=(".jpg", ".png"))
    assert not predictor.predict(write_scene(tmp_path / "a.ppm")).error
