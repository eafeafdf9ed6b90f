"""The denoiser, and what each interface does with a noisy photo."""

import base64
import io

import numpy as np
import pytest
from click.testing import CliRunner
from PIL import Image, ImageDraw, ImageFont
from support.exported import predict_alone
from support.predict import stored_run

import neurofed
from neurofed.cli import cli
from neurofed.v1.control_pb2 import RunSpec
from server.web.upload_process import answer_file
from worker.serving.model import MODEL_FILE, ServedModel
from workloads.readers import denoising
from workloads.readers.denoising import measure_noise, prepare_input
from workloads.readers.images import to_bytes
from workloads.super_resolution.photos.pages import generate_page
from workloads.super_resolution.photos.quality import measure_psnr
from workloads.super_resolution.photos.resize import enlarge, shrink


def draw_discs(side):
    image, rng = Image.new("RGB", (side, side), (110, 120, 130)), np.random.default_rng(0)
    for x, y in rng.integers(side, size=(8, 2)):
        ImageDraw.Draw(image).ellipse((x, y, x + side // 4, y + side // 5), tuple(rng.integers(70, 190, 3).tolist()))
    return np.asarray(image)


def add_noise(image, level):
    return to_bytes(image + level * np.random.default_rng(1).standard_normal(image.shape))


@pytest.mark.parametrize("level", [0, 5, 20])
@pytest.mark.parametrize("channels", [np.s_[:], 0])
def test_the_level_of_white_noise_is_found_inside_a_black_frame(level, channels):
    noisy = add_noise(draw_discs(96)[..., channels], level)
    noisy[:30] = 0
    assert measure_noise(noisy) == pytest.approx(level, rel=0.25, abs=0.1)


@pytest.mark.parametrize("shape", [(1, 1, 3), (7, 30, 3), (9, 9), (33, 41, 3)])
@pytest.mark.parametrize("denoise", [None, True])
def test_an_image_without_noise_stays_as_it_is(shape, denoise):
    image = np.full(shape, 90, np.uint8)
    image[:, shape[1] // 2 :] = 200
    np.testing.assert_array_equal(prepare_input(image, denoise), image)


@pytest.mark.parametrize("denoise", [None, True])
def test_tiles_leave_no_seams_and_grey_stays_grey(monkeypatch, denoise):
    noisy = add_noise(draw_discs(50)[:37], 15)
    whole = prepare_input(noisy, denoise)
    monkeypatch.setattr(denoising, "_TILE", 16)
    assert np.abs(prepare_input(noisy, denoise).astype(int) - whole).max() <= 1
    grey = prepare_input(noisy[..., [0, 0, 0]], denoise)
    np.testing.assert_array_equal(grey, prepare_input(noisy[..., 0], denoise)[..., None].repeat(3, 2))


def read(file):
    with Image.open(file) as image:
        return np.asarray(image)


def draw_small_print(background):
    image = Image.new("RGB", (96, 96), (background,) * 3)
    for top in range(0, 96, 9):
        ImageDraw.Draw(image).text((0, top), "small print without a margin", "black", ImageFont.load_default(8))
    return np.asarray(image)


@pytest.mark.parametrize("image", [shrink(generate_page(0, 0, 192), 4), draw_small_print(255), draw_small_print(235)])
def test_dense_text_is_not_taken_for_noise(image):
    assert prepare_input(image) is image


def test_noisy_text_loses_its_noise_and_keeps_its_letters():
    page = shrink(generate_page(0, 0, 192), 4)
    noisy = add_noise(page, 20)
    assert measure_psnr(prepare_input(noisy), page) > measure_psnr(noisy, page)


def test_faint_noise_is_removed_only_on_request():
    noisy = add_noise(draw_discs(48), 6)
    assert prepare_input(noisy) is noisy
    assert measure_noise(prepare_input(noisy, denoise=True)) < measure_noise(noisy) / 2


def test_a_noisy_photo_beats_bicubic_unless_it_is_to_keep_its_noise(tmp_path):
    sharp, photo = draw_discs(192), tmp_path / "photo.png"
    Image.fromarray(low := add_noise(shrink(sharp, 4), 20)).save(photo)
    bicubic = measure_psnr(to_bytes(enlarge(low, 4)), sharp)
    (done,) = neurofed.upscale(photo)
    assert measure_psnr(read(done.target), sharp) > bicubic + 3

    for denoise in (True, False):
        assert "another choice of --denoise" in str(neurofed.upscale(photo, denoise=denoise)[0].error)
    CliRunner().invoke(cli, ["upscale", str(photo), "--no-denoise", "--overwrite"], catch_exceptions=False)
    assert measure_psnr(read(done.target), sharp) < bicubic
    (skipped,) = neurofed.upscale(photo, denoise=False)
    assert (skipped.size, skipped.error) == (None, None)


@pytest.mark.slow
def test_each_interface_gives_the_same_image_of_a_noisy_photo(tmp_path, monkeypatch):
    def run(line):
        assert CliRunner().invoke(cli, line.split(), catch_exceptions=False).exit_code == 0

    monkeypatch.chdir(tmp_path)
    Image.fromarray(add_noise(draw_discs(40), 20)).save("photo.png")
    folder = stored_run(tmp_path / "runs", "r", RunSpec(workload="super-resolution", preset="fast", data="own"))
    (tmp_path / "state").mkdir()
    run(f"export r --model state/{MODEL_FILE}")
    run("upscale photo.png --run r -o run.png")
    run("upscale photo.png --run r -o kept.png --no-denoise")
    run("predict photo.png --run r")
    results = {
        "predict": "enlarged/photo.png",
        "neurofed.upscale": neurofed.upscale("photo.png", model=f"state/{MODEL_FILE}")[0].target,
        "neurofed.predict": io.BytesIO(next(iter(neurofed.predict("photo.png", run="r"))).png),
        "worker": io.BytesIO(ServedModel(tmp_path / "state").predict(tmp_path / "photo.png")[0].png),
        "dashboard": io.BytesIO(base64.b64decode(answer_file(folder, tmp_path / "photo.png")["png"])),
    }
    assert [name for name, file in results.items() if not np.array_equal(read(file), read("run.png"))] == []
    assert measure_noise(shrink(read("run.png"), 4)) < 5 < measure_noise(shrink(read("kept.png"), 4))


@pytest.mark.slow
@pytest.mark.parametrize("options", [["--scale", "2", "--denoise"], ["--model", "shipped:x4", "--scale", "2"]])
def test_other_networks_denoise_a_transparent_image(options, tmp_path):
    noisy = add_noise(np.full((24, 24, 3), 120), 20)
    alpha = np.broadcast_to(np.arange(24) > 3, (24, 24)) * np.uint8(255)
    Image.fromarray(np.dstack([noisy, alpha])).save(tmp_path / "a.png")
    CliRunner().invoke(cli, ["upscale", str(tmp_path / "a.png"), *options], catch_exceptions=False)
    with Image.open(tmp_path / "a-x2.png") as result:
        assert np.asarray(result)[:, 20:, :3].std() < 10


@pytest.mark.slow
def test_an_export_follows_the_choice_not_to_denoise(tmp_path):
    CliRunner().invoke(cli, ["upscale", "--no-denoise", "--onnx", str(tmp_path / "x.onnx")], catch_exceptions=False)
    (answer,) = predict_alone(tmp_path / "x-onnx", tmp_path / "x-onnx/samples/noisy.png")
    assert np.diff(np.asarray(Image.open(answer["result"]), int)[::4, ::4], axis=0).std() > 20
