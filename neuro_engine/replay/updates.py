"""Replays the update of an optimizer as a CUDA graph. Muon and whitened Adam start hundreds of small kernels."""

from __future__ import annotations

import functools
import os
from collections.abc import Callable, Hashable

import torch
from torch import Tensor
from torch.optim import Optimizer

from neuro_engine.replay import cuda
from neuro_engine.replay.captured import ReplayError, warn_of_failed_capture


class UpdateGraph:
    """The graph of one optimizer. An update is captured when it comes for the second time in a row.

    Attributes:
        enabled: False after a capture has failed, and with NEUROFED_GRAPHS=0.
        replays: number of updates that the graph did.
    """

    def __init__(self) -> None:
        self.replays = 0
        self.enabled = os.environ.get("NEUROFED_GRAPHS") != "0"
        self._last: object = None
        self._replay: Callable[[], None] | None = None
        self._gradients: list[Tensor] = []

    @torch.no_grad()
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
        elif self._replay is None:
            self._update_and_capture(update, learned, _list_changed(optimizer, learned))
        else:
            torch._foreach_copy_(self._gradients, _list_gradients(learned))
            self._replay()
            self.replays += 1

    def _update_and_capture(self, update: Callable[[], None], learned: list[Tensor], changed: list[Tensor]) -> None:
        """Make the plain update, and keep its graph if a replay gives the same."""
        gradients, before = _list_gradients(learned), _copy(changed)
        self._gradients = _copy(gradients)  # those of the parameters move from step to step
        update()
        expected = _copy(changed)
        _set_gradients(learned, self._gradients)
        try:
            with _find_capturer(learned[0].device)[0].capturing() as replay:
                update()
            torch._foreach_copy_(changed, before)
            replay()
            if not torch.stack([(x == wanted).all() for x, wanted in zip(changed, expected, strict=True)]).all():
                raise ReplayError("a replay of the update differs from the plain update")
            self._replay = replay
        except RuntimeError as error:
            warn_of_failed_capture(error)
            self.enabled = False
        finally:
            _set_gradients(learned, gradients)
            torch._foreach_copy_(changed, expected)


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


def _copy(tensors: list[Tensor]) -> list[Tensor]:
    return [x.clone() for x in tensors]


def _list_gradients(parameters: list[Tensor]) -> list[Tensor]:
    return [parameter.grad for parameter in parameters if parameter.grad is not None]


def _set_gradients(parameters: list[Tensor], gradients: list[Tensor]) -> None:
    for parameter, gradient in zip(parameters, gradients, strict=True):
        parameter.grad = gradient


def _list_changed(optimizer: Optimizer, learned: list[Tensor]) -> list[Tensor]:
    return [*learned, *(x for parameter in learned for x in optimizer.state.get(parameter, {}).values())]


def _describe_update(optimizer: Optimizer, learned: list[Tensor], schedule: Hashable) -> object:
    settings = [value for group in optimizer.param_groups for name, value in group.items() if name != "params"]
    return schedule, settings, [x.data_ptr() for x in _list_changed(optimizer, learned)]
