from pathlib import Path

import numpy as np
import onnxruntime
import pytest
import torch
from click.testing import CliRunner
from PIL import Image
from support_predict import stored_run

import neurofed
from neurofed.cli import cli
from neurofed.errors import ConfigError
from neurofed.v1.control_pb2 import RunSpec
from workloads.super_resolution import WORKLOAD
from workloads.super_resolution.__main__ import score_method
from workloads.super_resolution.inference import enlarge_image, suppress_grain
from workloads.super_resolution.networks.upsampling import upsample_bicubic
from workloads.super_resolution.photo_student import load_student
from workloads.super_resolution.photos import images
from workloads.super_resolution.pretrained import PHOTOS, resolve_path

LOW = images.generate_leaves(0, 0, 32)[:22, :30]


@pytest.fixture
def student():
    return load_student(resolve_path(PHOTOS, "student"))


@pytest.fixture(autouse=True)
def photo(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Image.fromarray(LOW).save("photo.jpg")


def upscale(*arguments):
    return CliRunner().invoke(cli, ["upscale", *arguments])


def test_the_student_gains_a_decibel_on_photos_that_it_has_not_seen(student):
    photos = [photo for _, photo in images.iter_package_photos("test")]
    assert score_method(student.enlarge, photos)["psnr-db"] > score_method(None, photos)["psnr-db"] + 1


def test_a_sky_gets_no_grain(student):
    sky = (np.indices((24, 24)).sum(0)[..., None] // 3 + [90, 140, 200]).astype(np.uint8)
    for network in (student.enlarge, suppress_grain(lambda noise, y: y + 0.05 * noise)):
        assert np.std(enlarge_image(network, sky) - upsample_bicubic(sky)) < 0.25


def test_tiles_have_no_seams(student):
    low = images.generate_leaves(0, 0, 64)
    assert np.abs(enlarge_image(student.enlarge, low, tile=32) - enlarge_image(student.enlarge, low)).mean() < 0.02


def test_a_photo_needs_no_option_and_nothing_is_overwritten():
    assert upscale("photo.jpg").stdout == "photo-x4.png: 120x88\n"
    Path("photo-x4.png").write_text("mine")
    assert "exists already" in upscale(".").stderr
    assert Path("photo-x4.png").read_text() == "mine"


def test_a_folder_is_enlarged_in_spite_of_a_broken_file():
    Path("in/May").mkdir(parents=True)
    Path("in/broken.png").write_text("no picture")
    for name in ("a.jpg", "a.png"):
        Image.fromarray(LOW).save(f"in/May/{name}")
    done = upscale("in", "-o", "large")
    assert done.stdout.splitlines() == ["large/May/a-x4.png: 120x88", "large/May/a-2-x4.png: 120x88"]
    assert str(done.exception) == "1 of 3 images could not be enlarged"


def test_onnx_computes_the_same_picture(student):
    assert upscale("--onnx", "x4.onnx").exit_code == 0
    session = onnxruntime.InferenceSession("x4.onnx", providers=["CPUExecutionProvider"])
    (found,) = session.run(["enlarged"], {"image": LOW.transpose(2, 0, 1)[None].astype(np.float32) / 255})
    difference = np.abs(255 * found[0].transpose(1, 2, 0) - enlarge_image(student.enlarge, LOW).clip(0, 255))
    assert np.median(difference) < 1e-3, "rounding may flip single spikes"
    assert difference.mean() < 0.2


def test_a_run_starts_from_the_shipped_student(student):
    task = WORKLOAD.prepare(WORKLOAD.settings("photos", {}), 0)
    task.calibrate(model := task.build_model())
    torch.testing.assert_close(model.state_dict(), student.state_dict())
    other = WORKLOAD.prepare(WORKLOAD.settings("photos", {"width": "16"}), 0)
    with pytest.raises(ConfigError, match="'width' is 16, but the student's file has 48"):
        other.calibrate(other.build_model())


def test_the_model_of_such_a_run_leaves_as_a_file():
    stored_run(Path("runs"), "mine", RunSpec(workload="super-resolution", preset="photos"))
    assert upscale("photo.jpg", "--run", "mine", "--onnx", "mine.onnx").exit_code == 0
    CliRunner().invoke(cli, ["export", "mine", "--model", "model"])
    assert neurofed.predict("photo.jpg", model="model")[0].png == Path("photo-x4.png").read_bytes()
