"""FedAvg as users write it in torch, with the default settings of `federate`."""

from __future__ import annotations

import copy
import time
from collections.abc import Sequence

import torch
import torch.nn.functional as F
from support.user_networks.network import reset_neurons
from torch import Tensor, nn
from torch.utils.data import DataLoader, TensorDataset

BATCH = 32
_LR = 1e-3


class HandLoop:
    """Trains a module on clients of equal size, which share it.

    Attributes:
        rounds_s: the CPU time of each round so far.
    """

    def __init__(self, module: nn.Module, clients: Sequence[TensorDataset], test: TensorDataset) -> None:
        self._module, self._clients, self._test = module, clients, test
        self.rounds_s: list[float] = []

    def predict(self, inputs: Tensor) -> Tensor:
        """The scores, from neurons that are reset."""
        reset_neurons(self._module)
        scores: Tensor = self._module(inputs)
        return scores

    @torch.enable_grad()
    def run_round(self) -> float:
        """Train each client for an epoch, and average their models. Returns the accuracy of the result."""
        began_s, shared = time.process_time(), self._list_shared()
        start, trained = copy.deepcopy(shared), []
        for data in self._clients:
            torch._foreach_copy_(shared, start)
            self._train(data)
            trained.append(copy.deepcopy(shared))
        torch._foreach_copy_(shared, [torch.stack(values).mean(0) for values in zip(*trained, strict=True)])
        accuracy = self._evaluate()
        self.rounds_s.append(time.process_time() - began_s)
        return accuracy

    def _list_shared(self) -> list[Tensor]:
        statistics = [x for name, x in self._module.named_buffers() if "running_" in name]
        return [x.detach() for x in (*self._module.parameters(), *statistics)]

    def _train(self, data: TensorDataset) -> None:
        optimizer = torch.optim.Adam(self._module.train().parameters(), _LR, fused=True)
        for inputs, targets in DataLoader(data, BATCH, shuffle=True):
            optimizer.zero_grad()
            F.cross_entropy(self.predict(inputs), targets).backward()
            optimizer.step()

    @torch.no_grad()
    def _evaluate(self) -> float:
        self._module.eval()
        right = sum(int((self.predict(x).argmax(1) == targets).sum()) for x, targets in DataLoader(self._test, BATCH))
        return right / len(self._test)
