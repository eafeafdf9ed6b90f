"""The denoiser, and `upscale --denoise`."""

import numpy as np
import pytest
from click.testing import CliRunner
from PIL import Image, ImageDraw

import neurofed
from neurofed.cli import cli
from workloads.notices import collect_warnings
from workloads.super_resolution.photos import denoising
from workloads.super_resolution.photos.denoising import measure_noise, remove_noise
from workloads.super_resolution.photos.quality import measure_psnr
from workloads.super_resolution.photos.resize import enlarge, shrink, to_bytes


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
def test_an_image_without_noise_stays_as_it_is(shape):
    image = np.full(shape, 90, np.uint8)
    image[:, shape[1] // 2 :] = 200
    np.testing.assert_array_equal(remove_noise(image), image)


def test_tiles_leave_no_seams_and_grey_stays_grey(monkeypatch):
    noisy = add_noise(draw_discs(50)[:37], 15)
    whole = remove_noise(noisy)
    monkeypatch.setattr(denoising, "_TILE", 16)
    assert np.abs(remove_noise(noisy).astype(int) - whole).max() <= 1
    grey = remove_noise(noisy[..., [0, 0, 0]])
    np.testing.assert_array_equal(grey, remove_noise(noisy[..., 0])[..., None].repeat(3, 2))


def test_a_noisy_photo_gets_the_advice_and_beats_bicubic_with_it(tmp_path):
    sharp, photo = draw_discs(192), tmp_path / "photo.png"
    Image.fromarray(shrink(sharp, 4)).save(tmp_path / "clean.png")
    Image.fromarray(low := add_noise(shrink(sharp, 4), 20)).save(photo)
    with collect_warnings() as warnings:
        neurofed.upscale([tmp_path / "clean.png", photo])
    (advice,) = warnings
    assert advice.startswith(str(photo))
    assert "--denoise" in advice

    assert "another choice of --denoise" in str(neurofed.upscale(photo, denoise=True)[0].error)
    with collect_warnings() as warnings:
        (done,) = neurofed.upscale(photo, denoise=True, overwrite=True)
        (skipped,) = neurofed.upscale(photo, denoise=True)
    assert (warnings, skipped.size, skipped.error) == ([], None, None)
    with Image.open(done.target) as result:
        assert measure_psnr(np.asarray(result), sharp) > measure_psnr(to_bytes(enlarge(low, 4)), sharp) + 3


@pytest.mark.slow
@pytest.mark.parametrize("options", [["--scale", "2"], ["--model", "shipped:x4", "--scale", "2"]])
def test_other_networks_denoise_a_transparent_image(options, tmp_path):
    noisy = add_noise(np.full((24, 24, 3), 120), 20)
    alpha = np.broadcast_to(np.arange(24) > 3, (24, 24)) * np.uint8(255)
    Image.fromarray(np.dstack([noisy, alpha])).save(tmp_path / "a.png")
    CliRunner().invoke(cli, ["upscale", str(tmp_path / "a.png"), "--denoise", *options], catch_exceptions=False)
    with Image.open(tmp_path / "a-x2.png") as result:
        assert np.asarray(result)[:, 20:, :3].std() < 10


def test_an_onnx_file_cannot_denoise(tmp_path):
    done = CliRunner().invoke(cli, ["upscale", "--denoise", "--onnx", str(tmp_path / "x.onnx")])
    assert "--denoise and --onnx cannot be used together" in done.stderr
    assert not list(tmp_path.iterdir())
