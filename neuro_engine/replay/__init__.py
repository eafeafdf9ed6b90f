"""Replays the passes of a training step as CUDA graphs, so that a GPU does not wait for Python.

A graph repeats kernels on the same memory, and runs no Python. So it is used only after a replay has given the results
and counts of the plain passes, and it is captured again when a module changes. With a `PureLoss`, it has the whole
network and the loss. With any other loss, it has the network's layers.

Graphs change neither the weights nor the operation counts. They do not support hooks or random numbers. One check
cannot show what a user's Python does in later steps. So a module class of your own gets no graph, unless it sets
`replayable = True`. That promises the same operations in each step, and no copy from or to the CPU. If such a class has
weights, the meter counts it instead, without graphs.

The graphs outlive a round, because a round can have few steps. The host reads the loss, the counts and the check for an
overflow at once, and the update of the weights follows that read.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

import torch
from torch import Tensor, nn
from torch.utils._pytree import tree_leaves

from neuro_engine.built_in import is_engine_module, is_workload_module
from neuro_engine.chain_modules import is_changed
from neuro_engine.engines.deferred import DeferredReads
from neuro_engine.kernels.choice import kernels_of
from neuro_engine.layers import Chain
from neuro_engine.layers.base import TemporalLayer
from neuro_engine.layers.blocks import move_input
from neuro_engine.module_snapshot import read_once
from neuro_engine.pure_loss import PureLoss
from neuro_engine.replay.captured import CapturedPasses, Function, RandomPassError, warn_of_failed_capture
from neuro_engine.trace import Trace

MAX_GRAPHS = 4
"""Number of inputs that get graphs. Each keeps the memory of a whole training step."""


class Graphs:
    """The graphs of one network. An input gets them when its shape comes for the second time.

    Attributes:
        enabled: False after a capture has failed, and with NEUROFED_GRAPHS=0.
        replays: number of forward passes that a graph did.
    """

    def __init__(self) -> None:
        self.enabled = os.environ.get("NEUROFED_GRAPHS") != "0"
        self.replays = 0
        self._state: object = None
        self._seen: set[Hashable] = set()
        self._captured: dict[Hashable, CapturedPasses | None] = {}

    def _find(
        self, function: Function, module: nn.Module, inputs: Sequence[Tensor], *, counting: bool
    ) -> CapturedPasses | None:
        """The graphs for a call, or None if it must run as it is."""
        x = inputs[0]
        if not self.enabled or x.is_cpu or x.requires_grad or not torch.is_grad_enabled() or kernels_of(x) is None:
            return None
        parts = read_once(module, _inspect_parts)
        tensors = [*parts.tensors, *_list_tensors(module)]
        if not parts.are_replayable or not any(tensor.requires_grad for tensor in tensors):
            return None
        places = [(tensor.data_ptr(), tensor.requires_grad) for tensor in tensors]
        if (state := (counting, parts.settings, _read_settings(module), places)) != self._state:
            self._seen, self._captured = set(), {}
        self._state = state
        key = function, *((x.shape, x.stride(), x.dtype) for x in inputs)
        if key in self._seen and key not in self._captured and len(self._captured) < MAX_GRAPHS:
            try:
                self._captured[key] = CapturedPasses(function, module, inputs, counting=counting)
            except RandomPassError:
                self._captured[key] = None
            except RuntimeError as error:
                warn_of_failed_capture(error)
                self.enabled, self._captured = False, {}
        self._seen.add(key)
        return self._captured.get(key)


class GraphedStep:
    """The passes of one training step, which use the graphs where they can.

    Attributes:
        trace: the trace of the step, or None.
        deferred: where the step's numbers wait. Its owner reads them.
    """

    def __init__(self, graphs: Graphs, trace: Trace | None) -> None:
        self.trace = trace
        self.deferred = DeferredReads()
        self._graphs = graphs
        self._has_loss = False

    def run_layers(self, chain: Chain, x: Tensor) -> Tensor:
        """The output of a network's layers for the input (T, B, ...), differentiably."""
        if self._has_loss or not torch.is_tensor(x):  # a user's module may take several arguments
            return chain._run_layers(x)
        return self._run(_run_layers, chain, [x])[0]

    def run_with_loss(
        self, network: nn.Module, loss: PureLoss, x: Tensor, targets: Tensor, gpu: torch.device
    ) -> tuple[Tensor, ...]:
        """The loss of a batch, differentiably, and the network's outputs. The GPU computes all of it."""
        self._has_loss = True
        inputs = [move_input(one, gpu, non_blocking=True) for one in (x, targets, *loss.list_arguments(targets))]
        function = _ForwardWithLoss(loss.compute)
        return function(network, *inputs) if is_changed(network) else self._run(function, network, inputs)

    def _run(self, function: Function, module: nn.Module, inputs: Sequence[Tensor]) -> tuple[Tensor, ...]:
        captured = self._graphs._find(function, module, inputs, counting=self.trace is not None)
        # A second replay in one step would overwrite what BP needs of the first
        if captured is None or captured.step is self.deferred:
            return function(module, *inputs)
        self._graphs.replays += 1
        return captured.run(inputs, self.trace, self.deferred)


def _run_layers(chain: Chain, x: Tensor) -> tuple[Tensor]:
    return (chain._run_layers(x),)


@dataclass(frozen=True, slots=True)
class _ForwardWithLoss:
    compute_loss: Callable[..., Tensor]

    def __call__(self, network: nn.Module, x: Tensor, *arguments: Tensor) -> tuple[Tensor, Tensor]:
        outputs = network(x)
        return self.compute_loss(outputs, *arguments), outputs.detach()


class _Parts(NamedTuple):
    """The modules inside a module: whether a graph may stand for their calls, and what it would fix of them."""

    are_replayable: bool
    settings: list[object]
    tensors: list[Tensor]


def _inspect_parts(module: nn.Module) -> _Parts:
    parts = list(module.modules())[1:]
    is_watched = any(is_changed(part) or (isinstance(part, TemporalLayer) and part._watched) for part in parts)
    tensors = [tensor for part in parts for tensor in _list_tensors(part)]
    return _Parts(not is_watched and all(map(is_vouched_for, parts)), list(map(_read_settings, parts)), tensors)


def is_vouched_for(module: nn.Module) -> bool:
    """Whether the module's class is ours or torch's, or its author has declared it `replayable`."""
    kind = type(module)
    is_ours = is_engine_module(module) or is_workload_module(module)
    return is_ours or kind.__module__.startswith("torch.nn.modules.") or vars(kind).get("replayable") is True


def _list_tensors(module: nn.Module) -> list[Tensor]:
    return [x for x in (*module._parameters.values(), *module._buffers.values()) if x is not None]


def _read_settings(module: nn.Module) -> object:
    settings = [value for name, value in vars(module).items() if name[0] != "_" and name != "trace"]
    values = tree_leaves([settings, _list_tensors(module)])
    return id(module), [_SameTensor(value) if isinstance(value, Tensor) else value for value in values]


@dataclass(frozen=True, slots=True, eq=False)
class _SameTensor:
    """Equal for the very same tensor. So a module that keeps a result of each pass is never captured."""

    tensor: Tensor

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _SameTensor) and other.tensor is self.tensor

    def __hash__(self) -> int:
        return id(self.tensor)
