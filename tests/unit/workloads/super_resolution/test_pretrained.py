import hashlib
from dataclasses import replace
from pathlib import Path

import numpy as np
import onnxruntime
import pytest
import torch
from click.testing import CliRunner
from PIL import Image
from support.pictures import read_pixels
from support.predict import stored_run

import neurofed
from neurofed.cli import cli
from neurofed.errors import ConfigError
from neurofed.events.fold import fold_all
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.monitor_pb2 import Event, RunSubmitted
from workloads import registry
from workloads.readers.images import to_bytes
from workloads.super_resolution import WORKLOAD
from workloads.super_resolution.common.inference import enlarge_image, suppress_grain
from workloads.super_resolution.common.pretrained import FAST_NETWORKS, PHOTOS, STUDENTS, resolve_path
from workloads.super_resolution.distilled.photo_student import load_student
from workloads.super_resolution.distilled.teacher import load_teacher
from workloads.super_resolution.loading import load_network
from workloads.super_resolution.photos import images
from workloads.super_resolution.photos.degradation import compress_jpeg
from workloads.super_resolution.photos.latent import to_latent
from workloads.super_resolution.photos.quality import measure_psnr
from workloads.super_resolution.photos.resize import enlarge, shrink
from workloads.super_resolution.photos.upsampling import upsample_bicubic
from workloads.training.parameters import state_arrays

LOW = images.generate_leaves(0, 0, 32)[:22, :30]


@pytest.fixture
def student():
    return load_student(resolve_path(STUDENTS[4], "student"))


@pytest.fixture(autouse=True)
def photo(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Image.fromarray(LOW).save("photo.jpg")


def upscale(*arguments):
    return CliRunner().invoke(cli, ["upscale", *arguments])


@pytest.mark.slow
@pytest.mark.parametrize("scale", STUDENTS)
def test_a_student_beats_bicubic_on_clean_and_degraded_photos_that_it_has_not_seen(scale):
    enlarger = load_student(resolve_path(STUDENTS[scale], "student")).build_enlarger()

    def gain(low, photo):
        return measure_psnr(enlarger(low), photo) - measure_psnr(enlarge(low, scale), photo)

    clean_gains, degraded_gains = [], []
    for _, whole in images.iter_package_photos("test"):
        photo = whole[: len(whole) // 4 * 4, : whole.shape[1] // 4 * 4]
        low = shrink(photo, scale)
        clean_gains.append(gain(low, photo))
        noisy = to_bytes(low + np.random.default_rng(0).normal(0, 5, low.shape))
        degraded_gains.append(gain(compress_jpeg(noisy, 60), photo))
    assert np.mean(clean_gains) > 1
    assert np.mean(degraded_gains) > 0.1
    assert scale == 2 or min(degraded_gains) > 0  # at x2, the fur of the cat loses 0.2 dB


def test_a_sky_gets_no_grain(student):
    sky = (np.indices((24, 24)).sum(0)[..., None] // 3 + [90, 140, 200]).astype(np.uint8)
    for network in (student.enlarge, suppress_grain(lambda noise, y: y + 0.05 * noise)):
        assert np.std(enlarge_image(network, sky) - upsample_bicubic(sky)) < 0.25


@pytest.mark.slow
@pytest.mark.parametrize(("scale", "halve"), [(4, False), (4, True), (2, False)])
def test_tiles_have_no_seams(scale, halve):
    low = images.generate_leaves(0, 0, 256 // scale)[:-3, :31]
    enlarger = replace(load_student(resolve_path(STUDENTS[scale], "student")).build_enlarger(), halve=halve)
    whole = enlarger(low)
    assert whole.shape == (enlarger.factor * len(low), enlarger.factor * 31, 3)
    assert np.abs(replace(enlarger, tile=32)(low) - whole).mean() < 0.02


@pytest.mark.slow
@pytest.mark.parametrize(
    ("option", "name"),
    [
        *((f"--scale={scale}", name) for scale, name in FAST_NETWORKS.items()),
        *((f"--model={name}", name) for name in (*STUDENTS.values(), PHOTOS)),
    ],
)
def test_onnx_computes_the_same_picture(option, name):
    assert upscale("--onnx", "model.onnx", option).exit_code == 0
    session = onnxruntime.InferenceSession("model.onnx", providers=["CPUExecutionProvider"])

    def run(low):
        (found,) = session.run(["enlarged"], {"image": low.transpose(2, 0, 1)[None].astype(np.float32) / 255})
        return 255 * found[0].transpose(1, 2, 0)

    enlarger, low = load_network(name).build_enlarger(), LOW[:20, :28]
    assert run(LOW[:7, :9]).shape == (7 * enlarger.scale, 9 * enlarger.scale, 3)
    difference = np.abs(run(low) - enlarger(low).clip(0, 255))
    assert np.median(difference) < 1e-3, "rounding may flip single spikes"
    assert difference.mean() < 0.2


@pytest.mark.slow
def test_a_run_starts_from_the_shipped_student(student):
    task = WORKLOAD.prepare(WORKLOAD.settings("photos", {}), 0)
    task.calibrate(model := task.build_model())
    torch.testing.assert_close(model.state_dict(), student.state_dict())
    other = WORKLOAD.prepare(WORKLOAD.settings("photos", {"width": "16"}), 0)
    with pytest.raises(ConfigError, match="'width' is 16, but the network's file has 48"):
        other.calibrate(other.build_model())


@pytest.mark.parametrize(
    ("settings", "message"), [({"student": STUDENTS[2]}, "got one for 2"), ({"bands": "false"}, "'bands' is False")]
)
def test_a_run_refuses_a_student_that_does_not_fit(settings, message):
    task = WORKLOAD.prepare(WORKLOAD.settings("photos", settings), 0)
    with pytest.raises(ConfigError, match=message):
        task.calibrate(task.build_model())


@pytest.mark.parametrize(
    ("kind", "name", "digest"),
    [
        ("teacher", PHOTOS, "9c5cea66a18c2cf5"),
        ("student", PHOTOS, "0e0bac2a21ae0b8e"),
        ("student", STUDENTS[2], "81e694fdf6d073db"),
        ("student", STUDENTS[4], "60df8e96c506b78a"),
    ],
)
def test_a_shipped_name_keeps_its_weights(kind, name, digest):
    path = resolve_path(name, kind)
    network = load_teacher(path) if kind == "teacher" else load_student(path).unet
    weights = b"".join(tensor.numpy().tobytes() for _, tensor in sorted(network.state_dict().items()))
    assert hashlib.sha256(weights).hexdigest().startswith(digest), "new weights need a new name"


@pytest.mark.parametrize(("scale", "digest"), [(2, "fec8634580efb201"), (4, "0010bcf28308fe61")])
def test_a_fast_network_keeps_its_file(scale, digest):
    content = resolve_path(FAST_NETWORKS[scale], "student").read_bytes()
    assert hashlib.sha256(content).hexdigest().startswith(digest), "new weights need a new name"


def test_a_run_of_version_0_2_keeps_the_weights_that_it_began_with():
    submitted = RunSubmitted(spec=RunSpec(workload="super-resolution", preset="photos"), version="0.2.0")
    task = WORKLOAD.prepare(registry.read_settings(fold_all([Event(seq=1, run_submitted=submitted)]).spec), 0)
    task.calibrate(model := task.build_model())
    torch.testing.assert_close(model.state_dict(), load_student(resolve_path(PHOTOS, "student")).state_dict())


@pytest.mark.slow
def test_a_run_can_start_from_a_student_without_bands():
    earlier = load_student(resolve_path(PHOTOS, "student"))
    task = WORKLOAD.prepare(WORKLOAD.settings("photos", {"student": PHOTOS}), 0)
    task.calibrate(from_file := task.build_model())
    from_initial = task.load_model(task.upgrade_weights(state_arrays(earlier)))
    for model in (from_file, from_initial):
        assert np.median(np.abs(task.enlarger(model)(LOW) - earlier.build_enlarger()(LOW))) < 1e-3


@pytest.mark.slow
@pytest.mark.parametrize("preset", ["photos", "fast"])
def test_the_model_of_such_a_run_leaves_as_a_file(preset):
    stored_run(Path("runs"), "mine", RunSpec(workload="super-resolution", preset=preset))
    assert upscale("photo.jpg", "--run", "mine", "--onnx", "mine.onnx").exit_code == 0
    CliRunner().invoke(cli, ["export", "mine", "--model", "model"])
    assert read_pixels(neurofed.predict("photo.jpg", model="model")[0].png) == read_pixels(
        Path("photo-x4.png").read_bytes()
    )


@pytest.mark.slow
def test_a_prediction_has_the_bits_of_a_training_step():
    student = load_student(resolve_path(STUDENTS[4], "student"))
    y = to_latent(enlarge(LOW, 4))
    with torch.no_grad():
        predicted = student.enlarge(y, y)
    assert torch.equal(predicted, student.enlarge(y, y))
