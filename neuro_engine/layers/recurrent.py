"""A layer whose neurons also receive the spikes of all its neurons from the step before.

    I[t] = W x[t] + b + R s[t-1]

W runs for all steps at once. R and the neurons run step by step, in one kernel.
"""

from __future__ import annotations

import math

import torch
from torch import Tensor, nn

from neuro_engine.built_in import mark_engine_module
from neuro_engine.engines.no_compile import exclude_from_compile
from neuro_engine.layers.norms import NormFactory, NormName
from neuro_engine.layers.spiking import SpikingLinear
from neuro_engine.layers.stepping import run_lif
from neuro_engine.neuron import LIF
from neuro_engine.surrogate import Surrogate


@mark_engine_module
class SpikingRecurrent(SpikingLinear):
    """Fully connected spiking layer with recurrent connections between all its neurons: (T, B, I) to spikes (T, B, O).

    `state_dict`: the keys of `SpikingLinear`, and `recurrent_weight` (O, O). In a trace the recurrent connection has
    the name NAME.recurrent. A converted layer may also have a `recurrent_bias` (O,), which is added after the norm.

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

    recurrent_bias: nn.Parameter | None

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
        self.register_parameter("recurrent_bias", None)

    @exclude_from_compile
    def forward(self, x: Tensor) -> Tensor:
        """Run the layer on the input (T, B, I) and return its spikes (T, B, O).

        Raises:
            ValueError: if the input has the wrong shape.
        """
        current = self.current(x)
        if self.recurrent_bias is not None:
            current = current + self.recurrent_bias
        return run_lif(self, current, self.leak, self.threshold, self.recurrent_weight)
