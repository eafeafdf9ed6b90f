"""The ridge term and the confidence, from examples that are left out."""

from types import SimpleNamespace

import numpy as np
import pytest
import torch
import torch.nn.functional as F

from neurofed.errors import UpdateError
from workloads.data.dataset import FileDataset
from workloads.own_data import Layout, OwnData, list_examples
from workloads.pretrained.confidence import CONFIDENCE_SIZE, fit_logit_factor, sum_confidences
from workloads.pretrained.example_sums import ExampleRow
from workloads.pretrained.ridge_validation import choose_ridge_and_factor, pack_path, sum_left_out
from workloads.pretrained.statistics import RIDGES, FeatureStatistics
from workloads.tclsta.pretrained.fusion import LinearHeads

CLASSES, FEATURES = 3, 60


@pytest.mark.parametrize("factor", [0.3, 1.0, 6.0])
def test_the_factor_restores_true_probabilities(factor):
    generator = torch.Generator().manual_seed(0)
    logits = 3 * torch.randn(4000, 10, generator=generator)
    labels = torch.multinomial(logits.softmax(1), 1, generator=generator)[:, 0]
    assert fit_logit_factor(sum_confidences(logits / factor, labels)) == pytest.approx(factor, rel=0.08)


@pytest.mark.parametrize(
    ("examples", "correct", "level"), [(0, 0, 0), (9, 9, 5), (20, 21, 5), (20, 5, -1), (20, 5, 2**62)]
)
def test_few_examples_and_impossible_totals_give_no_factor(examples, correct, level):
    with pytest.raises(UpdateError):
        fit_logit_factor(np.array([examples, correct, *[level] * (CONFIDENCE_SIZE - 2)]))


def validate(size, groups, *, grouped=True):
    """Sessions of near copies. Returns the standardised features, the labels, the path, the sums and the scores."""
    torch.manual_seed(0)
    labels = (torch.arange(groups) % CLASSES).repeat_interleave(size)
    features = 0.3 * torch.randn(CLASSES, FEATURES)[labels] + torch.randn(groups, FEATURES).repeat_interleave(size, 0)
    features += 0.05 * torch.randn_like(features)
    statistics = FeatureStatistics(FEATURES, CLASSES, 8.0)
    path = statistics.compute_ridge_path(statistics.compute_sums(0, [(features, labels)]))
    rows = [ExampleRow(0, x[None], y[None]) for x, y in zip(features, labels, strict=True)]
    step, scores = size if grouped else 1, []
    reader = SimpleNamespace(iter_groups=lambda: (rows[n : n + step] for n in range(0, len(rows), step)))
    sums = sum_left_out(statistics, pack_path(path, balanced=False), reader, lambda x: scores.append(x) or 8 * x)
    return statistics(features).double(), labels, path, sums, scores


@pytest.mark.slow
@pytest.mark.parametrize("size", [1, 4])
def test_a_group_gets_the_scores_of_a_regression_without_it(size):
    features, labels, _, _, scores = validate(size, 24)
    others, targets = features[size:], F.one_hot(labels[size:]).double()
    centred = others - others.mean(0)
    for ridge, found in zip(RIDGES, scores, strict=True):
        weight = torch.linalg.solve(
            centred.T @ centred + ridge * len(labels) * torch.eye(FEATURES), centred.T @ targets
        )
        expected = (features[:size] - others.mean(0)) @ weight + targets.mean(0)
        torch.testing.assert_close(found[:size], expected, atol=0.02, rtol=0)


@pytest.mark.slow
def test_near_copies_get_a_larger_ridge_term_if_they_are_left_out_together():
    together, alone = (choose_ridge_and_factor(*validate(5, 60, grouped=one)[2:4])[0] for one in (True, False))
    assert alone == RIDGES[0]
    assert together >= 4 * alone


@pytest.mark.parametrize("balanced", [False, True, None])
def test_the_linear_heads_of_videos_scale_all_scores_alike(balanced):
    heads, summaries = LinearHeads([4], "ab", balanced=balanced), torch.rand(12, 4)
    sessions = [([x[None]], torch.tensor([int(n < 3)])) for n, x in enumerate(summaries)]
    for step in range(2):
        heads.apply_totals(step, heads.compute_sums(step, sessions))
    before = heads.fuse(heads([summaries]), torch.ones(2, 1))
    heads.scale_scores(1.7)
    torch.testing.assert_close(heads.fuse(heads([summaries]), torch.ones(2, 1)), 1.7 * before)


@pytest.mark.parametrize("fitted_with", [False, None])
def test_stored_heads_of_videos_answer_as_they_were_fitted(fitted_with):
    summaries = torch.rand(12, 4, generator=torch.Generator().manual_seed(0))
    sessions = [([x[None]], torch.tensor([int(n < 3)])) for n, x in enumerate(summaries)]
    fitted, loaded = (LinearHeads([4], "ab", balanced=balanced) for balanced in (fitted_with, None))
    for step in range(2):
        fitted.apply_totals(step, fitted.compute_sums(step, sessions))
    loaded.load_state_dict(fitted.state_dict())
    frequent, rare = loaded.fuse(torch.zeros(1, 2, 1), torch.ones(2, 1))[0].tolist()
    assert frequent / rare == pytest.approx(3 if fitted_with is False else 3**0.5)


def test_a_person_is_one_group_in_all_classes_but_files_of_the_same_name_are_not(tmp_path):
    for name in ("a/7", "a/ann/1", "b/7", "b/ann/ann"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / f"{name}.png").write_text(f"{name} is never decoded")
    examples = list_examples(tmp_path, Layout(("images",)))
    assert FileDataset(OwnData(tmp_path, examples), examples, "ab", None).groups == ["a/7", "ann", "b/7", "ann"]
