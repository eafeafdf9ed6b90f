"""Rounds of sums on a trained model: they renew its scaling, its head and "unknown".

    a burst begins         sums, if the workers' examples have changed (`BaseTask.sums_in_bursts`)
    a burst or a run ends  sums, if training has changed the features (`BaseTask.sums_after_training`);
                           otherwise the model of the burst's sums again, unless training has improved it

They belong to a training round, and only its checkpoint stores their result. So a repeated round repeats them too.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Mapping
from dataclasses import asdict, dataclass, field, replace
from typing import Any

from neurofed import flower
from neurofed.errors import DataError, NotEnoughWorkersError, UpdateError
from neurofed.events.preparation import SUMS_LACK, SUMS_RENEWED
from neurofed.options.compatibility import find_sums_obstacle
from neurofed.options.standing import MIN_NEW_EXAMPLES, ends_burst, is_standing
from neurofed.transport.protocol import LATER_SUMS
from neurofed.transport.record_names import POLL_SIZE, POLL_STEP, SUMS_SIZE, SUMS_STEP
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.monitor_pb2 import RunNoted
from server.rounds.checkpoint import SUMS_KEY, Checkpoint
from server.rounds.evaluation import GlobalModel
from server.rounds.grid import FleetGrid
from server.rounds.lineage import Lineage
from server.rounds.model_parts import ModelParts
from server.rounds.secagg_session import WorkerPool
from server.sums.collection import SumsCollector, create_collector, join_names, sum_steps
from workloads.task import AnyTask
from workloads.training.constants import load_constants, remove_constants, store_constants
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
        start: names the file with the shared tensors of that model, during a burst that has begun with it.
    """

    round: int = 0
    constants: Mapping[str, str] | None = None
    poll: int | None = None
    start: Mapping[str, str] = field(default_factory=dict)


def renews_in_bursts(run: RunSpec, task: AnyTask) -> bool:
    """Whether a run's bursts begin with sums. They would replace all that a model of `--initial` has learned."""
    return bool(task.sums_in_bursts and run.data and is_standing(run) and not (run.initial or find_sums_obstacle(run)))


class SumsRenewal:
    """Decides when a run has sums after round 0, and collects them. The run's notes say what has happened.

    Args:
        run: the options of the run.
        task: has the steps.
        pool: the workers.
        config: the configuration that each task carries, with the run's number of rounds.
        parts: divides the new models.
        await_evaluation: waits until no other thread uses the task.
    """

    def __init__(
        self,
        run: RunSpec,
        task: AnyTask,
        pool: WorkerPool,
        config: Mapping[str, Any],
        parts: ModelParts,
        await_evaluation: Callable[[], None],
    ) -> None:
        self._run, self._task, self._pool, self._config, self._parts = run, task, pool, config, parts
        self._await_evaluation = await_evaluation
        self._record, self._has_round_zero = _SumsRecord(), False

    @property
    def state(self) -> dict[str, Any]:
        """The entry of a checkpoint's state, if there is anything to remember."""
        return {} if self._record.constants is None else {SUMS_KEY: asdict(self._record)}

    def restore(self, checkpoint: Checkpoint) -> None:
        """Continue after a checkpoint."""
        self._record = _SumsRecord(**checkpoint.state.get(SUMS_KEY, {}))
        self._has_round_zero = Lineage.read(self._run, checkpoint).summed

    def begin_round(self, in_use: GlobalModel, round_number: int) -> GlobalModel:
        """The model that a round trains. A new one has the round 0, so that no board predicts with it yet."""
        if not renews_in_bursts(self._run, self._task):
            return in_use
        if round_number == 1 and self._has_round_zero:
            self._record = _SumsRecord(0, in_use.entries, 0, self._store_start(in_use))
        if not ends_burst(self._run, round_number - 1):
            return in_use
        remove_constants(self._parts.folder, self._record.start)
        self._record = replace(self._record, start={})
        try:
            collector = self._create_collector()
            poll = self._poll(collector, in_use, round_number)
            whole = self._sum(collector, in_use, round_number)
            self._require_recent_workers(collector, in_use, round_number)
        except (_NoSumsError, NotEnoughWorkersError, UpdateError) as error:
            self._emit_note(round_number, f'the burst learns without new sums, so "unknown" stays as it is: {error}')
            return in_use
        renewed = self._parts.divide(0, whole)
        self._record = _SumsRecord(round_number, renewed.entries, poll, self._store_start(renewed))
        self._emit_note(round_number, _describe_totals(collector))
        return renewed

    def end_round(self, trained: GlobalModel, has_gained: Callable[[GlobalModel, GlobalModel], bool]) -> GlobalModel:
        """The model of a round. `has_gained` takes a model of sums and the trained one."""
        round_number, record = trained.round_number, self._record
        if not (round_number == self._config["num-server-rounds"] or ends_burst(self._run, round_number)):
            return trained
        if self._task.sums_after_training:
            return self._renew_after_training(trained)
        if record.start and record.constants == trained.entries:
            with contextlib.suppress(DataError):  # its file is gone if the run repeats an earlier burst
                stored = load_constants(record.start)
                summed = replace(trained, arrays=flower.to_record({name: stored[name] for name in trained.arrays}))
                if not has_gained(summed, trained):
                    self._emit_note(round_number, "training has gained nothing, so the model is that of the sums")
                    return summed
        return trained

    def _renew_after_training(self, trained: GlobalModel) -> GlobalModel:
        round_number = trained.round_number
        try:
            collector = self._create_collector()
            renewed = self._parts.divide(round_number, self._sum(collector, trained, round_number))
        except (_NoSumsError, NotEnoughWorkersError, UpdateError) as error:
            self._emit_note(round_number, f'no new sums, so the head and "unknown" are not renewed: {error}')
            return trained
        poll = self._record.poll if self._record.constants == trained.entries else None
        self._record = _SumsRecord(round_number, renewed.entries, poll)
        self._emit_note(round_number, _describe_totals(collector))
        return renewed

    def _store_start(self, summed: GlobalModel) -> Mapping[str, str]:
        if self._task.sums_after_training:
            return {}
        return store_constants(self._parts.folder, flower.to_numpy(summed.arrays))

    def _create_collector(self) -> SumsCollector:
        if self._parts.personal:
            raise _NoSumsError("the workers' personal layers depend on the earlier ones")
        if isinstance(grid := self._pool.grid, FleetGrid) and (older := grid.list_lacking(LATER_SUMS)):
            raise _NoSumsError(f"update neurofed on {join_names(older)}")
        if obstacle := find_sums_obstacle(self._run):
            raise _NoSumsError(obstacle)
        return create_collector(self._run, self._pool)

    def _poll(self, collector: SumsCollector, in_use: GlobalModel, round_number: int) -> int:
        """Ask whether new sums are worth their bytes. The answers are masked too. Returns the first total."""
        config = {**self._config, "server-round": round_number, SUMS_STEP: POLL_STEP, SUMS_SIZE: POLL_SIZE}
        poll, would_forget = collector.collect(config).tolist()
        if would_forget:
            raise _NoSumsError("they would lack deleted examples, which --replay keeps")
        self._require_recent_workers(collector, in_use, round_number)
        if (in_use.entries, poll) == (self._record.constants, self._record.poll):
            raise _NoSumsError(f"no worker has {MIN_NEW_EXAMPLES} new training examples")
        return int(poll)

    def _require_recent_workers(self, collector: SumsCollector, in_use: GlobalModel, round_number: int) -> None:
        """A board that is away for one burst must not lose its scene. A model that lacks its sums cannot wait."""
        trained_in, first = self._pool.assigner.state_rounds, round_number - (self._run.burst or 1)
        recent = {name for name, last in trained_in.items() if last >= first and name not in self._pool.quarantine}
        if in_use.entries == self._record.constants and (absent := sorted(recent - set(collector.contributors))):
            raise _NoSumsError(f"they would lack {join_names(absent)}")

    def _sum(self, collector: SumsCollector, model: GlobalModel, round_number: int) -> Mapping[str, Any]:
        """All tensors of the model, after sums over the examples of this round."""
        self._await_evaluation()
        load_state(network := self._task.build_model(), model.whole)
        config = {**self._config, "server-round": round_number}
        sum_steps(collector, self._task, network, config, self._parts.folder, is_trained=True)
        return state_arrays(network)

    def _emit_note(self, round_number: int, text: str) -> None:
        self._pool.emit(RunNoted(text=f"round {round_number}: {text}"))


def _describe_totals(collector: SumsCollector) -> str:
    text = f"the totals of {len(collector.contributors)}{SUMS_RENEWED}"
    return text + (SUMS_LACK + join_names(collector.absent) if collector.absent else "")
