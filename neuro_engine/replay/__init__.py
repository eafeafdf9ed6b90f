"""Replays the layers of a network as CUDA graphs, so that a GPU does not wait for Python.

A graph repeats kernels on the same memory, and runs no Python. So it serves only layers that do the same in each step,
and it is captured again when the layers change. The loss and the optimizer run outside of it.

Graphs change neither the weights nor the operation counts. They do not support grouped or dilated convolutions, hooks,
or `fp16-stochastic`. A module class of your own may set `replayable = True` if it does the same operations in each
step, and copies nothing from or to the CPU. If it has weights, the meter counts it instead, without graphs.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Hashable

import torch
from torch import Tensor, nn

from neuro_engine import layers
from neuro_engine.engines.deferred import DeferredReads
from neuro_engine.kernels.choice import kernels_of
from neuro_engine.layers import norms
from neuro_engine.layers.base import TemporalLayer
from neuro_engine.padded_synapse import PaddedConvSynapse
from neuro_engine.replay.captured import CapturedLayers
from neuro_engine.trace import Trace

MAX_GRAPHS = 4
"""Number of inputs that get graphs. Each keeps the memory of a whole training step."""
_LOG = logging.getLogger(__name__)
_REPLAYABLE = (
    *(layers.SpikingConv2d, layers.SpikingConvTranspose2d, layers.SpikingLinear, layers.Readout),
    *(layers.Chain, layers.Residual, layers.BinaryResidual, nn.Identity, nn.Sequential),
    *(layers.Graph, nn.ModuleDict, layers.Concatenate),
    *(layers.MaxPool2d, layers.AvgPool2d, layers.GlobalAvgPool2d, layers.Flatten),
    *(norms.Norm, norms.WeightNorm, norms.BatchNorm, norms.FrozenAffine),
)


class Graphs:
    """The graphs of one network. An input gets them when its shape comes for the second time.

    Attributes:
        enabled: False after a capture has failed, and with NEUROFED_GRAPHS=0.
        replays: number of forward passes that a graph did.
    """

    def __init__(self) -> None:
        self.enabled = os.environ.get("NEUROFED_GRAPHS") != "0"
        self.replays = 0
        self._state: list[object] = []
        self._seen: set[Hashable] = set()
        self._captured: dict[Hashable, CapturedLayers] = {}

    def run(self, chain: layers.Chain, x: Tensor, trace: Trace | None, deferred: DeferredReads) -> Tensor | None:
        """Run the layers by a graph, differentiably. Returns None if there is none for them and this input.

        Args:
            chain: the layers.
            x: their input (T, B, ...).
            trace: the trace of this training step, or None.
            deferred: where the counts of this training step wait.
        """
        if not self.enabled or not torch.is_tensor(x):  # a user's module may take several arguments
            return None
        if x.is_cpu or x.requires_grad or not torch.is_grad_enabled() or kernels_of(x) is None:
            return None
        modules = list(chain.modules())[1:]
        if not all(map(_is_replayable, modules)) or not any(p.requires_grad for p in chain.parameters()):
            return None
        if (state := [trace is None, *map(_fingerprint, modules)]) != self._state:
            self._state, self._seen, self._captured = state, set(), {}
        captured = self._find_or_capture(chain, x, counting=trace is not None)
        if captured is None or captured.step is deferred:  # a second pass would overwrite what BP needs of the first
            return None
        self.replays += 1
        return captured.run(x, trace, deferred)

    def _find_or_capture(self, chain: layers.Chain, x: Tensor, *, counting: bool) -> CapturedLayers | None:
        key = x.shape, x.stride(), x.dtype
        if key in self._seen and key not in self._captured and len(self._captured) < MAX_GRAPHS:
            try:
                self._captured[key] = CapturedLayers(chain, x, counting=counting)
            except RuntimeError as error:
                _LOG.warning("the GPU trains slower, without CUDA graphs: %s", str(error).partition("\n")[0])
                self.enabled, self._captured = False, {}
        self._seen.add(key)
        return self._captured.get(key)


def _is_replayable(module: nn.Module) -> bool:
    """True if a module starts the same kernels in each step, and needs nothing of the host. Subclasses may not."""
    if module._forward_hooks or module._forward_pre_hooks or module._backward_hooks or module._backward_pre_hooks:
        return False
    if isinstance(module, layers.EngineLayer) and (
        module.precision.stochastic or not module.synapse.plain or isinstance(module.synapse, PaddedConvSynapse)
    ):
        return False
    if isinstance(module, TemporalLayer) and module._watched:
        return False
    return type(module) in _REPLAYABLE or vars(type(module)).get("replayable") is True


def _fingerprint(module: nn.Module) -> object:
    """What a graph has fixed of a module: its settings, and the places of its tensors."""
    settings = [value for name, value in vars(module).items() if name[0] != "_" and name != "trace"]
    values = (*settings, *module._parameters.values(), *module._buffers.values())
    return id(module), [(id(v), v.data_ptr(), v.requires_grad) if isinstance(v, Tensor) else v for v in values]
