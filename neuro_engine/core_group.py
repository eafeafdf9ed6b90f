"""A core group: a network mapped on a chip, trained by its engines."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, field
from functools import reduce
from operator import iadd
from typing import cast

import torch
from torch import Tensor, nn
from torch.optim import Optimizer

from neuro_engine.chip import Chip
from neuro_engine.cost import Cost, cost
from neuro_engine.layers import engine_layers
from neuro_engine.meter.coverage import Coverage
from neuro_engine.meter.forward_pass import BatchSize
from neuro_engine.meter.step import record_module
from neuro_engine.module_snapshot import read_once
from neuro_engine.network import SpikingNetwork
from neuro_engine.norm_statistics import measure_norms
from neuro_engine.optimizer_calls import clear_gradients
from neuro_engine.precision import FP16, LossScaler
from neuro_engine.precision import precision as precision_of
from neuro_engine.pure_loss import PureLoss
from neuro_engine.replay import GraphedStep, Graphs, is_vouched_for
from neuro_engine.step_state import StepState
from neuro_engine.trace import Trace
from neuro_engine.updates import LayerUpdate, RepeatedUpdate, Update

_MAX_REPEATS = 8
"""The repeats of a step divide the loss scale by 2, 4, 8 and so on: by 2^36 in all."""


@dataclass(frozen=True, slots=True)
class Step:
    """Result of one training step.

    Attributes:
        loss: mean loss of the batch, before the update.
        outputs: the network's outputs (B, ...), detached.
        trace: the operations and memory accesses that were counted, with those of repeats. None if the core group does
            not count.
        applied: False if the step was skipped, because no loss scale made its gradients finite. It then changed neither
            weights nor buffers.
        repeats: how often the step was repeated with a smaller loss scale.
        last_trace: the part of `trace` that is the last attempt: what a step costs without an overflow.
        metrics: the other numbers of `CoreGroup.run_own_step`, which has no outputs.
    """

    loss: float
    outputs: Tensor
    trace: Trace | None
    applied: bool = True
    repeats: int = 0
    last_trace: Trace | None = None
    metrics: Mapping[str, float] = field(default_factory=dict)


def _prepare_update(network: SpikingNetwork) -> RepeatedUpdate:
    return RepeatedUpdate(network.engine_layers())


@dataclass(slots=True)
class OwnWork:
    """What `CoreGroup.count_own_work` has seen, once it has ended.

    Attributes:
        trace: as in `Step`.
        has_trained: whether there was an update. If it is set within the block, at least one is counted.
    """

    trace: Trace | None
    has_trained: bool = False


class CoreGroup:
    """The emulated chip that one worker trains on.

    Args:
        network: the network to train. Any torch module does; `neuro_engine.meter` then counts it.
        chip: the chip whose cost `compute_cost` models.
        tracing: False switches counting off. The trained weights are the same, bit for bit.
        precision: name of the number format that the engines use, see `neuro_engine.precision`.

    Attributes:
        coverage: for a network with other layers than NeuroFed's, what its traces leave out; otherwise None.
        scaler: scales the loss where gradients are stored as float16.
        graphs: replay the passes on a GPU.
        micro_batch: most examples in memory at once; 0 means a whole batch. The gradients of a batch's parts are added
            up for one update. Batch norms see one part, and the trace counts each part as a batch.
    """

    def __init__(self, network: nn.Module, chip: Chip, *, tracing: bool = True, precision: str = FP16.name) -> None:
        self.network, self.chip, self.tracing = network, chip, tracing
        self.precision = precision_of(precision)
        self.coverage = network.coverage if isinstance(network, SpikingNetwork) else Coverage()
        if isinstance(network, SpikingNetwork):
            network.set_precision(precision)
        else:
            for _, layer in engine_layers(network):
                layer.precision = self.precision
        self.graphs = Graphs()
        self.micro_batch = 0
        self.reset()

    def reset(self) -> None:
        """Reset the loss scale to its first value, so that the next steps depend on the network alone."""
        self.scaler = LossScaler(self.precision)
        self._state: StepState | None = None

    def train_step(
        self,
        inputs: Tensor,
        targets: Tensor,
        loss: Callable[[Tensor, Tensor], Tensor],
        optimizer: Optimizer,
    ) -> Step:
        """Train on one batch: forward pass, backward pass, update.

        If a gradient overflows float16, the passes are repeated with a smaller loss scale. They start from the same
        buffers and random numbers, so the result is that of a step that had the smaller scale at once.

        Args:
            inputs: (T, B, ...), or (B, ...) for a module of your own, or without `micro_batch` anything that the
                network takes.
            targets: (B, ...).
            loss: a function of outputs and targets that returns a scalar.
            optimizer: the optimizer of the network's parameters. Its hooks see gradients without the loss scale, and do
                not run after an overflow.

        Returns:
            Loss, outputs and trace.
        """
        axis = self._find_batch_axis(inputs, targets)
        size = len(targets) if axis is None else inputs.shape[axis]
        parts = math.ceil(size / self.micro_batch) if self.micro_batch else 1

        def compute_gradients(step: GraphedStep) -> tuple[Tensor, Tensor]:
            if parts == 1:
                return self._add_gradients(step, inputs, targets, loss, 1.0)
            pairs = zip(inputs.tensor_split(parts, axis or 0), targets.tensor_split(parts), strict=True)
            shares = [self._add_gradients(step, x, y, loss, len(y) / size) for x, y in pairs]
            values, outputs = zip(*shares, strict=True)
            return torch.stack(values).sum(), torch.cat(outputs)

        return self._run_step(compute_gradients, optimizer, parts, size)

    def _find_batch_axis(self, inputs: object, targets: Tensor) -> int | None:
        if not isinstance(inputs, Tensor):
            return None
        return 1 if self.coverage is None or inputs.shape[1:2] == targets.shape[:1] else 0

    def measure_norms(self, batches: Iterable[tuple[Tensor, Tensor]]) -> Trace | None:
        """Fit the batch norms' statistics to the weights, by forward passes of some inputs and targets of `train_step`.

        Returns the counts of these passes, or None if the core group does not count.
        """
        parts: list[tuple[Tensor, int]] = []
        for inputs, targets in batches:
            axis = self._find_batch_axis(inputs, targets)
            if axis is None:
                parts.append((inputs, len(targets)))
                continue
            count = math.ceil(inputs.shape[axis] / self.micro_batch) if self.micro_batch else 1
            parts += [(part, part.shape[axis]) for part in inputs.tensor_split(count, axis)]
        total = Trace()

        def run(inputs: Tensor, examples: int) -> None:
            nonlocal total
            trace = Trace()
            with self._record(trace if self.tracing else None):
                self.network(inputs)
            trace.steps, trace.samples = 1, examples
            total += trace

        measure_norms(self.network, parts, run)
        return total if self.tracing else None

    def run_own_step(
        self, step: Callable[[], Mapping[str, float]], optimizer: Optimizer, examples: int, time_steps: int = 0
    ) -> Step:
        """Count a step that does its own passes and updates. It has no loss scale, so it needs a format of 32 bits.

        Args:
            step: trains the network on one batch. It returns `loss`, and any other numbers.
            optimizer: each of its steps is counted as an update. Without any, all trained weights count once.
            examples: size of the batch.
            time_steps: of each example, for a network that the meter counts. With 0 it guesses them.
        """
        with self.count_own_work(optimizer, examples, time_steps) as work:
            numbers = dict(step())
            work.has_trained = True
        trace = work.trace
        return Step(numbers.pop("loss"), torch.empty(examples, 0), trace, last_trace=trace, metrics=numbers)

    @contextmanager
    def count_own_work(self, optimizer: Optimizer, examples: int, time_steps: int = 0) -> Iterator[OwnWork]:
        """Context manager: count the passes and updates of one batch. The arguments are those of `run_own_step`."""
        work, updates = OwnWork(Trace() if self.tracing else None), list[set[Tensor]]()
        trained: set[Tensor] = {p for p in self.network.parameters() if p.requires_grad}
        versions = {p: p._version for p in trained}
        hook = optimizer.register_step_post_hook(lambda *_: updates.append({p for p in trained if p.grad is not None}))
        recording = self._record(work.trace)
        if time_steps and self.coverage is not None:
            size = BatchSize(examples, time_steps)
            recording = record_module(self.network, work.trace, self.coverage, self.precision, size)
        with hook, recording:
            yield work
        if not updates and work.has_trained:
            updates.append(trained)
        elif not updates and (written := {p for p in trained if p._version != versions[p] and p.grad is not None}):
            updates.append(written)  # by another optimizer, or by hand
        work.has_trained = bool(updates)
        if work.trace is not None:
            work.trace.steps, work.trace.samples = 1, examples
            for updated in updates:
                self._count_update(work.trace, optimizer, updated.__contains__)

    def _run_step(
        self,
        compute_gradients: Callable[[GraphedStep], tuple[Tensor, Tensor]],
        optimizer: Optimizer,
        batches: int,
        examples: int,
    ) -> Step:
        """Compute gradients until they are finite or no loss scale can help, and update the weights if they are.

        Args:
            compute_gradients: runs the forward and backward passes with the loss scale. Returns loss and outputs.
            optimizer: does the update.
            batches: number of batches that one call of `compute_gradients` counts as.
            examples: number of their examples.
        """
        state, first_scale, traces = self._save_state(), self.scaler.get_scale(), []
        for repeats in range(_MAX_REPEATS + 1):
            trace = Trace() if self.tracing else None
            clear_gradients(optimizer)
            step = GraphedStep(self.graphs, trace)
            with self._record(trace, step):
                value, outputs = compute_gradients(step)
            loss, *overflows = step.deferred.read(value, *self.scaler.unscale(optimizer))
            if trace is not None:
                trace.steps, trace.samples = batches, examples
                traces.append(trace)
            applied = self.scaler.step(optimizer, overflows)
            if applied or state is None:
                break
            state.restore_buffers()
            if repeats == _MAX_REPEATS or not math.isfinite(loss):
                self.scaler.set_scale(first_scale)  # the scale was not the cause, and later steps need it
                break
            state.restore_generators()
            self.scaler.set_scale(self.scaler.get_scale() / 2**repeats)
        if trace is not None and applied and self.coverage is None:
            counted = read_once(cast("SpikingNetwork", self.network), _prepare_update).count(optimizer)
            trace.record_later(Update(trace.steps, counted))
        elif trace is not None and applied:
            self._count_update(trace, optimizer, lambda p: p.grad is not None)
        total = reduce(iadd, traces, Trace()) if len(traces) > 1 else trace
        return Step(loss, outputs, total, applied, repeats, trace)

    def _save_state(self) -> StepState | None:
        """The state before a step. None without a loss scale, where no step is repeated."""
        if self.precision.storage != torch.float16:
            return None
        if self._state is None:
            self._state = StepState(self.network)
        else:
            self._state.save()
        return self._state

    def compute_cost(self, trace: Trace) -> Cost:
        """The modelled cost of `trace` on this chip: cycles, energy and DRAM traffic."""
        return cost(trace, self.chip)

    def _add_gradients(
        self, step: GraphedStep, inputs: Tensor, targets: Tensor, loss: Callable[[Tensor, Tensor], Tensor], share: float
    ) -> tuple[Tensor, Tensor]:
        """Forward and backward for a share of a batch. Returns its share of the loss, and its outputs."""
        if isinstance(loss, PureLoss) and (gpu := self._find_whole_gpu()):
            value, outputs = step.run_with_loss(self.network, loss, inputs, targets, gpu)
        else:
            outputs = self.network(inputs)
            value = loss(outputs, targets)
        if share != 1:
            value = value * share
        self.scaler.scale(value).backward()
        return value.detach(), outputs.detach()

    def _find_whole_gpu(self) -> torch.device | None:
        """The GPU of the layers, if it can also compute all else that the network does."""
        if self.coverage is not None:
            return None
        network = cast("SpikingNetwork", self.network)
        if (gpu := network.layers._gpu) is None or not is_vouched_for(network) or network._parameters:
            return None
        others = (module for module in network.children() if module is not network.layers)
        return None if any(list(module.parameters()) for module in others) else gpu

    def _record(self, trace: Trace | None, step: GraphedStep | None = None) -> AbstractContextManager[None]:
        if isinstance(self.network, SpikingNetwork):
            return self.network._record(trace, step)
        assert self.coverage is not None
        return record_module(self.network, trace, self.coverage, self.precision)

    def _count_update(self, trace: Trace, optimizer: Optimizer, is_updated: Callable[[Tensor], bool]) -> None:
        layers: Mapping[str, Iterable[Tensor]]
        if self.coverage is None:
            layers = {name: layer.parameters() for name, layer in cast("SpikingNetwork", self.network).engine_layers()}
        else:
            layers = self.coverage.group_parameters(self.network)
        updates = [LayerUpdate.of(name, filter(is_updated, own), optimizer) for name, own in layers.items()]
        trace.record_later(Update(trace.steps, tuple(updates)))
