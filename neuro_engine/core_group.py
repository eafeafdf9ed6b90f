"""A core group: a network mapped on a chip, trained by its engines."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass

import torch
from torch import Tensor
from torch.optim import Optimizer

from neuro_engine.chip import Chip
from neuro_engine.cost import Cost, cost
from neuro_engine.network import SpikingNetwork
from neuro_engine.precision import FP16, LossScaler
from neuro_engine.precision import precision as precision_of
from neuro_engine.replay import Graphs
from neuro_engine.trace import Engine, TensorClass, TensorCount, Trace, gradients_written, weights_updated


@dataclass(frozen=True, slots=True)
class Step:
    """Result of one training step.

    Attributes:
        loss: mean loss of the batch, before the update.
        outputs: the network's outputs (B, ...), detached.
        trace: the operations and memory accesses that were counted, or None if the core group does not count.
        applied: False if a gradient overflowed, so that the weights were not updated.
    """

    loss: float
    outputs: Tensor
    trace: Trace | None
    applied: bool = True


class CoreGroup:
    """The emulated chip that one worker trains on.

    Args:
        network: the network to train.
        chip: the chip whose cost `compute_cost` models.
        tracing: False switches counting off. The trained weights are the same, bit for bit.
        precision: name of the number format that the engines use, see `neuro_engine.precision`.

    Attributes:
        scaler: scales the loss where gradients are stored as float16.
        graphs: replay the layers on a GPU.
        micro_batch: most examples in memory at once; 0 means a whole batch. The gradients of a batch's parts are added
            up for one update. Batch norms see one part, and the trace counts each part as a batch.
    """

    def __init__(
        self, network: SpikingNetwork, chip: Chip, *, tracing: bool = True, precision: str = FP16.name
    ) -> None:
        self.network, self.chip, self.tracing = network, chip, tracing
        self.precision = precision_of(precision)
        network.set_precision(precision)
        self.graphs = Graphs()
        self.micro_batch = 0
        self.reset()

    def reset(self) -> None:
        """Reset the loss scale to its first value, so that the next steps depend on the network alone."""
        self.scaler = LossScaler(self.precision)

    def train_step(
        self,
        inputs: Tensor,
        targets: Tensor,
        loss: Callable[[Tensor, Tensor], Tensor],
        optimizer: Optimizer,
    ) -> Step:
        """Train on one batch: forward pass, backward pass, update.

        Args:
            inputs: (T, B, ...).
            targets: (B, ...).
            loss: a function of outputs and targets that returns a scalar.
            optimizer: the optimizer of the network's parameters. Its hooks see gradients without the loss scale, and do
                not run after an overflow.

        Returns:
            Loss, outputs and trace.
        """
        trace = Trace() if self.tracing else None
        optimizer.zero_grad(set_to_none=True)
        size = inputs.shape[1]
        parts = math.ceil(size / self.micro_batch) if self.micro_batch else 1
        with self.network.recording(trace, self.graphs):
            if parts > 1:
                pairs = zip(inputs.tensor_split(parts, 1), targets.tensor_split(parts), strict=True)
                values, part_outputs = zip(
                    *(self._add_gradients(x, y, loss, len(y) / size) for x, y in pairs), strict=True
                )
                value, outputs = torch.stack(values).sum(), torch.cat(part_outputs)
            else:
                value, outputs = self._add_gradients(inputs, targets, loss, 1.0)
        applied = self.scaler.step(optimizer)
        if trace is not None:
            trace.steps, trace.samples = parts, size
            if applied:
                self._count_update(trace, optimizer)
        return Step(value.item(), outputs, trace, applied)

    def compute_cost(self, trace: Trace) -> Cost:
        """The modelled cost of `trace` on this chip: cycles, energy and DRAM traffic."""
        return cost(trace, self.chip)

    def bill(self, trace: Trace) -> Cost:
        """The old name of `compute_cost`."""
        return self.compute_cost(trace)

    def _add_gradients(
        self, inputs: Tensor, targets: Tensor, loss: Callable[[Tensor, Tensor], Tensor], share: float
    ) -> tuple[Tensor, Tensor]:
        """Forward and backward for a share of a batch. Returns its share of the loss, and its outputs."""
        outputs = self.network(inputs)
        value = loss(outputs, targets) * share
        self.scaler.scale(value).backward()
        return value.detach(), outputs.detach()

    def _count_update(self, trace: Trace, optimizer: Optimizer) -> None:
        for name, layer in self.network.engine_layers():
            parameters = [p for p in layer.parameters() if p.grad is not None]
            weights = sum(p.numel() for p in parameters)
            summed = sum(
                trace.count(synapse, Engine.WG).writes.get(TensorClass.WEIGHT_GRADIENT, TensorCount()).elements
                for synapse in (name, f"{name}.recurrent")
            )
            # No array computes the gradients of gains and biases, but they are written too
            if (others := weights * trace.steps - summed) > 0:
                trace.record(name, Engine.WG, gradients_written(others))
            moments = sum(
                sum(1 for v in optimizer.state[p].values() if getattr(v, "shape", None) == p.shape) * p.numel()
                for p in parameters
            )
            trace.record(name, Engine.UPDATE, weights_updated(weights, moments))
