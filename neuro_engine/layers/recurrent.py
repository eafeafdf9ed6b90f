"""A layer whose neurons also receive the spikes of all its neurons from the step before.

    I[t] = W x[t] + b + R s[t-1]

W runs for all steps at once. R and the neurons run step by step. The synapse runs on the engines.
"""

from __future__ import annotations

import math
from dataclasses import replace

import torch
from torch import Tensor, nn

from neuro_engine.engines.forward import LayerSpec
from neuro_engine.engines.no_compile import exclude_from_compile
from neuro_engine.layers.base import StateVariables
from neuro_engine.layers.norms import NormFactory, NormName
from neuro_engine.layers.spiking import SpikingLinear
from neuro_engine.layers.stepping import lif_step, recurrent_current, run_steps
from neuro_engine.neuron import LIF
from neuro_engine.surrogate import Surrogate


class SpikingRecurrent(SpikingLinear):
    """Fully connected spiking layer with recurrent connections between all its neurons: (T, B, I) to spikes (T, B, O).

    `state_dict`: the keys of `SpikingLinear`, and `recurrent_weight` (O, O). In a trace the recurrent connection has
    the name NAME.recurrent.

    Args:
        in_features: I.
        out_features: O.
        norm: as in `SpikingLinear`. It applies only to the weights or the current of the input.
        neuron: the neuron's parameters.
        surrogate: the surrogate gradient of the spike.
        analog_input: True if the input is analog values, not spikes.

    Raises:
        ValueError: if the norm is unknown.
    """

    def __init__(
        self,
        in_features: int,
        out_features: int,
        *,
        norm: NormName | NormFactory = "weight",
        neuron: LIF | None = None,
        surrogate: Surrogate | None = None,
        analog_input: bool = False,
    ) -> None:
        super().__init__(
            in_features, out_features, norm=norm, neuron=neuron, surrogate=surrogate, analog_input=analog_input
        )
        bound = 1.0 / math.sqrt(out_features)
        self.recurrent_weight = nn.Parameter(torch.empty(out_features, out_features).uniform_(-bound, bound))

    @exclude_from_compile
    def forward(self, x: Tensor) -> Tensor:
        """Run the layer on the input (T, B, I) and return its spikes (T, B, O).

        Raises:
            ValueError: if the input has the wrong shape.
        """
        fire = lif_step(self.neuron, self.leak, self.threshold)

        def step(current: Tensor, state: StateVariables, spec: LayerSpec) -> tuple[Tensor, Tensor]:
            if "spikes" in state:
                synapse = replace(spec, analog_input=self.neuron.max_spikes > 1)
                current = current + recurrent_current(state["spikes"], self.recurrent_weight, synapse)
            state["spikes"], membrane = fire(current, state, spec)
            return state["spikes"], membrane

        return run_steps(self, self.current(x), step)
