"""Counts the steps of any optimizer of torch on a module, and names the updates that it cannot count."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

import torch
from torch import nn
from torch.optim import Optimizer
from torch.optim.optimizer import register_optimizer_step_post_hook, register_optimizer_step_pre_hook

from neuro_engine.meter.coverage import Coverage
from neuro_engine.meter.listing import list_parameters
from neuro_engine.meter.nonzeros import hide_operations
from neuro_engine.meter.recorder import Recorder
from neuro_engine.trace import Engine, Trace
from neuro_engine.updates import LayerUpdate, Update

_WITHOUT_OPTIMIZER = "the update of the weights, for which no optimizer of torch has stepped"
_WITHOUT_BATCH = "the optimizer's update after calls without gradients (it counts within `meter.batch`)"
_WITHOUT_AUTOGRAD = "the gradients that neither autograd nor the forward method has computed"


class UpdateCounter:
    """Adds updates to a trace.

    Args:
        module: the metered module.
        trace: that of its training.
        coverage: has the layer of each parameter.
    """

    def __init__(self, module: nn.Module, trace: Trace, coverage: Coverage) -> None:
        self._module, self._trace, self._coverage = module, trace, coverage
        self._updates = 0
        self._is_stepping = False
        self._has_missed_step = False
        self._has_changed = False

    @contextmanager
    def watch(self, recorder: Recorder) -> Iterator[None]:
        """Context manager: count the updates that follow the recorder's batches."""
        before = self._measure_weights()
        with (
            register_optimizer_step_pre_hook(self._begin_step),
            register_optimizer_step_post_hook(partial(self._count_step, recorder)),
        ):
            yield
        if not self._updates:
            after = self._measure_weights()
            self._has_changed |= any(after.get(name) != norm for name, norm in before.items())

    def list_missing(self) -> list[str]:
        """The names of the parts of training that the trace leaves out."""
        engines = {engine for _, engine, _ in self._trace}
        if self._has_missed_step:
            return [_WITHOUT_BATCH]
        if self._updates:
            return [] if Engine.BP in engines else [_WITHOUT_AUTOGRAD]
        return [_WITHOUT_OPTIMIZER] if Engine.WG in engines or self._has_changed else []

    def _measure_weights(self) -> dict[str, float]:
        """The norm of each matrix. A rule such as STDP may write to `weight.data`, which leaves no other sign."""
        norms = {}
        with hide_operations():
            for name, x in list_parameters(self._module).items():
                is_dense = not (nn.parameter.is_lazy(x) or x.is_meta) and x.layout == torch.strided
                if is_dense and x.dim() > 1 and x.is_floating_point():
                    norms[name] = float(torch.linalg.vector_norm(x).nan_to_num())
        return norms

    def _begin_step(self, *_: object) -> None:
        self._is_stepping = True

    def _count_step(self, recorder: Recorder, optimizer: Optimizer, *_: object) -> None:
        stepped = {x for group in optimizer.param_groups for x in group["params"] if x.grad is not None}
        if not self._is_stepping or stepped.isdisjoint(list_parameters(self._module).values()):
            return
        self._is_stepping = False  # an optimizer may call another one's step, which has then been counted
        if (batch := recorder.begin_update()) is None:
            self._has_missed_step = True
            return
        layers = self._coverage.group_parameters(self._module)
        updates = [LayerUpdate.of(name, stepped.intersection(own), optimizer) for name, own in layers.items()]
        self._updates += 1
        Update(1, tuple(x for x in updates if x.weights))(batch)
