import numpy as np
import pytest
import torch
from skimage import data
from support.nedi import nedi

from workloads.data.image_metrics import psnr
from workloads.interpolation.api import interpolate, interpolate_with_kernel
from workloads.interpolation.options import Options
from workloads.interpolation.tiles import enlarge_in_tiles


def gain(method, original):
    known = np.ascontiguousarray(original[::2, ::2])
    return psnr(method(known), original, 5) - psnr(interpolate_with_kernel(known, 2), original, 5)


@pytest.mark.slow
def test_a_soft_photo_loses_nothing_although_the_model_does():
    soft = data.cell()[250:442, 250:442]
    assert gain(lambda known: interpolate(known, 2, Options(self_test=False)), soft) < -1
    assert gain(lambda known: interpolate(known, 2), soft) >= -0.05


@pytest.mark.slow
@pytest.mark.parametrize("threads", [1, 3])
def test_tiles_fit_together_and_leave_the_threads_as_they_were(threads):
    image, told, before = data.chelsea()[:65, :90], [], torch.get_num_threads()
    torch.set_num_threads(threads)
    try:
        found = enlarge_in_tiles(
            lambda tile: interpolate_with_kernel(tile, 3), image / 255, 3, lambda *step: told.append(step), tile=32
        )
        assert torch.get_num_threads() == threads
    finally:
        torch.set_num_threads(before)
    np.testing.assert_allclose(found, interpolate_with_kernel(image / 255, 3), atol=1e-12)
    assert told == [(done, 9) for done in range(1, 10)]


@pytest.mark.slow
def test_tiles_cost_no_quality():
    def whole(known):
        return interpolate(known, 2)

    original = data.camera()[100:292, 200:392]
    in_tiles = gain(lambda known: enlarge_in_tiles(whole, known, 2, lambda *_: None, tile=48), original)
    assert in_tiles == pytest.approx(gain(whole, original), abs=0.02)


def test_the_edge_directed_peer_follows_a_slanted_edge():
    rows, columns = np.indices((64, 64))
    assert gain(nedi, np.rint(128 + 80 * np.tanh(1.5 * (rows - 0.8 * columns - 5))).astype(np.uint8)) > 2


@pytest.mark.slow
def test_stripes_that_are_too_fine_for_the_grid_lose_nothing():
    rows, columns = np.indices((96, 96))
    cloth = np.rint(128 + 40 * np.sin(1.8 * columns + 0.7 * rows + 2 * np.sin(rows / 11))).astype(np.uint8)
    assert gain(lambda known: interpolate(known, 2, Options(self_test=False)), cloth) < -0.3
    assert gain(lambda known: interpolate(known, 2), cloth) >= -0.05
