"""Rounds of a strategy on a scripted grid."""

from neurofed.options.plan import RunPlan
from neurofed.v1.control_pb2 import RunSpec
from server.rounds.evaluation import BackgroundThread, Evaluator
from server.rounds.loop import LoopHooks, RoundLoop


def run_rounds(strategy, grid, start, last_round, emit, save, *, test=None, **options):
    """Run the rounds after the checkpoint `start`, whose scores are known. `options` are those of the run."""
    evaluator = Evaluator(test, emit, BackgroundThread())
    plan = RunPlan(rounds=last_round, start="initial" if options.get("initial") else "random")
    loop = RoundLoop(RunSpec(**options), plan, {}, strategy, grid, evaluator, LoopHooks(emit, save))
    loop.start_at(start, start.round_number)
    loop.run()
