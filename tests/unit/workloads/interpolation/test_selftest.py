import os
from pathlib import Path

import numpy as np
import pytest
import torch

from workloads.data.image_metrics import psnr
from workloads.data.resampling import enlarge
from workloads.interpolation.api import interpolate, interpolate_with_kernel
from workloads.interpolation.options import Options
from workloads.interpolation.plots import plot_comparison
from workloads.interpolation.selftest import estimate_model_weights, resize_weights

FOLDER = Path(os.environ.get("NEUROFED_DATA", "../shared/data")) / "sr" / "InterpClassic"


def image(size=20):
    return 255 * torch.rand(size, size, generator=torch.Generator().manual_seed(0))


def mixing(known, part):
    """A model that is the bicubic image and `part` of the way to the truth."""
    target = known.double()

    def model(fewer):
        bicubic = enlarge(fewer.double(), 2)
        return (bicubic + (target - bicubic) / part).float()

    return model


@pytest.mark.parametrize(
    ("part", "expected"), [(1.0, 1.0), (0.8, 1.0), (0.5, 1.0), (0.25, 0.5), (0.1, 0.2), (-1.0, 0.0)]
)
def test_the_share_is_the_mixture_nearest_to_the_known_pixels(part, expected):
    known = image()
    assert estimate_model_weights(known, mixing(known, part)).numpy() == pytest.approx(expected, abs=1e-4)


def test_a_model_that_is_bicubic_and_images_too_small_to_halve_are_believed():
    known = image()
    assert (estimate_model_weights(known, lambda fewer: enlarge(fewer.double(), 2).float()) == 1.0).all()
    assert (estimate_model_weights(known[:7], lambda _fewer: pytest.fail("too small to be asked")) == 1.0).all()


def test_each_part_of_an_image_gets_its_own_share():
    known = image(256)
    good, bad = mixing(known, 1.0), mixing(known, -1.0)

    def model(fewer):
        return torch.cat([good(fewer)[:, :128], bad(fewer)[:, 128:]], 1)

    weights = resize_weights(estimate_model_weights(known, model), torch.Size((512, 512)))
    assert weights.shape == (512, 512)
    assert (weights[:, :128] == 1.0).all()
    assert (weights[:, -128:] == 0.0).all()


def test_odd_sides_lose_their_last_row_and_column():
    seen = []

    def model(fewer):
        seen.append(tuple(fewer.shape))
        return enlarge(fewer.double(), 2).float()

    estimate_model_weights(image(21)[:, :17], model)
    assert seen == [(10, 8)]


def noise():
    return np.random.default_rng(0).integers(0, 256, (24, 24), dtype=np.uint8)


def stripes():
    """Stripes of three pixels of the result: too fine for the grid."""
    at = 2 * np.arange(48)
    return np.rint(128 + 60 * np.sin((at[:, None] + 0.2 * at) * 2 * np.pi / 3 + np.sin(at / 9))).astype(np.uint8)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("known", "options"), [(noise(), {"matches": 12, "thorough": True, "regions": False}), (stripes(), {})]
)
def test_only_known_pixels_decide_and_they_are_kept(known, options):
    believed, alone = (interpolate(known, 2, Options(self_test=tested, **options)) for tested in (True, False))
    bicubic = interpolate_with_kernel(known, 2)
    assert np.array_equal(believed[::2, ::2], known)
    between = np.abs(believed.astype(int) - bicubic).sum() / np.abs(alone.astype(int) - bicubic).sum()
    assert between < 0.9


def test_a_picture_has_five_panels_and_says_what_was_gained():
    original = np.random.default_rng(0).integers(0, 256, (12, 12), dtype=np.uint8)
    known = np.ascontiguousarray(original[::3, ::3])
    shown = plot_comparison(original, known, interpolate_with_kernel(known, 3), original)
    assert shown.picture.shape == (12, 5 * 12 + 4 * 4)
    assert np.array_equal(shown.picture[:, :12], original)
    assert (shown.picture[0:3, 16:19] == known[0, 0]).all()
    assert not shown.picture[:, -12:].any()
    assert "measured" in shown.caption


@pytest.mark.slow
@pytest.mark.skipif(not FOLDER.is_dir(), reason="needs the classic images in NEUROFED_DATA")
def test_where_the_model_loses_bicubic_is_not_undercut():
    pillow = pytest.importorskip("PIL.Image")
    with pillow.open(FOLDER / "13_fence.tif") as file:
        original = np.asarray(file.convert("L"))
    original = original[: original.shape[0] // 3 * 3, : original.shape[1] // 3 * 3]
    known = np.ascontiguousarray(original[::3, ::3])
    bicubic = psnr(interpolate_with_kernel(known, 3), original, 5)
    assert psnr(interpolate(known, 3, Options(self_test=False)), original, 5) < bicubic - 0.03
    assert psnr(interpolate(known, 3), original, 5) > bicubic
