"""The lower limit of the time: a training loop written by hand, without a framework."""

from __future__ import annotations

from collections.abc import Sequence

import torch
from torch.nn import functional

from benchmarks.simulate import workload


class HandLoop:
    """Federated averaging of clients that train one after the other, in place.

    Args:
        net: name of the network.
    """

    def __init__(self, net: str) -> None:
        self._net = workload.build(net)
        self._net.set_precision("fp32")
        self._parameters = list(self._net.parameters())
        self._global = [parameter.detach().clone() for parameter in self._parameters]
        self._sums = [torch.zeros_like(parameter) for parameter in self._parameters]

    def round(self, clients: Sequence[int]) -> None:
        """Run one round: each client makes one pass over its data, and the mean of the models is the new model."""
        for total in self._sums:
            total.zero_()
        self._net.train()
        for client in clients:
            self._train(client)
        with torch.no_grad():
            for mean, total in zip(self._global, self._sums, strict=True):
                mean.copy_(total).div_(len(clients))

    def _train(self, client: int) -> None:
        with torch.no_grad():
            for parameter, mean in zip(self._parameters, self._global, strict=True):
                parameter.copy_(mean)
        inputs, targets = workload.block(client)
        for start in range(0, workload.EXAMPLES, workload.BATCH):
            part = slice(start, start + workload.BATCH)
            for parameter in self._parameters:
                parameter.grad = None
            functional.cross_entropy(self._net(inputs[:, part]), targets[part]).backward()
            with torch.no_grad():
                for parameter in self._parameters:
                    if parameter.grad is not None:
                        parameter.add_(parameter.grad, alpha=-workload.LR)
        with torch.no_grad():
            for total, parameter in zip(self._sums, self._parameters, strict=True):
                total.add_(parameter)
