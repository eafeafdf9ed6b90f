"""What a run keeps, and the sentence that says why."""

from dataclasses import replace

import numpy as np
import pytest

from neurofed import metrics
from neurofed.options.plan import RunPlan
from neurofed.report.gain import describe_comparison
from neurofed.scoring.scores import Evaluation
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.monitor_pb2 import ModelsCompared
from server.choice.comparison import ModelJudge
from server.choice.replacement import check_replacement
from server.rounds.evaluation import WorkerScores


def create_judge(*, masked=False, trusts=True):
    plan = RunPlan(start="sums", choice="compared", choice_data="workers", trusts_training=trusts)
    return ModelJudge(RunSpec(privacy="secure-aggregation" if masked else "none"), plan, None, None)


def report(values, name, masked):
    scores = {name: float(np.mean(values))}
    return WorkerScores(1, scores) if masked else WorkerScores(len(values), Evaluation(scores, None, {name: values}))


def compare(workers, name=metrics.ACCURACY, *, masked=False, trusts=True):
    judge = create_judge(masked=masked, trusts=trusts)
    before, after = ({node: report(one[side], name, masked) for node, one in enumerate(workers)} for side in (0, 1))
    compared = judge.compare(before, after, 1)
    return compared, describe_comparison(compared, judge.plan)


def change(examples, corrected=0, spoiled=0):
    counts = corrected, spoiled, examples - corrected - spoiled
    return np.repeat((0, 1, 1), counts).tolist(), np.repeat((1, 0, 1), counts).tolist()


@pytest.mark.parametrize("trusts", [False, True])
@pytest.mark.parametrize(
    ("workers", "masked", "verdict", "keeps", "words"),
    [
        ([change(10, 6), change(5, 0, 5), change(10)], False, "not-better", False, "The workers disagree"),
        (
            [change(300, 0, 150), *[change(10, 2)] * 4],
            False,
            "disputed",
            True,
            "disagree: the trained model is clearly",
        ),
        ([change(50, 0, 8), *[change(50, 20)] * 4], False, "better", True, "The workers disagree"),
        ([change(1, 1), change(1), change(1)], True, "undecided", True, "may be chance"),
        ([change(300, 0, 21)] * 3, True, "not-better", False, "no gain"),
        ([change(10, 10), *[change(50, 0, 5)] * 2], True, "not-better", False, "no gain"),
        ([change(10, 0, 10), *[change(50, 5)] * 2], True, "disputed", True, "The workers disagree"),
    ],
)
def test_the_evidence_decides_before_the_default(workers, masked, verdict, keeps, words, trusts):
    compared, text = compare(workers, masked=masked, trusts=trusts)
    assert (compared.verdict, compared.keeps_trained) == (verdict, keeps)
    assert words in text


def test_an_upscaler_keeps_a_gain_that_its_few_images_cannot_prove():
    compared, text = compare([([6.0], [6.0 + gain]) for gain in (2, 1, -1, 3, 0.5)], metrics.TEXTURE, trusts=False)
    assert (compared.verdict, compared.keeps_trained, list(compared.worse_workers)) == ("undecided", True, [])
    assert "may be chance" in text


@pytest.mark.parametrize(("last", "kept"), [(0.5, 1), (0.8, 2)])
def test_under_masks_the_best_round_replaces_only_a_last_one_that_lost(last, kept):
    def score_round(number):
        return {node: WorkerScores(1, {metrics.ACCURACY: (0.7, 0.9, last)[number]}) for node in range(3)}

    compared = create_judge(masked=True).compare_rounds(score_round, 2, 1)
    assert (compared.round, compared.keeps_trained) == (kept, True)


@pytest.mark.slow
@pytest.mark.parametrize("masked", [False, True])
def test_no_sentence_contradicts_its_figures(masked):
    rng = np.random.default_rng(0)
    for _ in range(300):
        sizes = rng.choice([1, 5, 10, 60], rng.integers(1, 6))
        workers = [change(size, *rng.multinomial(size, rng.dirichlet([0.4, 0.3, 1]))[:2]) for size in sizes]
        compared, text = compare(workers, masked=masked)
        assert "a gain" not in text or compared.after > compared.before
        assert not ("no clear loss" in text and "clearly worse" in text)
        assert not (masked and ("clear" in text or "beyond chance" in text))
        assert "disagree" in text or not (compared.better_workers and compared.worse_workers)


@pytest.mark.parametrize(
    "stored",
    [
        {"verdict": "better", "after": 0.4, "examples": 340},
        {"verdict": "better", "after": 0.9},
        {"verdict": "better-for-one", "after": 0.9, "examples": 25, "worse_workers": ["b"]},
    ],
)
def test_a_wrong_claim_of_a_stored_run_is_not_repeated(stored):
    compared = ModelsCompared(round=3, keeps_trained=True, score=metrics.ACCURACY, before=0.8, **stored)
    text = describe_comparison(compared, create_judge().plan)
    assert "beyond chance" not in text
    assert "keeps the model of round 3" in text


@pytest.mark.parametrize(
    ("workers", "options", "replaces"),
    [
        ([change(100, 3, 6)], {}, True),  # it may be chance
        ([change(100, 0, 6)], {}, False),
        ([change(100, 0, 6)], {"max_drop": 0.1}, True),
        ([change(100, 0, 16)], {"max_drop": 0.1}, False),
        ([change(20, 0, 10), change(20), change(20)], {}, False),  # one worker's scene is forgotten
        ([change(40, 30), change(40, 0, 8), change(40, 0, 8)], {}, True),  # one worker's new scene is learned
        ([change(100, 0, 6)] * 3, {"privacy": "secure-aggregation"}, True),
        ([change(100, 0, 30)] * 3, {"privacy": "secure-aggregation"}, False),
    ],
)
def test_only_a_significant_loss_prevents_a_replacement(workers, options, replaces):
    judge = replace(create_judge(), run=RunSpec(**options))
    masked = "privacy" in options
    sides = ({node: report(one[side], metrics.ACCURACY, masked) for node, one in enumerate(workers)} for side in (0, 1))
    assert check_replacement(judge, *sides).replaces == replaces


@pytest.mark.parametrize("later", [{}, {0: WorkerScores(5, {"psnr-db": float("nan")})}])
def test_a_model_without_a_finite_score_replaces_none(later):
    assert not check_replacement(create_judge(), {0: WorkerScores(5, {"psnr-db": 30.0})}, later).replaces
