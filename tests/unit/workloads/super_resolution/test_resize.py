from __future__ import annotations

import os
from pathlib import Path

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from workloads.super_resolution.__main__ import score_method
from workloads.super_resolution.photos import images
from workloads.super_resolution.photos.resize import enlarge, resize, shrink

SET5 = Path(os.environ.get("NEUROFED_DATA", "../shared/data")) / "sr" / "Set5"


def test_enlarging_a_step_by_hand() -> None:
    line = np.array([[0.0, 0.0, 1.0, 1.0, 1.0]])
    # Twice as many pixels lie at -1/4, 1/4, 3/4, ... of the old ones, whose weights are keys at 1/4, 3/4, 5/4, 7/4.
    doubled = resize(line, 1, 10)[0]
    assert doubled[3] == pytest.approx(0.2265625 - 0.0234375)
    assert doubled[4] == pytest.approx(0.8671875 - 0.0703125)
    assert doubled + resize(1 - line, 1, 10)[0] == pytest.approx(1.0)


def test_shrinking_by_hand() -> None:
    line = np.zeros((1, 16))
    line[0, 5] = 1.0
    # A pixel of a quarter of the grid has its centre at 4 k + 1.5; the kernel is four times as wide.
    shrunk = resize(line, 1, 4)[0]
    # Its weights at the eight distances 1/8, 3/8, ..., 15/8 on each side add up to 4, so that of 1/8 is over 4.
    assert shrunk[1] == pytest.approx((1.5 / 512 - 2.5 / 64 + 1) / 4)
    assert shrunk[1] > shrunk[0] > 0


@pytest.mark.slow
@settings(deadline=None)
@given(st.integers(1, 20), st.integers(1, 20), st.integers(1, 40))
def test_a_constant_stays_itself(rows: int, columns: int, wanted: int) -> None:
    assert resize(np.full((rows, columns, 3), 7.0), wanted, wanted + 1) == pytest.approx(7.0)


@pytest.mark.slow
@settings(deadline=None)
@given(st.integers(8, 24), st.integers(2, 4))
def test_mirrored_images_and_channels_are_resized_alike(side: int, factor: int) -> None:
    image = np.random.default_rng(side).random((side, side, 3))
    big = enlarge(image, factor)
    assert enlarge(image[::-1, :, [2, 0, 1]], factor) == pytest.approx(big[::-1, :, [2, 0, 1]])
    assert resize(image, side, side) == pytest.approx(image)


def test_shrinking_rounds_to_bytes() -> None:
    image = np.random.default_rng(0).integers(0, 256, (16, 24, 3), dtype=np.uint8)
    small = shrink(image, 4)
    assert small.dtype == np.uint8
    assert small.shape == (4, 6, 3)


@pytest.mark.slow
@pytest.mark.skipif(not SET5.is_dir(), reason="needs the images of Set5 in NEUROFED_DATA")
def test_bicubic_has_the_literatures_figure_on_set5() -> None:
    scores = score_method(None, [image for _, image in images.iter_folder(SET5)])
    assert scores["psnr-db"] == pytest.approx(28.43, abs=0.02)
    assert scores["ssim"] == pytest.approx(0.8113, abs=0.001)
    assert scores["rgb-psnr-db"] == pytest.approx(26.70, abs=0.02)
