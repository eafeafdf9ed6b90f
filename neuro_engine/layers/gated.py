"""Recurrent layers with gates. The two synapses and the firing run on the engines; the host combines the gates."""

from __future__ import annotations

import math
from dataclasses import replace

import torch
from torch import Tensor, nn

from neuro_engine.built_in import mark_engine_module
from neuro_engine.engines.forward import LayerSpec
from neuro_engine.engines.function import run_synapse
from neuro_engine.engines.no_compile import exclude_from_compile
from neuro_engine.engines.step_trace import Counted, spec_at_step
from neuro_engine.engines.storage import widen
from neuro_engine.layers.base import EngineLayer, StateVariables, apply_mask, check_input
from neuro_engine.layers.stepping import fire_once, recurrent_current
from neuro_engine.neuron import LIF
from neuro_engine.surrogate import Surrogate, triangle
from neuro_engine.synapse import LinearSynapse


@mark_engine_module
class _GatedLayer(EngineLayer):
    """What the layers share. Their state "h" returns through the recurrent synapse."""

    _GATES: int
    _RETURNS_VALUES = False

    def __init__(
        self,
        in_features: int,
        out_features: int,
        *,
        threshold: float = 0.0,
        surrogate: Surrogate | None = None,
        analog_input: bool = False,
    ) -> None:
        neuron = LIF(leak=0.0, threshold=threshold, reset="none")
        super().__init__(LinearSynapse(), neuron, surrogate or triangle(), analog_input)

        def fresh(*inputs: int) -> nn.Parameter:
            bound = 1.0 / math.sqrt(out_features)
            return nn.Parameter(torch.empty(self._GATES * out_features, *inputs).uniform_(-bound, bound))

        self.weight, self.bias = fresh(in_features), fresh()
        self.recurrent_weight, self.recurrent_bias = fresh(out_features), fresh()

    @exclude_from_compile
    def forward(self, x: Tensor) -> Tensor:
        """Run the layer on the input (T, B, I) and return its spikes (T, B, O).

        Raises:
            ValueError: if the input has the wrong shape.
        """
        check_input(self.name, x, self.weight.shape[1])
        state, spec, outputs = self._variables(x), self.spec, []
        counted = Counted()
        for t, input_current in enumerate(run_synapse(x, self.weight, self.bias, spec)):
            step_spec, recurrent = spec_at_step(spec, t, len(x), counted), widen(self.recurrent_bias)
            if "h" in state:
                synapse = replace(step_spec, analog_input=self._RETURNS_VALUES, input_spikes=1)
                recurrent = recurrent + recurrent_current(state["h"], self.recurrent_weight, synapse)
            outputs.append(self._step(input_current, recurrent, state, step_spec))
        return apply_mask(torch.stack(outputs), self._mask)

    def _step(self, input_current: Tensor, recurrent: Tensor, state: StateVariables, spec: LayerSpec) -> Tensor:
        """Update the state from the currents of the two synapses, and return the spikes."""
        raise NotImplementedError

    def _fire(self, current: Tensor, spec: LayerSpec) -> Tensor:
        return widen(fire_once(current, self.neuron.threshold, spec)[0])


@mark_engine_module
class SpikingLSTM(_GatedLayer):
    """An LSTM whose gates, cell and output are spikes (Lotfi Rezaabad and Vishwanath 2020): (T, B, I) to (T, B, O).

        i, f, g, o = fire(W x[t] + b + R h[t-1] + b')
        c[t] = min(f c[t-1] + i g, 1);   h[t] = o c[t]

    The gradient passes the minimum unchanged. `state_dict`: `weight`, `bias`, `recurrent_weight`, `recurrent_bias`,
    with the gates in torch's order. In a trace, R has the name NAME.recurrent.

    Args:
        in_features: I.
        out_features: O.
        threshold: current at which a gate fires.
        surrogate: the surrogate gradient of the spike; None for a triangle.
        analog_input: True if the input is analog values, not spikes.
    """

    _GATES = 4

    def _step(self, input_current: Tensor, recurrent: Tensor, state: StateVariables, spec: LayerSpec) -> Tensor:
        i, f, g, o = self._fire(input_current + recurrent, spec).chunk(4, -1)
        cell = f * state.get("c", 0.0) + i * g
        state["c"] = cell - (cell.detach() - 1).relu()
        state["h"] = o * state["c"]
        return state["h"]


@mark_engine_module
class SpikingGRU(_GatedLayer):
    """A GRU whose gates and output are spikes. Arguments and `state_dict` are those of `SpikingLSTM`.

    With u = W x[t] + b and v = R h[t-1] + b':

        r, z = fire(u + v);   n = fire(u + r v);   h[t] = (1 - z) n + z h[t-1]
    """

    _GATES = 3

    def _step(self, input_current: Tensor, recurrent: Tensor, state: StateVariables, spec: LayerSpec) -> Tensor:
        gates = 2 * self.recurrent_weight.shape[1]
        r, z = self._fire((input_current + recurrent)[:, :gates], spec).chunk(2, -1)
        new = self._fire(input_current[:, gates:] + r * recurrent[..., gates:], spec)
        state["h"] = (1 - z) * new + z * state.get("h", 0.0)
        return state["h"]


@mark_engine_module
class ThresholdLSTM(_GatedLayer):
    """An ordinary LSTM that fires where its output reaches the threshold. Arguments are those of `SpikingLSTM`.

    Attributes:
        remembers: with False, each time step begins with state 0.
    """

    _GATES, _RETURNS_VALUES = 4, True
    remembers = True

    def _step(self, input_current: Tensor, recurrent: Tensor, state: StateVariables, spec: LayerSpec) -> Tensor:
        i, f, g, o = (input_current + recurrent).chunk(4, -1)
        cell = f.sigmoid() * state.get("c", 0.0) + i.sigmoid() * g.tanh()
        output = o.sigmoid() * cell.tanh()
        if self.remembers:
            state.update(c=cell, h=output)
        return self._fire(output, spec)
