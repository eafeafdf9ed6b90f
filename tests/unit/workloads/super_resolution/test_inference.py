from __future__ import annotations

import numpy as np
import pytest
import torch

from workloads.super_resolution.common.inference import enlarge_image
from workloads.super_resolution.distilled.model import Student, student_input
from workloads.super_resolution.photos.resize import enlarge


@pytest.fixture
def student() -> Student:
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(0)
        network = Student(8, None, None)
        network.unet.calibrate(student_input(*torch.randn(2, 1, 48, 8, 8), 2))
    return network.eval()


@pytest.mark.parametrize("shape", [(4, 4), (7, 9), (20, 5)])
def test_a_network_that_adds_nothing_is_bicubic(shape: tuple[int, int]) -> None:
    low = np.random.default_rng(0).integers(0, 256, (*shape, 3), dtype=np.uint8)
    result = enlarge_image(lambda _, y: y, low, tile=6, margin=4)
    assert result.shape == (4 * shape[0], 4 * shape[1], 3)
    even = tuple(side - side % 2 for side in shape)
    inner = np.s_[: 4 * even[0] - 8, : 4 * even[1] - 8]
    assert result[inner] == pytest.approx(enlarge(low, 4)[inner], abs=1e-3)


@pytest.mark.slow
def test_tiles_leave_no_seam(student: Student) -> None:
    low = np.random.default_rng(1).integers(0, 256, (70, 40, 3), dtype=np.uint8)

    def network(noise: torch.Tensor, y: torch.Tensor) -> torch.Tensor:
        return student(student_input(noise, y, 2))

    whole = enlarge_image(network, low, tile=512)
    assert enlarge_image(network, low, tile=32) == pytest.approx(whole, abs=1e-3)
    assert not np.allclose(whole, enlarge_image(network, low, tile=512, seed=1), atol=1e-3)


def test_no_tile_is_larger_than_asked() -> None:
    seen: list[torch.Size] = []

    def network(noise: torch.Tensor, y: torch.Tensor) -> torch.Tensor:
        assert noise.shape == y.shape
        seen.append(y.shape)
        return y

    enlarge_image(network, np.zeros((100, 60, 3), np.uint8), tile=32, margin=8)
    assert len(seen) == 4 * 2
    assert max(max(shape[2:]) for shape in seen) == 32 + 2 * 8
    assert all(side % 2 == 0 for shape in seen for side in shape[2:])


def test_spikes_carry_the_residual_alone(student: Student) -> None:
    noise, y = torch.randn(2, 1, 48, 8, 8)
    result = student(student_input(noise, y, 4))
    assert not torch.equal(result, y)
    assert len(student.unet.spikes) == 11
    assert all(set(s.unique().tolist()) <= {0.0, 1.0} for s in student.unet.spikes)
    assert all(s.shape[0] == 4 for s in student.unet.spikes)
    with torch.no_grad():
        student.unet.exit.weight.zero_()
        student.unet.exit.bias.zero_()
        assert torch.equal(student(student_input(noise, y, 4)), y)


def test_calibration_lets_every_layer_fire(student: Student) -> None:
    student(student_input(*torch.randn(2, 1, 48, 8, 8), 4))
    rates = [float(s.detach().mean()) for s in student.unet.spikes]
    assert len(rates) == 11
    assert all(0.005 < rate < 0.5 for rate in rates)
