"""Rounds of a strategy on a scripted grid."""

from unittest.mock import Mock

from neurofed.options.plan import RunPlan
from neurofed.v1.control_pb2 import RunSpec
from server.choice.selection import ModelSelection
from server.rounds.evaluation import BackgroundThread, Evaluator
from server.rounds.loop import RoundLoop
from server.rounds.model_parts import ModelParts
from server.rounds.scoring import Scorer
from server.rounds.stages import StageContext


def run_rounds(strategy, grid, start, last_round, emit, save, *, test=None, is_scored=True, **options):
    """Run the rounds after the checkpoint `start`. `options` are those of the run."""
    run = RunSpec(**options)
    plan = RunPlan(rounds=last_round, start="initial" if run.initial else "random")
    scorer = Scorer(run, {}, strategy, grid, Evaluator(test, emit, BackgroundThread()), emit)
    context = StageContext(run, plan, scorer, ModelParts(), emit)
    loop = RoundLoop(
        context,
        {},
        strategy,
        grid,
        save,
        [
            ModelSelection(
                context=context, store=Mock(newest=lambda: start, load_fallback=lambda: None), read_snapshot=None
            )
        ]
        if run.max_drop
        else [],
    )
    loop.start_at(start, start.round_number if is_scored else -1)
    loop.run()
