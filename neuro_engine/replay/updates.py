"""Replays the update of an optimizer as a CUDA graph. Muon and whitened Adam start hundreds of small kernels."""

from __future__ import annotations

import functools
import os
from collections.abc import Callable, Hashable

import torch
from torch import Tensor
from torch.optim import Optimizer

from neuro_engine.replay import cuda


class UpdateGraph:
    """The graph of one optimizer. An update is captured when it comes for the second time in a row.

    Attributes:
        enabled: False with NEUROFED_GRAPHS=0.
        replays: number of updates that the graph did.
    """

    def __init__(self) -> None:
        self.replays = 0
        self.enabled = os.environ.get("NEUROFED_GRAPHS") != "0"
        self._last: object = None
        self._replay: Callable[[], None] | None = None
        self._gradients: list[Tensor] = []

    def run(self, optimizer: Optimizer, update: Callable[[], None], schedule: Hashable = None) -> None:
        """Call `update`, or replay it.

        Args:
            optimizer: has the parameters, their state and their settings.
            update: changes the parameters that have a gradient and their state, in place, and nothing else.
            schedule: whatever else the update depends on.
        """
        learned = [p for group in optimizer.param_groups for p in group["params"] if p.grad is not None]
        if not self.enabled or not learned or any(p.is_cpu for p in learned):
            update()
            return
        if _describe_update(optimizer, learned, schedule) != self._last:
            self._replay = None
            update()
            self._last = _describe_update(optimizer, learned, schedule)  # the first update creates the state
            return
        gradients = [p.grad for p in learned]
        if self._replay is None:
            self._replay = self._capture(update, learned)
        torch._foreach_copy_(self._gradients, gradients)
        self._replay()
        self.replays += 1

    def _capture(self, update: Callable[[], None], learned: list[Tensor]) -> Callable[[], None]:
        """The graph reads gradients of its own, because those of the parameters move from step to step."""
        gradients = [p.grad for p in learned]
        self._gradients = [torch.empty_like(p) for p in learned]
        _set_gradients(learned, self._gradients)
        try:
            with _find_capturer(learned[0].device)[0].capturing() as replay:
                update()
        finally:
            _set_gradients(learned, gradients)
        return replay


@functools.cache
def _find_capturer(device: torch.device) -> tuple[cuda.Capturer, Callable[[], None]]:
    """One for all updates, and a graph that keeps its memory. Otherwise each round's optimizer would reserve more.

    An update leaves nothing in that memory, so their order does not matter.
    """
    capturer, ones = cuda.Capturer(device), torch.ones(2, 2, device=device)
    with capturer.warming_up():
        ones.mm(ones)
    with capturer.capturing() as never_replayed:
        ones.mm(ones)
    return capturer, never_replayed


def _set_gradients(parameters: list[Tensor], gradients: list[Tensor] | list[Tensor | None]) -> None:
    for parameter, gradient in zip(parameters, gradients, strict=True):
        parameter.grad = gradient


def _describe_update(optimizer: Optimizer, learned: list[Tensor], schedule: Hashable) -> object:
    settings = [value for group in optimizer.param_groups for name, value in group.items() if name != "params"]
    states = [x for p in learned for x in optimizer.state.get(p, {}).values()]
    return schedule, settings, [x.data_ptr() for x in (*learned, *states)]
