"""The baseline: the benchmark's networks in snnTorch, and federated averaging as a user writes it."""

from __future__ import annotations

import copy
from collections.abc import Sequence

import torch
from torch import Tensor, nn
from torch.nn import functional

from benchmarks.simulate import workload


class PlainNetwork(nn.Module):
    """The layers of `workload.build`, without their gains. It takes inputs (T, B, ...)."""

    def __init__(self, net: str) -> None:
        import snntorch

        super().__init__()

        def create_neurons() -> nn.Module:
            neurons: nn.Module = snntorch.Leaky(beta=0.5, init_hidden=True)
            return neurons

        if net == "small":
            layers, width = [nn.Conv2d(3, 8, 3, stride=4), create_neurons(), nn.Flatten()], 8 * 8 * 8
        else:
            layers, width = [nn.Conv2d(3, 32, 3), create_neurons(), nn.Conv2d(32, 64, 3), create_neurons()], 128
            layers += [nn.MaxPool2d(2), nn.Flatten(), nn.Linear(64 * 14 * 14, width), create_neurons()]
        self.layers = nn.Sequential(*layers, nn.Linear(width, workload.CLASSES))
        self._resets = [layer.reset_mem for layer in layers if isinstance(layer, snntorch.Leaky)]

    def forward(self, inputs: Tensor) -> Tensor:
        """The mean of the outputs of all time steps."""
        for reset in self._resets:
            reset()
        return torch.stack([self.layers(step) for step in inputs]).mean(0)


class HandLoop:
    """Federated averaging of clients that train one after the other.

    Args:
        net: name of the network.
    """

    def __init__(self, net: str) -> None:
        self._net = PlainNetwork(net)
        self._global = copy.deepcopy(self._net.state_dict())

    def round(self, clients: Sequence[int]) -> None:
        """Run one round: each client makes one pass over its data, and the mean of the models is the new model."""
        sums = {name: torch.zeros_like(parameter) for name, parameter in self._net.named_parameters()}
        for client in clients:
            self._train(client)
            for name, parameter in self._net.named_parameters():
                sums[name] += parameter.detach()
        self._global |= {name: total / len(clients) for name, total in sums.items()}

    def _train(self, client: int) -> None:
        self._net.load_state_dict(self._global)
        optimizer = torch.optim.SGD(self._net.parameters(), workload.LR)
        inputs, targets = workload.block(client)
        for batch, labels in zip(inputs.split(workload.BATCH, 1), targets.split(workload.BATCH), strict=True):
            optimizer.zero_grad()
            functional.cross_entropy(self._net(batch), labels).backward()
            optimizer.step()
