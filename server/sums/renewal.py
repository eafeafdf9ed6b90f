"""Rounds of sums on a trained model: they renew its scaling, its head and "unknown".

    a burst begins         sums, if the workers' examples have changed (`RunPlan.sums_in_bursts`)
    a burst or a run ends  sums, because training has changed the features (`RunPlan.sums_after_training`)

They belong to a training round, and only its checkpoint stores their result. So a repeated round repeats them too.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import asdict, dataclass
from typing import Any

from neurofed.errors import NotEnoughWorkersError, UpdateError
from neurofed.events.preparation import join_names
from neurofed.options.compatibility import find_sums_obstacle
from neurofed.options.plan import RunPlan
from neurofed.options.standing import MIN_NEW_EXAMPLES
from neurofed.transport.protocol import LATER_SUMS
from neurofed.transport.record_names import POLL_SIZE, POLL_STEP, SUMS_SIZE, SUMS_STEP
from server.rounds.checkpoint import SUMS_KEY, Checkpoint
from server.rounds.evaluation import GlobalModel
from server.rounds.model_parts import ModelParts
from server.sums.collection import SumsCollector, create_collector
from server.sums.steps import SumsRunner
from workloads.training.parameters import load_state, state_arrays


class _NoSumsError(Exception):
    """Says why the model keeps its earlier sums. The round goes on."""


@dataclass(frozen=True, slots=True)
class _SumsRecord:
    """A run's newest sums.

    Attributes:
        round: their round.
        constants: the `entries` of the model that they have set. The run may have gone back to another model since.
        poll: the total of the poll that came before them. It changes with the workers' examples.
    """

    round: int = 0
    constants: Mapping[str, str] | None = None
    poll: int | None = None


class SumsRenewal:
    """Collects the sums that a plan has after round 0.

    Args:
        plan: says when.
        runner: has the run, its task and its workers.
        parts: divides the new models.
        await_evaluation: waits until no other thread uses the task.
    """

    def __init__(
        self, plan: RunPlan, runner: SumsRunner, parts: ModelParts, await_evaluation: Callable[[], None]
    ) -> None:
        self._plan = plan
        self._runner = runner
        self._run = runner.run
        self._pool = runner.pool
        self._parts = parts
        self._await_evaluation = await_evaluation
        self._record = _SumsRecord()
        self._record_before_training = self._record

    @property
    def state(self) -> dict[str, Any]:
        """The entry of a checkpoint's state, if there is anything to remember."""
        return {} if self._record.constants is None else {SUMS_KEY: asdict(self._record)}

    def restore(self, checkpoint: Checkpoint) -> None:
        """Continue after a checkpoint."""
        if stored := checkpoint.state.get(SUMS_KEY):
            self._record = _SumsRecord(stored["round"], stored["constants"], stored["poll"])

    def begin_burst(self, in_use: GlobalModel, round_number: int) -> GlobalModel:
        """The model that a burst trains. A new one has the round 0, so that no board predicts with it yet."""
        if not self._plan.sums_in_bursts:
            return in_use
        if round_number == 1:
            if self._plan.start == "sums":
                self._record = _SumsRecord(0, in_use.entries, 0)
            return in_use
        try:
            collector = self._create_collector()
            poll = self._poll(collector, in_use, round_number)
            whole = self._sum(collector, in_use, round_number)
            self._require_recent_workers(collector, in_use, round_number)
        except (_NoSumsError, NotEnoughWorkersError, UpdateError) as error:
            self._runner.report_obstacle(round_number, str(error))
            return in_use
        renewed = self._parts.divide(0, whole)
        self._record = _SumsRecord(round_number, renewed.entries, poll)
        self._runner.report_totals(round_number, collector)
        return renewed

    def end_training(self, trained: GlobalModel) -> GlobalModel:
        """The model of the last round of a run or a burst."""
        self._record_before_training = self._record
        if not self._plan.sums_after_training:
            return trained
        round_number = trained.round_number
        try:
            collector = self._create_collector()
            renewed = self._parts.divide(round_number, self._sum(collector, trained, round_number))
        except (_NoSumsError, NotEnoughWorkersError, UpdateError) as error:
            self._runner.report_obstacle(round_number, str(error))
            return trained
        poll = self._record.poll if self._record.constants == trained.entries else None
        self._record = _SumsRecord(round_number, renewed.entries, poll)
        self._runner.report_totals(round_number, collector)
        return renewed

    def forget_training(self) -> None:
        """Take back `end_training`, because the burst keeps the model that it began with."""
        self._record = self._record_before_training

    def _create_collector(self) -> SumsCollector:
        if self._parts.personal:
            raise _NoSumsError("the workers' personal layers depend on the earlier ones")
        self._runner.require_capability(LATER_SUMS)
        if obstacle := find_sums_obstacle(self._run):
            raise _NoSumsError(obstacle)
        return create_collector(self._run, self._pool)

    def _poll(self, collector: SumsCollector, in_use: GlobalModel, round_number: int) -> int:
        """Ask whether new sums are worth their bytes. The answers are masked too. Returns the first total."""
        config = {**self._runner.config, "server-round": round_number, SUMS_STEP: POLL_STEP, SUMS_SIZE: POLL_SIZE}
        poll, would_forget = collector.collect(config).tolist()
        if would_forget:
            raise _NoSumsError("they would lack deleted examples, which --replay keeps")
        self._require_recent_workers(collector, in_use, round_number)
        if (in_use.entries, poll) == (self._record.constants, self._record.poll):
            raise _NoSumsError(f"no worker has {MIN_NEW_EXAMPLES} new training examples")
        return int(poll)

    def _require_recent_workers(self, collector: SumsCollector, in_use: GlobalModel, round_number: int) -> None:
        """A board that is away for one burst must not lose its scene. A model that lacks its sums cannot wait."""
        trained_in = self._pool.assigner.state_rounds
        first = round_number - (self._run.burst or 1)
        recent = {name for name, last in trained_in.items() if last >= first and name not in self._pool.quarantine}
        if in_use.entries == self._record.constants and (absent := sorted(recent - set(collector.contributors))):
            raise _NoSumsError(f"they would lack {join_names(absent)}")

    def _sum(self, collector: SumsCollector, model: GlobalModel, round_number: int) -> Mapping[str, Any]:
        """All tensors of the model, after sums over the examples of this round."""
        self._await_evaluation()
        network = self._runner.task.build_model()
        load_state(network, model.whole)
        self._runner.set_model(collector, network, round_number, validates=self._plan.validates_sums)
        return state_arrays(network)
