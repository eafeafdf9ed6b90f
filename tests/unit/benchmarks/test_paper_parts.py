"""The cheap positive controls, and the measures of the others."""

import pytest
import torch

from benchmarks.paper_parts import heads
from benchmarks.paper_parts.__main__ import Control, compare
from benchmarks.paper_parts.digit_teacher import measure_frechet


def test_the_frechet_distance_of_a_shifted_and_stretched_set():
    features = torch.randn(500, 3, generator=torch.Generator().manual_seed(0))
    features -= features.mean(0)
    assert measure_frechet(features, 3 * features + 2) == pytest.approx(
        3 * 2**2 + 4 * float(features.var(0).sum()), 1e-4
    )


@pytest.mark.parametrize(("score", "gains"), [("accuracy", [1, 3]), ("last", [-1, -3])])
def test_seeds_are_paired_and_a_larger_distance_is_a_loss(score, gains):
    values = [("a", 1, 5), ("a", 0, 2), ("b", 0, 1), ("b", 1, 2)]
    rows = [{"variant": variant, "seed": seed, score: value} for variant, seed, value in values]
    assert compare(Control("part", "a", "b", score), rows)["gain_by_seed"] == gains


@pytest.mark.slow
@pytest.mark.parametrize("measure", [heads.measure_fusion, heads.measure_lstm])
def test_a_head_learns_within_the_steps_of_its_stage(measure):
    torch.manual_seed(0)
    assert measure(True, False) > 0.95
    assert measure(False, False) < 0.6
