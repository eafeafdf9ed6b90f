"""A spiking network: named layers in order."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from functools import cached_property

import torch
from torch import Tensor, nn

from neuro_engine.built_in import mark_engine_module
from neuro_engine.engines.deferred import DeferredReads
from neuro_engine.layers import Chain, EngineLayer, engine_layers
from neuro_engine.layers.base import counting_into
from neuro_engine.layers.spike_counts import follow_spike_counts
from neuro_engine.meter.coverage import Coverage
from neuro_engine.meter.other_modules import bypasses_meter
from neuro_engine.module_snapshot import read_once
from neuro_engine.plain_chain import predict_at_once
from neuro_engine.precision import FP32, Precision, precision
from neuro_engine.replay import GraphedStep
from neuro_engine.trace import Trace
from neuro_engine.trained_chain import train_at_once
from neuro_engine.uncounted import find_uncounted_layers, has_foreign_layers


def _list_engine_layers(network: SpikingNetwork) -> list[tuple[str, EngineLayer]]:
    return list(network.engine_layers())


@mark_engine_module
class SpikingNetwork(nn.Module):
    """Layers that run one after the other. `state_dict` keys are `layers.NAME.PARAMETER`.

    Args:
        layers: the layers by name, in order. The names appear in traces and reports. Names of nested layers have dots
            ("block1.body.conv1").
    """

    _precision: Precision = FP32

    def __init__(self, layers: Mapping[str, nn.Module]) -> None:
        super().__init__()
        self.layers = Chain(layers)
        self.layers.follow(False)
        follow_spike_counts(self.layers, 1)
        for name, layer in self.engine_layers():
            layer.name = name

    def engine_layers(self) -> Iterator[tuple[str, EngineLayer]]:
        """The layers that run on the engines, also nested ones, with their names."""
        return engine_layers(self.layers)

    @cached_property
    def coverage(self) -> Coverage | None:
        """What the meter has seen of the network. None if the engines count it alone, because all layers are ours."""
        return Coverage() if has_foreign_layers(self) else None

    def uncounted_layers(self) -> list[str]:
        """The names of the layers whose work is missing from a trace, see `neuro_engine.uncounted`."""
        if self.coverage is not None and self.coverage.audited_modes:
            return self.coverage.list_missing()
        return [name.removeprefix("layers.") for name in find_uncounted_layers(self)]

    def save_precision(self) -> Callable[[], None]:
        """Return a function that undoes `set_precision`. Layers can differ: those of a backbone bring their format."""
        own = self._precision
        of_layers = [(layer, layer.precision) for _, layer in self.engine_layers()]

        def restore() -> None:
            self._precision = own
            for layer, saved in of_layers:
                layer.precision = saved

        return restore

    def set_precision(self, name: str) -> None:
        """Choose the number format in which the engines store values, see `neuro_engine.precision`.

        Raises:
            ValueError: if there is no format of that name.
        """
        self._precision = precision(name)
        for _, layer in self.engine_layers():
            layer.precision = self._precision

    def forward(self, x: Tensor) -> Tensor:
        """Run the network on the input (T, B, ...) and return the output of the last layer."""
        if bypasses_meter(self) and type(self).forward is SpikingNetwork.forward:  # a subclass would run twice
            return self.forward(x)  # the meter's stand-in, which comes back here
        chain: Chain = self._modules["layers"]  # type: ignore[assignment]  # a module's attributes are slow
        output = predict_at_once(chain, x)
        if output is None and torch.is_grad_enabled():
            output = train_at_once(chain, x)
        return chain(x) if output is None else output

    def recording(self, trace: Trace | None) -> AbstractContextManager[None]:
        """Context manager: count what the engines do into `trace`. With None nothing is counted.

        On a GPU, the numbers are in the trace at the end of the context. Layers of other authors are counted by
        `neuro_engine.meter`.

        Raises:
            ValueError: at the end of the context, if weights on a GPU were not finite.
        """
        return self._record(trace, None)

    @contextmanager
    def _record(self, trace: Trace | None, step: GraphedStep | None) -> Iterator[None]:
        """`recording`. In a training step, which begins without gradients, the step's owner reads the numbers."""
        if self.coverage is not None:
            from neuro_engine.meter.step import record_module  # few networks need it

            with record_module(self, trace, self.coverage, self._precision):
                yield
            return
        chain: Chain = self._modules["layers"]  # type: ignore[assignment]  # a module's attributes are slow
        deferred = step.deferred if step else DeferredReads()
        with counting_into(read_once(self, _list_engine_layers), trace, deferred):
            if step:
                vars(chain)["_replay"] = step.run_layers
            try:
                yield
            finally:
                vars(chain)["_replay"] = None
            if not step:
                deferred.read()
