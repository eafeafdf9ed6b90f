"""Layers that are connected as a graph, and the functions that join several of them."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from typing import Literal, get_args

import torch
from torch import Tensor, nn

from neuro_engine.built_in import mark_engine_module
from neuro_engine.engines.step_trace import Counted, spec_at_step
from neuro_engine.engines.storage import widen
from neuro_engine.layers.attention import MatMul
from neuro_engine.layers.base import TemporalLayer, apply_mask, engine_layers, follow, mean_over_time
from neuro_engine.layers.stateful import override_attribute


@mark_engine_module
class Graph(nn.Module):
    """Layers that each take the sum of the outputs of other layers. The output is that of the last layer.

    A layer of type `Multiply`, `MatMul` or `Concatenate` takes the outputs one by one instead.

    Args:
        layers: the layers by name, in an order in which they can run.
        sources: for each layer, the names of the layers whose outputs it takes. "" is the network's input.
    """

    def __init__(self, layers: Mapping[str, nn.Module], sources: Mapping[str, Sequence[str]]) -> None:
        super().__init__()
        self.layers, self.sources = nn.ModuleDict(layers), {name: tuple(s) for name, s in sources.items()}

    def forward(self, x: Tensor) -> Tensor:
        """Run the layers on the input (T, B, ...) and return the output of the last one."""
        return self._run({"": x})

    def _run(self, outputs: dict[str, Tensor]) -> Tensor:
        x = outputs[""]
        for name, layer in self.layers.items():
            first, *others = (outputs[source] for source in self.sources[name])
            outputs[name] = x = layer(first, *others) if _joins_inputs(layer) else layer(sum(others, first))
        return x

    def follow(self, values: bool) -> bool:
        """Tell the layers whether their inputs are values or spikes. A sum of several outputs is values."""
        return self._follow({"": values})

    def _follow(self, flows: dict[str, bool]) -> bool:
        values = flows[""]
        for name, layer in self.layers.items():
            inputs = [flows[source] for source in self.sources[name]]
            if isinstance(layer, MatMul):
                layer.analog_inputs = inputs[0], inputs[1]
            flows[name] = values = follow(layer, any(inputs) if _joins_inputs(layer) else len(inputs) > 1 or inputs[0])
        return values


def _joins_inputs(layer: nn.Module) -> bool:
    return isinstance(layer, Multiply | MatMul | Concatenate)


@mark_engine_module
class Loop(Graph, TemporalLayer):
    """A `Graph` that runs step by step. A source that is not before a layer gives its output of the step before.

    Args:
        layers: as in `Graph`.
        sources: as in `Graph`.
        shapes: features of the outputs that return, for their zeros at the first step. Default: those of the input.
    """

    def __init__(
        self,
        layers: Mapping[str, nn.Module],
        sources: Mapping[str, Sequence[str]],
        shapes: Mapping[str, Sequence[int]] | None = None,
    ) -> None:
        super().__init__(layers, sources)
        names, self.shapes = list(layers), dict(shapes or {})
        self._returning = [s for n, name in enumerate(names) for s in sources[name] if s in names[n:]]

    def forward(self, x: Tensor) -> Tensor:
        """Run the layers on the input (T, B, ...) and return the output of the last one."""
        state, inner, results = self._variables(x), list(self.layers.modules()), []
        for name in self._returning:
            state.setdefault(name, x.new_zeros(x.shape[1], *self.shapes.get(name, x.shape[2:])))
        specs = {layer: layer.spec for _, layer in engine_layers(self)}
        membranes, counted = {layer: list[Tensor]() for layer in specs}, Counted()
        with override_attribute(inner, "_kept", {} if self._kept is None else self._kept), ExitStack() as cleanup:
            for layer in specs:
                cleanup.callback(setattr, layer, "trace", layer.trace)
            for t, frame in enumerate(x):
                for layer, spec in specs.items():
                    layer.trace = spec_at_step(spec, t, len(x), counted).trace
                outputs = {name: y[None] for name, y in {"": frame, **state}.items()}
                results.append(self._run(outputs))
                state.update({name: outputs[name][0] for name in self._returning})
                for layer, steps in membranes.items():
                    if layer._membranes and layer.name in layer._membranes:
                        steps.append(layer._membranes.pop(layer.name))
        for layer, steps in membranes.items():
            if steps and layer._membranes is not None:
                layer._membranes[layer.name] = torch.cat(steps)
        return apply_mask(torch.cat(results), self._mask)

    def follow(self, values: bool) -> bool:
        """See `Graph`. It goes round once more for each connection that returns."""
        flows = {"": values, **dict.fromkeys(self._returning, False)}
        for _ in self._returning:
            self._follow(flows)
        return self._follow(flows)


@mark_engine_module
class Multiply(nn.Module):
    """The product of several outputs with the same shape; for spikes it is an AND."""

    def forward(self, *outputs: Tensor) -> Tensor:
        """Multiply the outputs (T, B, ...)."""
        return math.prod(outputs[1:], start=outputs[0])

    def follow(self, values: bool) -> bool:
        """See `PropagatesInputKind`. Spikes stay spikes."""
        return values


@mark_engine_module
class Concatenate(nn.Module):
    """Several outputs (T, B, C, ...) behind each other on the axis `dim`; by default the channels or features."""

    def __init__(self, dim: int = 2) -> None:
        super().__init__()
        self.dim = dim

    def extra_repr(self) -> str:
        """The arguments, for `print`."""
        return f"dim={self.dim}"

    def forward(self, *outputs: Tensor) -> Tensor:
        """Concatenate the outputs."""
        return torch.cat(outputs, self.dim)

    def follow(self, values: bool) -> bool:
        """See `PropagatesInputKind`. Spikes stay spikes."""
        return values


@mark_engine_module
class Complement(nn.Module):
    """1 - x: for spikes a NOT."""

    def forward(self, x: Tensor) -> Tensor:
        """Return 1 where the input is 0, and 0 where it is 1."""
        return 1 - x

    def follow(self, values: bool) -> bool:
        """See `PropagatesInputKind`. Spikes stay spikes."""
        return values


Reduction = Literal["mean", "sum", "max", "last"]


@mark_engine_module
class OverTime(TemporalLayer):
    """One value for all time steps: (T, B, ...) to (B, ...).

    Args:
        how: "mean" (for spikes the firing rate), "sum" (the number of spikes), "max" or "last" (the last time step).

    Raises:
        ValueError: if `how` has another value.
    """

    def __init__(self, how: Reduction = "mean") -> None:
        super().__init__()
        if how not in get_args(Reduction):
            raise ValueError(f"unknown how={how!r}; use one of {sorted(get_args(Reduction))}")
        self.how = how

    def extra_repr(self) -> str:
        """The arguments, for `print`."""
        return repr(self.how)

    def forward(self, x: Tensor) -> Tensor:
        """Reduce the axis of the time steps."""
        mask = self._mask if len(x) > 1 else None
        if self.how == "last":
            return x[-1] if mask is None else x[mask.sum(0) - 1, torch.arange(x.shape[1], device=x.device)]
        if self.how == "max":
            return (x if mask is None else apply_mask(x, mask) + apply_mask(x[:1].expand_as(x), ~mask)).max(0).values
        return mean_over_time(widen(x), mask) if self.how == "mean" else apply_mask(widen(x), mask).sum(0)

    def follow(self, values: bool) -> bool:
        """See `PropagatesInputKind`. Only the last step of spikes is spikes."""
        return values or self.how != "last"
