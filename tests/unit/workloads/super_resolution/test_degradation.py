from __future__ import annotations

import dataclasses

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from workloads.super_resolution.photos.degradation import (
    MILD,
    REAL_ESRGAN,
    DegradationPipeline,
    DegradationStage,
    blur_kernel,
    compress_jpeg,
    convolve,
    draw_worker_pipeline,
    sinc_kernel,
)
from workloads.super_resolution.photos.images import generate_leaves
from workloads.super_resolution.photos.patches import downsample_bicubic
from workloads.super_resolution.photos.resize import enlarge

pytest.importorskip("PIL", reason="needs the package pillow")
NOTHING = DegradationStage(blur=0.0, directions=(0, 0, 1), gaussian=1.0, deviation=(0.0, 0.0), quality=(100.0, 100.0))


@pytest.mark.parametrize("pipeline", [REAL_ESRGAN, MILD, draw_worker_pipeline(0, 0)])
def test_the_generator_decides(pipeline: DegradationPipeline, image: np.ndarray) -> None:
    one, same, other = (pipeline(image, np.random.default_rng(seed)) for seed in (1, 1, 2))
    assert one.shape == (10, 8, 3)
    assert one.dtype == np.uint8
    assert np.array_equal(one, same)
    assert not np.array_equal(one, other)


def test_without_its_parts_the_pipeline_is_bicubic_and_jpeg() -> None:
    image = generate_leaves(0, 0, 64)
    bare = DegradationPipeline(NOTHING, NOTHING, again=0.0, final_sinc=0.0)
    difference = bare(image, np.random.default_rng(0)).astype(float) - downsample_bicubic(image)
    assert np.abs(difference).mean() < 2


@pytest.mark.slow
@settings(deadline=None, max_examples=30)
@given(st.integers(3, 10), st.floats(0.3, 3), st.floats(0.3, 3), st.floats(-3, 3), st.floats(0.5, 4), st.booleans())
def test_kernels_sum_to_one_and_are_symmetric(
    half: int, sigma: float, other: float, angle: float, shape: float, plateau: bool
) -> None:
    kernel = blur_kernel(2 * half + 1, sigma, other, angle, shape, plateau=plateau)
    assert kernel.sum() == pytest.approx(1.0)
    assert kernel == pytest.approx(kernel[::-1, ::-1])
    assert kernel[half, half] == kernel.max()


def test_a_gaussian_by_hand() -> None:
    kernel = blur_kernel(5, 1.0, 2.0, 0.0)
    assert kernel[2, 3] / kernel[2, 2] == pytest.approx(np.exp(-0.5))
    assert kernel[3, 2] / kernel[2, 2] == pytest.approx(np.exp(-0.125))


def test_the_sinc_passes_low_and_stops_high_frequencies() -> None:
    kernel = sinc_kernel(np.pi / 2, 21)
    columns = np.arange(64)
    slow, fast = (np.cos(f * columns) * np.ones((64, 64)) for f in (np.pi / 8, 7 * np.pi / 8))
    inner = np.s_[16:-16, 16:-16]
    gain = [convolve(np.repeat(w[..., None], 3, 2), kernel)[inner].std() / w[inner].std() for w in (slow, fast)]
    assert gain[0] > 0.85
    assert gain[1] < 0.15


def test_workers_differ_and_stay_themselves() -> None:
    assert draw_worker_pipeline(1, 5) == draw_worker_pipeline(1, 5)
    assert len({draw_worker_pipeline(worker, 5).first.sigma for worker in range(4)}) == 4


def test_noise_is_as_strong_as_said_and_grey_where_said() -> None:
    image = np.full((256, 256, 3), 128, np.uint8)
    noisy = dataclasses.replace(NOTHING, deviation=(20.0, 20.0), grey=1.0)
    result = DegradationPipeline(noisy, noisy, again=0.0, final_sinc=0.0)(image, np.random.default_rng(0)).astype(float)
    assert np.abs(result[..., 0] - result[..., 1]).mean() < 2
    # Antialiased shrinking by 4 averages about 4 x 4 pixels' noise.
    assert 2 < result.std() < 10


def test_jpeg_loses_more_at_low_quality() -> None:
    image = generate_leaves(0, 1, 64)
    losses = [np.abs(compress_jpeg(image, q).astype(float) - image).mean() for q in (95, 30)]
    assert 0 < losses[0] < losses[1]
    assert enlarge(image, 2).shape == (128, 128, 3)
