"""The peer: the same network in SpikingJelly, federated by a loop as researchers write it.

It gets our initial weights, batches, learning rates and choice of clients, and has the same neurons and surrogate.
"""

from __future__ import annotations

import copy
from collections.abc import Sequence

import torch
from torch import Tensor, nn

from neuro_engine import layers
from workloads.base import Batch, FederatedTask


class PeerNetwork(nn.Module):
    """A chain of our layers with batch norms, in SpikingJelly's multi-step mode."""

    def __init__(self, ours: layers.Chain) -> None:
        from spikingjelly.activation_based import functional

        super().__init__()
        self.layers = nn.Sequential(*(twin for layer in ours.values() for twin in _twins(layer)))
        functional.set_step_mode(self.layers, "m")
        self._reset = functional.reset_net

    def forward(self, x: Tensor) -> Tensor:
        """Logits (B, classes) of images (T, B, C, H, W). Like ours, the first convolution and its norm run once."""
        self._reset(self.layers)
        current = self.layers[:2](x[:1])
        logits: Tensor = self.layers[2:](current.expand(len(x), *current.shape[1:])).mean(0)
        return logits


def _twins(ours: nn.Module) -> list[nn.Module]:
    from spikingjelly.activation_based import layer, neuron, surrogate

    if not isinstance(ours, layers.SpikingLayer | layers.Readout):
        return [{layers.MaxPool2d: layer.MaxPool2d(2), layers.Flatten: layer.Flatten()}[type(ours)]]
    outputs, inputs = ours.weight.shape[:2]
    if isinstance(ours, layers.SpikingConv2d):
        made = [layer.Conv2d(inputs, outputs, 3, padding=1, bias=False), layer.BatchNorm2d(outputs)]
        made[0].load_state_dict({"weight": ours.weight})
        made[1].load_state_dict(ours.norm.state_dict())
    else:
        made = [layer.Linear(inputs, outputs)]
        made[0].load_state_dict(ours.state_dict())
    if isinstance(ours, layers.SpikingLayer):
        tau, triangle = 1 / (1 - ours.neuron.leak), surrogate.PiecewiseQuadratic(1.0)
        made.append(neuron.LIFNode(tau, decay_input=False, surrogate_function=triangle, detach_reset=True))
    return made


def initial_model(task: FederatedTask) -> PeerNetwork:
    """The twin of a task's calibrated model."""
    ours = task.build_model()
    task.calibrate(ours)
    return PeerNetwork(ours.layers)


def train_step(model: PeerNetwork, task: FederatedTask, batch: Batch, optimizer: torch.optim.Optimizer) -> None:
    """Train on one batch."""
    optimizer.zero_grad()
    task.loss(model(batch.inputs), batch.targets).backward()
    optimizer.step()


def train_round(
    model: PeerNetwork, task: FederatedTask, chosen: Sequence[int], clients: int, round_number: int
) -> None:
    """Let the chosen clients train the model, and replace it by the mean of theirs, weighted by their images."""
    start, sizes = copy.deepcopy(model.state_dict()), task.partition_sizes(clients)
    mean = {name: torch.zeros(value.shape) for name, value in start.items()}
    for client in chosen:
        model.load_state_dict(start)
        optimizer = task.optimizer(model)
        for epoch in range(task.epochs):
            for batch in task.train_batches(client, clients, round_number, epoch):
                train_step(model, task, batch, optimizer)
        for name, value in model.state_dict().items():
            mean[name] += value * (sizes[client] / sum(sizes[other] for other in chosen))
    model.load_state_dict(mean)
