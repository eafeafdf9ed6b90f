"""Each term of the solver against a small dense reference. The last axis of each array runs over the patches."""

from itertools import product

import numpy as np
import pytest
import torch

from workloads.data import resampling
from workloads.interpolation import dictionaries, regression
from workloads.interpolation.linear_systems import Cholesky, combine, gram_matrices
from workloads.interpolation.matching import Search
from workloads.interpolation.patches import (
    PatchAverager,
    gather,
    pixel_offsets,
    split_into_blocks,
    variance_around_plane,
)


def noise(*shape, seed=0):
    return np.random.default_rng(seed).standard_normal(shape, np.float32)


def uniform(*shape, seed=0):
    return np.random.default_rng(seed).random(shape, np.float32)


def list_places(step):
    return tuple(product(range(step), repeat=2))


def test_keys_weights_half_way_are_those_of_the_paper():
    weights = resampling.keys_cubic(torch.tensor([-1.5, -0.5, 0.5, 1.5, 2.0], dtype=torch.float64))
    assert weights.tolist() == [-0.0625, 0.5625, 0.5625, -0.0625, 0.0]


@pytest.mark.parametrize("kernel", [resampling.keys_cubic, resampling.triangle, resampling.box, resampling.lanczos3])
@pytest.mark.parametrize("factor", [2, 3, 4])
def test_every_kernel_keeps_pixels_and_constants(kernel, factor):
    image = torch.from_numpy(noise(2, 7, 9)).double()
    assert torch.allclose(resampling.enlarge(image, factor, kernel)[:, ::factor, ::factor], image, atol=1e-12)
    constant = torch.full((5, 6), 3.0, dtype=torch.float64)
    assert torch.allclose(resampling.enlarge(constant, factor, kernel), torch.tensor(3.0, dtype=torch.float64))


def test_keys_is_exact_for_a_parabola_away_from_the_border():
    at = torch.arange(12, dtype=torch.float64)
    fine = torch.arange(36, dtype=torch.float64) / 3
    enlarged = resampling.enlarge((at**2)[:, None].expand(12, 12), 3)
    assert torch.allclose(enlarged[6:-9, 6], fine[6:-9] ** 2)


def test_systems_are_solved_as_numpy_solves_them():
    vectors, b = noise(20, 7, 50), noise(7, 50, seed=1)
    factors = Cholesky(gram_matrices(vectors), np.full(50, 1e-6, np.float32))
    expected = np.linalg.solve(np.einsum("pic,pjc->cij", vectors, vectors), b.T[..., None])[..., 0]
    found = factors.substitute_back(factors.substitute_forward(b))
    assert found.transpose() == pytest.approx(expected, abs=1e-4)


@pytest.mark.parametrize(
    ("step", "size", "radius", "phases", "places"),
    [
        (2, 4, 5, ((1, 0),), list_places(2)),
        (2, 8, 3, list_places(2), [(0, 0), (1, 1)]),
        (3, 6, 7, ((2, 1),), [(0, 0), (1, 2)]),
        (4, 8, 5, list_places(4), [(0, 0), (3, 3), (0, 2)]),
    ],
)
def test_matches_are_those_of_a_search_patch_by_patch(step, size, radius, phases, places):
    image = noise(24, 36)
    is_compared = np.array([[(y % step, x % step) in places for x in range(size)] for y in range(size)])

    def read(y, x):
        return image[y : y + size, x : x + size][is_compared]

    for block in list(split_into_blocks(image.shape, size, step, 16))[::2]:
        corners = block.list_corners(36)
        selected = np.array([0, len(corners) - 2])
        matches = Search(image, block, selected, radius).find(4, phases, places)
        for corner, found, distances in zip(corners[selected], matches.corners.T, matches.distances.T, strict=True):
            y, x = divmod(corner, 36)
            expected = {
                corner + dy * 36 + dx: np.square(read(y + dy, x + dx) - read(y, x)).mean()
                for dy, dx in product(range(-radius, radius + 1), repeat=2)
                if (dy or dx) and (dy % step, dx % step) in phases
                if 0 <= y + dy <= 24 - size and 0 <= x + dx <= 36 - size
            }
            best = sorted(expected, key=expected.__getitem__)[:4]
            assert found.tolist() == best
            assert distances == pytest.approx([expected[other] for other in best], rel=1e-4)


def test_of_equal_patches_the_nearest_match_and_a_patch_itself_only_fills_up():
    image = np.zeros((6, 6), np.float32)
    [block] = split_into_blocks(image.shape, 4, 2, 100)
    matches = Search(image, block, np.array([0]), 2).find(5, ((0, 0),), list_places(2))
    assert matches.corners[:, 0].tolist() == [2, 12, 14, 0, 0]  # 2x2 patches begin at even pixels
    assert (matches.distances[:3] == 0).all()
    assert (matches.distances[3:] > 255**2).all()


@pytest.mark.parametrize("references", [1, 7, 20, 10_000])
def test_blocks_have_every_reference_patch_once(references):
    blocks = [block.list_corners(26) for block in split_into_blocks((30, 26), 6, 2, references)]
    assert max(map(len, blocks)) <= references
    assert sorted(np.concatenate(blocks)) == [y * 26 + x for y in range(0, 25, 2) for x in range(0, 21, 2)]


def test_a_patch_is_gathered_row_by_row_or_place_by_place():
    image, corner = np.arange(60, dtype=np.float32).reshape(6, 10), np.array([12])
    assert gather(image, corner, pixel_offsets(4, 10))[:, 0].tolist() == image[1:5, 2:6].ravel().tolist()
    by_place = gather(image, corner, pixel_offsets(4, 10, 2, [(0, 0), (1, 0)]))
    assert by_place[:, 0].tolist() == [12, 14, 32, 34, 22, 24, 42, 44]


def test_ridge_regression_equals_the_dense_normal_equations():
    group, target, trust = noise(16, 4, 3), noise(16, 3, seed=1), uniform(16, seed=2)
    distances = np.sort(100 * uniform(4, 3, seed=3), axis=0)
    found, error = regression.Regression(trust, 0.7, nonlocal_mean=True, reweight=False).fit(target, group, distances)
    for i, d in enumerate(distances.T.astype(float)):
        x, ridge, start = group[..., i].astype(float), 0.7 * (d + 1) / (d[0] + 1), np.exp(-d / 75)
        normal = x.T @ np.diag(trust) @ x + np.diag(ridge)
        expected = np.linalg.solve(normal, x.T @ (trust * target[:, i]) + ridge * start / start.sum())
        assert found[:, i] == pytest.approx(expected, abs=1e-4)
        assert error[i] == pytest.approx(np.average((x @ expected - target[:, i]) ** 2, weights=trust), rel=1e-3)


def test_without_evidence_the_coefficients_are_those_of_the_nonlocal_mean():
    distances = np.sort(100 * uniform(3, 2), axis=0)
    stiff = regression.Regression(np.ones(16, np.float32), 1e9, nonlocal_mean=True, reweight=True)
    found, _ = stiff.fit(noise(16, 2, seed=1), noise(16, 3, 2), distances)
    assert found == pytest.approx(regression.similarity_weights(distances), abs=1e-5)


def test_equal_matches_fit_with_the_least_ridge():
    group = np.repeat(100 * noise(16, 1, 50), 4, axis=1)
    loose = regression.Regression(np.ones(16, np.float32), 1e-6, nonlocal_mean=True, reweight=False)
    found, _ = loose.fit(group[:, 0] / 2, group, np.zeros((4, 50), np.float32))
    assert found.sum(0) == pytest.approx(0.5, abs=1e-3)


def test_weighted_encoding_is_steered_less_by_an_outlier():
    group, truth = 10 * noise(36, 2, 1), np.array([[0.7], [-0.4]], np.float32)
    target = combine(group, truth)
    target[5] += 400.0
    fits = (regression.Regression(np.ones(36, np.float32), 1e-3, False, reweight) for reweight in (False, True))
    plain, weighted = (one.fit(target, group, np.zeros_like(truth))[0] for one in fits)
    assert np.linalg.norm(weighted - truth) < 0.2 * np.linalg.norm(plain - truth)


def test_cauchy_weights_by_hand():
    scale = 2.0 + 1.0
    expected = [1.0, 1.0 / (1.0 + (4.0 / (2.5 * scale)) ** 2)]
    assert regression.cauchy_weights(np.array([[0.0], [4.0]]), np.ones((2, 1)))[:, 0] == pytest.approx(expected)


def test_the_axes_of_a_group_are_orthonormal_and_have_its_deviations():
    group = 10 * noise(16, 5, 1)
    centred = (group - group.mean(1, keepdims=True))[..., 0]
    found = dictionaries.GroupDictionaries(group)
    axes = np.hstack([found.decode(code[:, None]) for code in np.eye(4, dtype=np.float32)])
    assert axes.T @ axes == pytest.approx(np.eye(4), abs=1e-4)  # five patches have four axes about their mean
    assert found.deviations[:, 0] == pytest.approx((axes.T @ centred).std(1), rel=1e-4)
    assert found.encode(centred[:, 4:]) == pytest.approx(axes.T @ centred[:, 4:], abs=1e-3)


@pytest.mark.parametrize("size", [8, 24])
@pytest.mark.parametrize("distinct", [1, 2, 3])
def test_the_axes_of_repeated_patches_restore_them(size, distinct):
    """Near a border, a patch fills its own group."""
    group = 255 * uniform(64, distinct, 300)[:, np.arange(size).clip(max=distinct - 1)]
    centred = group - group.mean(1, keepdims=True)
    found = dictionaries.GroupDictionaries(group)
    for patches in (centred[:, 0], centred[:, -1]):
        assert np.abs(found.decode(found.encode(patches)) - patches).max() < 1e-2
    assert (np.count_nonzero(found.deviations, axis=0) == distinct - 1).all()


@pytest.mark.parametrize("array", [np.array, torch.tensor])
def test_soft_thresholding_by_hand(array):
    codes = array([3.0, -3.0, 0.5, -0.5, 1.0])
    assert dictionaries.soft_threshold(codes, array(1.0)).tolist() == [2.0, -2.0, 0.0, 0.0, 0.0]


@pytest.mark.parametrize("reweight", [False, True])
def test_without_a_threshold_a_patch_of_its_groups_span_is_kept(reweight):
    group, weights = noise(16, 6, 4), uniform(6, 4, seed=1)
    patches = combine(group, weights / weights.sum(0))
    found = dictionaries.denoise(patches, group, group.mean(1), 0.0, reweight=reweight)
    assert found == pytest.approx(patches, abs=1e-3)


def test_with_a_huge_threshold_a_patch_becomes_its_nonlocal_mean():
    group, distances = noise(16, 6, 4), np.sort(200 * uniform(6, 4, seed=2), axis=0)
    middle, weights = dictionaries.group_mean(group, distances, nonlocal_mean=True), np.exp(-distances / 75.0)
    assert middle == pytest.approx((weights * group).sum(1) / weights.sum(0), abs=1e-5)
    assert dictionaries.group_mean(group, distances, nonlocal_mean=False) == pytest.approx(group.mean(1), abs=1e-6)
    assert dictionaries.denoise(noise(16, 4, seed=1), group, middle, 1e9, reweight=True) == pytest.approx(middle)


def test_patches_are_averaged_by_weight_and_other_pixels_stay():
    image = np.full((4, 6), 9.0, np.float32)
    averager = PatchAverager(image)
    for value, weight in ((1.0, 1.0), (4.0, 2.0)):
        averager.add(np.array([14]), np.array([7]), np.float32([[value]]), np.float32([weight]))
    expected = image.copy()
    expected[3, 3] = 3.0  # the patch begins at (2, 2)
    assert np.array_equal(averager.average(), expected)


def test_a_plane_has_no_variance_around_itself_and_a_saddle_has_all_of_its_own():
    at = np.arange(6, dtype=np.float32) - 2.5
    slope, saddle = (2 * at[:, None] - 3 * at + 7).ravel(), (at[:, None] * at).ravel()
    assert variance_around_plane(np.stack([slope, saddle], axis=1)) == pytest.approx([0.0, saddle.var()], abs=1e-4)
