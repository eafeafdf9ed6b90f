"""The one comparison that stands before each replacement of a trained model.

Both models are scored on the same examples: the aggregator's validation data, or else its test data, or else the
workers' held-out examples. After a significant loss, the earlier model stays.

`guard` applies this to a training cycle and to a run with `--initial`, and `deployment` to the model of a later run.
"""

from __future__ import annotations

import functools
from dataclasses import replace
from typing import Final

from neurofed.options.compatibility import adds_noise
from neurofed.options.plan import ScoredData
from neurofed.scoring.best import is_fraction
from neurofed.v1.monitor_pb2 import ReplacementChecked
from server.choice.comparison import ModelJudge
from server.rounds.evaluation import NodeScores
from server.rounds.stages import StageContext

UNCOVERED_CHOICE: Final = (
    "epsilon would not cover a choice on the workers' examples, and the aggregator has no test data"
)
OTHER_VERSION: Final = "another version of the package has trained that model"


def find_obstacle(context: StageContext) -> str:
    """Why a run may not compare its models; empty if it may."""
    if context.parts.personal:
        return "personal layers suit only the newest model"
    if adds_noise(context.run) and _choose_data(context) == "workers":
        return UNCOVERED_CHOICE
    return ""


def create_judge(context: StageContext, round_number: int) -> ModelJudge:
    """The judge of a replacement after a round. Workers use their files of that round."""
    scorer = context.scorer
    plan = replace(context.plan, choice_data=_choose_data(context))
    at_workers = functools.partial(scorer.score_at_workers, round_number)
    return ModelJudge(context.run, plan, scorer.evaluator, at_workers, scorer.name_worker)


def check_replacement(judge: ModelJudge, earlier: NodeScores, later: NodeScores) -> ReplacementChecked:
    """Whether the later model may replace the earlier one. With an `obstacle`, it may not as far as this can tell."""
    compared = judge.compare(earlier, later, 0)
    if not compared.score:
        reason = "only one of the two models was scored" if earlier or later else "no held-out example was scored"
        return ReplacementChecked(obstacle=reason)
    is_tolerated = is_fraction(compared.score) and compared.before - compared.after <= judge.run.max_drop
    return ReplacementChecked(
        replaces=is_tolerated or not judge.finds_loss(earlier, later, compared),
        score=compared.score,
        before=compared.before,
        after=compared.after,
        examples=compared.examples,
        data=judge.plan.choice_data,
    )


def _choose_data(context: StageContext) -> ScoredData:
    """The aggregator's data come first, because only they show wrong labels on the workers."""
    evaluator = context.scorer.evaluator
    if evaluator.has_validation_data:
        return "validation"
    return "test" if evaluator.has_test_data else "workers"
