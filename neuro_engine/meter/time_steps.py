"""Tells whether a call of a module is the next time step of the call before, or begins new examples."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import torch
from torch import Tensor, nn

from neuro_engine.interop.module_copy import find_tensors
from neuro_engine.meter.forward_pass import ForwardPass
from neuro_engine.meter.origins import OriginTable

_STATE_HOLDERS = (Tensor, list, tuple, dict)
_NO_STATE = ("_parameters", "_modules", "_hooks", "_with_kwargs", "_always_called")
"""Attributes of every module."""


class StepFollower:
    """Follows the calls that the user's loop makes in one pass.

    Args:
        forward: the pass.
        first: the module that the loop called first. Each further call of it may begin a new pass.
        modules: all parts of the metered module, by name.
    """

    def __init__(self, forward: ForwardPass, first: nn.Module, modules: Mapping[str, nn.Module]) -> None:
        self._forward, self._first, self._modules = forward, first, modules
        self._has_gradients = torch.is_grad_enabled()
        self._calls = 1
        self._is_state_passed = False
        self._state: list[tuple[Tensor, int]] = []

    def continues(self, module: nn.Module, inputs: Sequence[Tensor], origins: OriginTable) -> bool:
        """Whether a call belongs to the pass."""
        if self._forward.is_closed or torch.is_grad_enabled() != self._has_gradients:
            return False
        if module is not self._first:
            return True
        if not (inputs and inputs[0].shape == self._forward.input_shape and self._is_stepwise()):
            return False
        self._calls += 1
        return self._keeps_state(inputs, origins)

    def _keeps_state(self, inputs: Sequence[Tensor], origins: OriginTable) -> bool:
        if any(origins.get(x).is_computed for x in inputs):
            self._is_state_passed = True
            return True
        if self._is_state_passed:
            return False
        if not self._state:  # where the state is hidden, only a backward pass ends the time steps
            return self._has_gradients
        now = self._read_state()
        return [(id(x), version) for x, version in now] == [(id(x), version) for x, version in self._state]

    def end_call(self) -> None:
        """Remember the state that the neurons have, so that a reset shows."""
        self._state = self._read_state() if self._is_stepwise() else []

    def _is_stepwise(self) -> bool:
        """Whether the neurons do one time step in each call."""
        populations = self._forward.populations.values()
        return bool(populations) and all(x.steps <= self._calls and not x.examples for x in populations)

    def _read_state(self) -> list[tuple[Tensor, int]]:
        """The tensors in the shape of the first neurons that their module holds, or a parent, with their versions."""
        neurons, population = next(iter(self._forward.populations.items()))
        path = neurons.module
        while True:
            attributes = vars(self._modules[path]) if path in self._modules else {}
            held = [x for key, x in attributes.items() if isinstance(x, _STATE_HOLDERS) and not key.endswith(_NO_STATE)]
            state = [x for x in find_tensors(held) if x.shape == population.shape]
            if state or not path:
                return [(x, 0 if x.is_inference() else x._version) for x in state]
            path = path.rpartition(".")[0]
