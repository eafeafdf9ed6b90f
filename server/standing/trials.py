"""Lets the workers score the model in use and a candidate on the same held-out examples."""

from __future__ import annotations

from dataclasses import replace

from flwr.app import ArrayRecord
from flwr.serverapp import Grid

from neurofed import flower
from neurofed.standing import ends_burst
from neurofed.transport.record_names import CANDIDATE, IN_USE, MODEL_ROUND, PURPOSE
from neurofed.v1.control_pb2 import RunSpec
from server.rounds.assignments import Order, Orders
from server.rounds.evaluation import Table, tables


class Trials:
    """The additional evaluations of a run on private data.

    Args:
        run: the run.
        gated: whether the workers' scores decide on each new model. Otherwise they only show the drift after a wait.

    Attributes:
        in_use: the workers' scores of the model from which the current round starts, by node; empty if not needed.
    """

    def __init__(self, run: RunSpec, *, gated: bool) -> None:
        self._run, self._gated = run, gated
        self.in_use: dict[int, Table] = {}

    def begin(self, orders: Orders, order: Order, grid: Grid, model: ArrayRecord) -> None:
        """Score the model in use, before the training tasks of `order` are sent."""
        before = order.round_number - 1
        needed = ends_burst(self._run, before) or (self._gated and bool(before or self._run.initial))
        labelled = replace(order, config={MODEL_ROUND: before, **order.config})
        self.in_use = self._scores(orders, labelled, grid, model, IN_USE) if needed else {}

    def candidate(self, orders: Orders, order: Order, grid: Grid, model: ArrayRecord) -> dict[int, Table]:
        """The scores of the round's new model, by node; empty if there is nothing to compare them with."""
        return self._scores(orders, order, grid, model, CANDIDATE) if self.in_use else {}

    def _scores(self, orders: Orders, order: Order, grid: Grid, model: ArrayRecord, purpose: str) -> dict[int, Table]:
        trial = replace(order, config={**order.config, PURPOSE: purpose}, model=model)
        messages = orders.ask_for_scores(trial, grid, order.round_number, frozenset(orders.asked))
        return {
            reply.metadata.src_node_id: table
            for reply in grid.send_and_receive(messages, timeout=self._run.round_timeout_s)
            if not reply.has_error()
            for table in tables(flower.metric_records(reply.content).values())
        }
