"""The rule that chooses between two models, on the scores that workers report, and the sentence that says why."""

import math

import numpy as np
import pytest

from neurofed.report.decision import state_decision
from neurofed.scoring.rule import Trial, find_failed
from neurofed.scoring.scores import Evaluation
from neurofed.v1.control_pb2 import RunSpec
from server.choice.trials import ScorePairs
from server.rounds.evaluation import GroupScore, WorkerScores, pack_groups, read_scores


def decide(reports, name="accuracy", **options):
    """A report is a worker's number of examples, and its scores of the current model and of the challenger."""
    sides = ({node: WorkerScores(one[0], {name: one[side]}) for node, one in enumerate(reports)} for side in (1, 2))
    return ScorePairs(RunSpec(**options), "workers", *sides).decide()


@pytest.mark.parametrize(
    ("name", "before", "after", "max_drop", "replaces"),
    [
        ("accuracy", 0.75, 0.75, 0, True),
        ("accuracy", 0.75, 0.5, 0, False),
        ("accuracy", 0.9, 0.89, 0, False),
        ("accuracy", 0.9, 0.88, 0.02, True),
        ("accuracy", 0.9, 0.87, 0.02, False),
        ("psnr-db", 30, 29.99, 0, False),
        ("psnr-db", 30, math.nan, 0.5, False),
        ("loss", 1, 0.5, 0, True),
        ("loss", 1, 1.05, 0, False),
        ("loss", 1, 1.05, 0.1, True),
        ("loss", 1, -math.inf, 0, False),
    ],
)
@pytest.mark.parametrize("examples", [4, 4000])
def test_a_challenger_must_score_at_least_as_well_however_few_the_examples(
    name, before, after, max_drop, replaces, examples
):
    assert decide([(examples, before, after)], name, max_drop=max_drop).replaces == replaces


@pytest.mark.parametrize(
    ("reports", "max_drop", "replaces"),
    [
        ([(50, 0.89, 0.74), (50, 0.89, 0.74), (50, 0.0, 1.0)], 0, False),
        ([(50, 0.89, 0.84), (50, 0.89, 0.84), (50, 0.0, 1.0)], 0.02, False),
        ([(50, 0.89, 0.74), (50, 0.89, 0.74), (10**6, 0.9, 1.0)], 0, False),
        ([(50, 0.89, 0.89), (50, 0.89, 0.89), (50, 0.9, 0.2)], 0, False),
        ([(300, 0.8, 0.6), (1, 0, 1), (1, 0, 1)], 0, False),
        ([(50, 0.89, 0.88), (50, 0.89, 0.85), (50, 0.2, 0.9)], 0, True),
        ([(50, 0.89, 0.88), (50, 0.89, 0.85), (50, 0.2, 0.9)], 0.02, True),
    ],
    ids=["a false gain", "with a limit", "a false size", "a forgotten scene", "tiny workers", "a new scene", "limited"],
)
def test_one_worker_cannot_get_a_worse_model_accepted(reports, max_drop, replaces):
    assert decide(reports, max_drop=max_drop).replaces == replaces


@pytest.mark.parametrize(
    ("old", "lost", "replaces"),
    [(9, 0, True), (9, 1, False), (10, 1, True), (5, 2, False), (40, 4, True), (40, 5, False)],
)
def test_a_cycle_may_lose_a_tenth_of_the_old_examples_whatever_it_gains_on_new_ones(old, lost, replaces):
    def report(old_right, new_right):
        groups = {"old": GroupScore(old, old_right / old), "new": GroupScore(100, new_right / 100)}
        relayed = pack_groups([WorkerScores(old + 100, {}, groups)])
        return {
            1: read_scores({"num-examples": old + 100, "accuracy": (old_right + new_right) / (old + 100)} | relayed)
        }

    checked = ScorePairs(RunSpec(), "workers", report(old, 0), report(old - lost, 100)).decide()
    assert (checked.replaces, checked.examples) == (replaces, old + 100 if replaces else old)
    assert ("by which the earlier model was accepted" in state_decision(checked)) != replaces


@pytest.mark.parametrize(
    ("held_out", "before", "after", "replaces"),
    [
        (1, 1, 0.75, False),
        (1, 1, 0.9, True),
        (0.7, 1, 0.7, True),
        (0.7, 1, 0.5, False),
        (1, 0.8, 0.75, True),
        (1, 0.2, 0.15, False),
    ],
    ids=[
        "half of a scene is swapped",
        "a tenth",
        "memorised",
        "more than was memorised",
        "easy held-out examples",
        "flat outputs",
    ],
)
def test_a_challenger_that_is_right_on_few_held_out_examples_must_also_keep_the_old_labels(
    held_out, before, after, replaces
):
    def report(on_labels):
        worker = WorkerScores(3, {}, {"old": GroupScore(3, held_out), "old-labels": GroupScore(32, on_labels)})
        return {1: read_scores({"num-examples": 9, "accuracy": held_out} | pack_groups([worker] * 3))}

    checked = ScorePairs(RunSpec(), "workers", report(before), report(after)).decide()
    assert (checked.replaces, checked.examples) == (replaces, 9 if replaces else 96)
    assert ("96 examples that had their labels" in state_decision(checked)) != replaces


def test_only_workers_that_scored_both_models_on_equally_many_examples_decide():
    easy, hard = WorkerScores(10, {"accuracy": 0.9}), WorkerScores(10, {"accuracy": 0.2})

    def compare(after):
        return ScorePairs(RunSpec(), "workers", {1: easy, 2: hard}, after).decide()

    assert compare({2: hard}).replaces
    assert compare({1: hard._replace(examples=9), 2: hard}).replaces
    assert not compare({1: hard}).replaces
    assert (compare({}).replaces, compare({}).obstacle) == (False, "no example was scored with both models")


@pytest.mark.parametrize(
    ("corrected", "spoiled", "replaces", "verdict"),
    [(5, 0, True, "better"), (25, 20, True, "undecided"), (3, 4, False, "undecided"), (0, 6, False, "not-better")],
)
def test_the_paired_test_only_words_the_result(corrected, spoiled, replaces, verdict):
    def report(answers):
        values = np.repeat(answers, (corrected, spoiled, 100 - corrected - spoiled)).tolist()
        return {0: WorkerScores(100, Evaluation({"accuracy": np.mean(values)}, None, {"accuracy": values}))}

    checked = ScorePairs(RunSpec(), "test", report((0, 1, 1)), report((1, 0, 1))).decide()
    assert (checked.replaces, checked.verdict) == (replaces, verdict)
    assert ("within the margin of error" in state_decision(checked)) == (verdict == "undecided")


def test_the_first_failed_trial_is_the_reason():
    passed, failed = Trial("workers", "accuracy", 0.5, 0.9), Trial("test", "accuracy", 0.9, 0.5, allowance=0.1)
    assert (find_failed([passed]), find_failed([passed, failed])) == (None, failed)
