"""Rounds of FedAvg in one process, as a user of torch would write them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

import torch
from torch import Tensor

from benchmarks.preset_step.peers import Contestant


def run_round(parameters: Sequence[Tensor], clients: Sequence[Callable[[], object]]) -> None:
    """Each client trains the parameters from their present values. They end as the mean of the results."""
    weights = [parameter.detach() for parameter in parameters]
    start, totals = [x.clone() for x in weights], [torch.zeros_like(x) for x in weights]
    for train in clients:
        torch._foreach_copy_(weights, start)
        train()
        torch._foreach_add_(totals, weights)
    torch._foreach_copy_(weights, torch._foreach_div(totals, len(clients)))


def run_peer_round(peer: Contestant, steps_by_worker: Sequence[int]) -> None:
    """A round in which each worker makes so many of the peer's steps."""

    def train(steps: int) -> None:
        for _ in range(steps):
            peer.step()

    run_round(peer.parameters, [partial(train, steps) for steps in steps_by_worker])
