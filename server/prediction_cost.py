"""The stage that meters the predictions of a run's model: in evaluation mode, on the aggregator's test examples."""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import asdict
from functools import partial
from typing import TYPE_CHECKING

from neurofed.report.step import find_chip_name
from neurofed.v1.monitor_pb2 import PredictionsCounted, Snapshot
from server.rounds.checkpoint import Checkpoint
from server.rounds.evaluation import GlobalModel
from server.rounds.round import Round
from server.rounds.stages import Stage, StageContext
from workloads.dataset_task import DatasetTask
from workloads.task import AnyTask
from workloads.training.parameters import loaded_state
from workloads.traits import describe_settings

if TYPE_CHECKING:
    from neuro_engine.network import SpikingNetwork

_LOG = logging.getLogger(__name__)


class PredictionCost(Stage):
    """Counts the model that the run keeps at the end of each cycle. A failure is logged, and costs only the figure.

    Args:
        context: the run.
        task: has the test examples.
        network: that of the run's evaluator, so it is used only in the evaluator's thread.
        read_snapshot: shows the workers' chip.
    """

    def __init__(
        self, context: StageContext, task: AnyTask, network: SpikingNetwork, read_snapshot: Callable[[], Snapshot]
    ) -> None:
        self._context, self._task, self._network, self._read_snapshot = context, task, network, read_snapshot
        self._last_model: GlobalModel | None = None

    def start_at(self, checkpoint: Checkpoint) -> None:
        if checkpoint.round_number >= self._context.plan.rounds:
            self._last_model = self._context.restore_model(checkpoint)

    def after_decision(self, current: Round) -> None:
        if current.ends_run:  # its checkpoint and its scores come first
            self._last_model = current.kept
        elif current.ends_cycle and current.kept.is_finished:
            self._report(current.kept)

    def after_last_round(self, round_number: int) -> None:
        if self._last_model is not None:
            self._report(self._last_model)

    def _report(self, model: GlobalModel) -> None:
        evaluator = self._context.scorer.evaluator
        if self._context.run.trace and evaluator.has_test_data and not model.other_code:
            try:
                counted = evaluator.thread.submit(partial(self._count, model))
                evaluator.thread.wait()
            except Exception:
                _LOG.exception("cannot count the predictions of the model of round %d", model.round_number)
                return
            if (event := counted.result()) is not None:
                self._context.emit(event)

    def _count(self, model: GlobalModel) -> PredictionsCounted | None:
        from neuro_engine.chip import Chip
        from neuro_engine.cost.operation_energy import compute_operation_energy
        from neuro_engine.meter.predictions import count_predictions

        task = self._task
        # Other models compute more than one pass of their network for an answer
        if not (isinstance(task, DatasetTask) and (task.classes or describe_settings(task.settings).is_users_module)):
            return None
        with loaded_state(self._network, model.whole):
            tally = count_predictions(self._network, ((batch.inputs, batch.size) for batch in task.test_batches()))
        if not tally.trace.geometry:
            return None
        name, chip = find_chip_name(self._read_snapshot()), None
        with suppress(ValueError):  # the workers have a chip's file of their own
            chip = Chip.load(name)
        figures = asdict(compute_operation_energy(tally, chip))
        figures["spike_rate"] = tally.trace.mean_spike_rate()
        return PredictionsCounted(round=model.round_number, examples=tally.trace.samples, chip=name, **figures)
