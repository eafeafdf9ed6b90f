"""The linear heads of TCLSTA's preset `pretrained`, and the weights that a round of sums gives them."""

import numpy as np
import pytest
import torch
import torch.nn.functional as F

from neurofed.errors import UpdateError
from workloads.tclsta.pretrained.fusion import LinearHeads, fit_fusion

CLASSES, FEATURES = ("a", "b", "c"), 60


def make_sessions(count, clips):
    """Head 0 sees the class through noise. Head 1 sees only the session, so it learns its clips by heart."""
    generator, sessions = torch.Generator().manual_seed(0), []
    centres = torch.randn(3, FEATURES, generator=generator)
    for number in range(count):
        look, noise = torch.randn(FEATURES, generator=generator), torch.randn(2, clips, FEATURES, generator=generator)
        summaries = (0.5 + 0.1 * x for x in (0.4 * centres[number % 3] + noise[0], look + 0.1 * noise[1]))
        sessions.append(([x.clamp(0, 1) for x in summaries], torch.full((clips,), number % 3)))
    return sessions


def run_sums(*workers):
    heads = LinearHeads((FEATURES, FEATURES), CLASSES, balanced=False)
    for step in (0, 1):
        products = heads.apply_totals(step, sum(heads.compute_sums(step, sessions) for sessions in workers))
    return heads, products


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["global", "per-class"])
def test_a_head_that_only_recognises_sessions_gets_no_weight(kind):
    sessions = make_sessions(18, 5)
    heads, products = run_sums(sessions)
    assert all((heads(x)[..., 1].argmax(1) == labels).all() for x, labels in sessions), "it looks perfect in training"
    weights = fit_fusion(products, kind)
    assert weights[:, 0].min() > 0.8
    assert weights[:, 1].max() < 0.1


def test_the_result_is_the_same_for_any_division_among_workers():
    sessions = make_sessions(9, 3)
    (one, products), (three, divided) = run_sums(sessions), run_sums(sessions[:2], [], sessions[2:])
    np.testing.assert_equal(*({k: v.numpy() for k, v in heads.state_dict().items()} for heads in (one, three)))
    torch.testing.assert_close(products, divided, rtol=0, atol=0.01)


def test_a_session_that_is_left_out_gets_the_scores_of_a_regression_without_it():
    sessions = make_sessions(9, 4)
    heads, _ = run_sums(sessions)
    statistics, weight = heads.statistics[0], heads.weight[:, :FEATURES]
    features, targets = torch.cat([x[0] for x, _ in sessions]), F.one_hot(torch.cat([y for _, y in sessions])).float()
    residuals = targets - heads.shares - statistics(features) @ weight.T
    errors, distances = statistics.leave_groups_out(features.split(4), residuals.split(4))
    rest, labels = statistics(features[4:]), targets[4:]
    centred, left_out = rest - rest.mean(0), statistics(features[:4]) - rest.mean(0)
    inverse = torch.linalg.inv(centred.T @ centred + 0.3 * 36 * torch.eye(FEATURES))
    expected = targets[:4] - labels.mean(0) - left_out @ inverse @ centred.T @ labels
    torch.testing.assert_close(errors[:4], expected, rtol=0, atol=0.01)
    torch.testing.assert_close(distances[:4].float(), 36 * (left_out @ inverse * left_out).sum(1), rtol=0.02, atol=0)


@pytest.mark.slow
def test_classes_of_one_session_each_still_get_weights():
    assert fit_fusion(run_sums(make_sessions(3, 12))[1], "per-class").sum(1).min() > 0.8


def test_impossible_totals_are_refused():
    sessions, heads = make_sessions(6, 2), LinearHeads((FEATURES, FEATURES), CLASSES, balanced=False)
    heads.apply_totals(0, heads.compute_sums(0, sessions))
    totals = heads.compute_sums(1, sessions)
    totals[-1] = -(1 << 30)
    with pytest.raises(UpdateError, match="wrong feature statistics"):
        heads.apply_totals(1, totals)
    assert not heads.has_sums
