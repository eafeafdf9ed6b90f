from __future__ import annotations

import numpy as np
import pytest

from workloads.super_resolution.photos.images import generate_leaves
from workloads.super_resolution.photos.patches import downsample_bicubic
from workloads.super_resolution.photos.quality import gmsd, hf_ratio, mean_scores, ms_ssim, score_image
from workloads.super_resolution.photos.resize import enlarge


def texture(side: int, seed: int = 0) -> np.ndarray:
    noise = np.random.default_rng(seed).random((side // 4, side // 4)) * 255
    return np.clip(enlarge(noise, 4), 0, 255)


def test_an_image_is_perfect_beside_itself(image: np.ndarray) -> None:
    found = score_image(image, image)
    assert found["psnr-db"] == found["rgb-psnr-db"] == np.inf
    assert (found["ssim"], found["gmsd"], found["hf-ratio"]) == pytest.approx((1.0, 0.0, 1.0))
    assert ms_ssim(texture(192), texture(192)) == pytest.approx(1.0)


def test_the_ratio_of_high_frequencies_by_hand() -> None:
    point, wave = np.zeros((5, 5)), np.indices((9, 9)).sum(0) % 2 * 10.0
    point[2, 2] = 1.0
    # The Laplacian of a point is 4 there and -1 at its four neighbours, all inner ones of 5 x 5.
    assert hf_ratio(3 * point, point) == pytest.approx(9.0)
    assert hf_ratio(wave, 2 * wave) == pytest.approx(0.25)


def test_gradient_similarity_by_hand() -> None:
    # Halved, the step is one between two columns: its gradient is 255 at two of the four inner columns, 0 elsewhere.
    step = np.zeros((12, 12))
    step[:, 6:] = 255.0
    flat = np.zeros((12, 12))
    at_edge = 170.0 / (255.0**2 + 170.0)
    values = np.array([1.0, at_edge, at_edge, 1.0])
    assert gmsd(flat, step) == pytest.approx(values.std())


def test_what_bicubic_loses() -> None:
    image = generate_leaves(0, 0, 96)
    found = score_image(enlarge(downsample_bicubic(image), 4), image)
    assert found["hf-ratio"] < 0.5
    assert found["gmsd"] > 0.02
    assert found["ssim"] < 1


@pytest.mark.slow
def test_means_are_of_what_all_images_have() -> None:
    small, large = generate_leaves(0, 1, 32), generate_leaves(0, 0, 192)
    rows = [score_image(image, image) for image in (small, large)]
    assert "ms-ssim" in rows[1]
    assert mean_scores(rows[1:])["ms-ssim"] == pytest.approx(1.0)
    found = mean_scores([{"a": 1.0, "b": 2.0}, {"a": 4.0}])
    assert found == {"a": 2.5}


def test_multiscale_ssim_falls_with_noise_and_wants_large_images() -> None:
    clean_image = texture(192)
    noise = np.random.default_rng(1).standard_normal((192, 192))
    little, much = (ms_ssim(clean_image + s * noise, clean_image) for s in (5, 40))
    assert 1 > little > much > 0
    with pytest.raises(ValueError, match="176x176"):
        ms_ssim(clean_image[:100], clean_image[:100])
