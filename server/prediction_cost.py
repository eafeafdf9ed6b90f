"""The stage that meters the predictions of a run's model: in evaluation mode, on the aggregator's test examples."""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from neurofed.report.step import find_chip_name
from neurofed.v1.monitor_pb2 import PredictionsCounted, Snapshot
from server.rounds.evaluation import GlobalModel
from server.rounds.stages import KeptModelStage, StageContext
from workloads.prediction.operation_counts import count_operations
from workloads.task import AnyTask
from workloads.training.parameters import loaded_state

if TYPE_CHECKING:
    from neuro_engine.network import SpikingNetwork

_LOG = logging.getLogger(__name__)


class PredictionCost(KeptModelStage):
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
        super().__init__(context)
        self._task, self._network, self._read_snapshot = task, network, read_snapshot

    def examine(self, model: GlobalModel, round_number: int) -> None:
        evaluator = self._context.scorer.evaluator
        if self._context.run.trace and evaluator.has_test_data:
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

        name, chip = find_chip_name(self._read_snapshot()), None
        with suppress(ValueError):  # the workers have a chip's file of their own
            chip = Chip.load(name)
        with loaded_state(self._network, model.whole):
            counted = count_operations(self._task, self._network, chip)
        if counted is not None:
            counted.round, counted.chip = model.round_number, name
        return counted
