"""The two halves of a spiking layer, for networks that compute something between them, such as a residual current.

The current between them goes through memory, as 16-bit values. A whole spiking layer keeps it in the accumulators.
"""

from __future__ import annotations

import math

import torch
from torch import Tensor, nn

from neuro_engine.built_in import mark_engine_module
from neuro_engine.engines.forward import LayerSpec
from neuro_engine.engines.no_compile import exclude_from_compile
from neuro_engine.engines.storage import widen
from neuro_engine.layers.base import EngineLayer, StateVariables, check_sequence, follow, read_leak
from neuro_engine.layers.spiking import SpikingLayer
from neuro_engine.layers.stepping import fire_once, lif_step, run_lif, run_steps
from neuro_engine.neuron import LIF
from neuro_engine.surrogate import Surrogate, triangle
from neuro_engine.synapse import LinearSynapse
from neuro_engine.trace import Engine, EngineCount, TensorClass, TensorCount, Trace, batch_norm_passes


@mark_engine_module
class Current(nn.Module):
    """The synapse and the norm of a spiking layer without its neurons: (T, B, ...) to a current (T, B, ...).

    `state_dict`: the keys of the layer, after `layer.`.

    Args:
        layer: the spiking layer. Its neurons are not used, and their learned leak and threshold are removed.

    Attributes:
        stays_in_core: True if only one layer of neurons takes the current, so that a chip would not store it.
    """

    stays_in_core = False

    def __init__(self, layer: SpikingLayer) -> None:
        super().__init__()
        self.layer = layer
        layer.leak_logit = layer.raw_leak = layer.leak_tau = layer.threshold = None

    def forward(self, x: Tensor) -> Tensor:
        """Compute the current."""
        current = self.layer.current(x)
        if self.layer.trace is not None and not self.stays_in_core:
            count_current(self.layer.trace, self.layer.name, current, read=False)
        return current

    def follow(self, values: bool) -> bool:
        """See `PropagatesInputKind`. A current is values."""
        follow(self.layer, values)
        return True


@mark_engine_module
class Neurons(EngineLayer):
    """LIF neurons without a synapse: a current (T, B, ...) to spikes of the same shape.

    `state_dict`: `leak_logit` and `threshold` if they are learned.

    Args:
        neuron: the neuron's parameters; None for `LIF()`.
        surrogate: the surrogate gradient of the spike; None for a triangle.
        fires: False for neurons that never fire. Their output is the membrane.

    Attributes:
        stays_in_core: as for the `Current` that they get.
        follows_batch_norm: True if a batch norm of its own comes before them. They count its passes over the current.

    Raises:
        ValueError: if the neuron has `leak_by_channel`: without a synapse the number of channels is not known.
    """

    stays_in_core = follows_batch_norm = False
    leak_logit: nn.Parameter | None
    raw_leak: nn.Parameter | None
    leak_tau: nn.Parameter | None
    threshold: nn.Parameter | None

    def __init__(self, neuron: LIF | None = None, surrogate: Surrogate | None = None, *, fires: bool = True) -> None:
        neuron = neuron or LIF()
        if neuron.leak_by_channel:
            raise ValueError("leak_by_channel needs a layer with a synapse: assign a parameter to leak_logit instead")
        chosen = (surrogate or triangle()) if fires else None
        super().__init__(LinearSynapse(), neuron, chosen, analog_input=True)  # the synapse never runs
        logit = torch.logit(torch.tensor(neuron.leak)) if neuron.learn_leak else None
        self.register_parameter("leak_logit", None if logit is None else nn.Parameter(logit))
        self.register_parameter("raw_leak", None)
        self.register_parameter("leak_tau", None)
        threshold = nn.Parameter(torch.tensor(float(neuron.threshold))) if neuron.learn_threshold else None
        self.register_parameter("threshold", threshold)

    @property
    def leak(self) -> Tensor | None:
        """The learned leak, between 0 and 1; None if the leak is fixed."""
        return read_leak(self.leak_logit, self.raw_leak, self.leak_tau)

    @exclude_from_compile
    def forward(self, current: Tensor) -> Tensor:
        """Run the neurons on the current, or on the sum of several outputs. Returns spikes or membranes.

        Raises:
            ValueError: if the input has no axes for time and batch.
        """
        check_sequence(self.name, current)
        if self.trace is not None and not self.stays_in_core:
            count_current(self.trace, self.name, current, read=True)
        if self.trace is not None and self.follows_batch_norm and self.training:
            for engine, count in batch_norm_passes(current.numel(), has_backward=torch.is_grad_enabled()).items():
                self.trace.record(self.name, engine, count)
        return self._fire(widen(current))

    def _fire(self, current: Tensor) -> Tensor:
        return run_lif(self, current, self.leak, self.threshold)


@mark_engine_module
class Membranes(Neurons):
    """`Neurons` that fire and reset, but whose output is their membrane before the reset."""

    def _fire(self, current: Tensor) -> Tensor:
        return run_steps(self, current, lif_step(self.neuron, self.leak, self.threshold), membranes=True)

    def follow(self, values: bool) -> bool:
        """See `PropagatesInputKind`. A membrane is values."""
        return True


@mark_engine_module
class AlphaNeurons(Neurons):
    """Neurons whose membrane rises and falls after an input: a current (T, B, ...) to spikes of the same shape.

        e[t] = alpha e[t-1] + I[t];   i[t] = beta i[t-1] - I[t];   h[t] = (e[t] + i[t]) ln beta / ln(beta / alpha)

    In the step after a spike, all three are 0.

    Args:
        alpha: factor on the excitatory current from one time step to the next.
        beta: factor on the inhibitory current.
        threshold: membrane at which the neuron fires.
        surrogate: the surrogate gradient of the spike; None for a triangle.

    Raises:
        ValueError: unless 0 < beta < alpha <= 1.
    """

    def __init__(self, alpha: float, beta: float, threshold: float = 1.0, surrogate: Surrogate | None = None) -> None:
        if not 0 < beta < alpha <= 1:
            raise ValueError(f"expected 0 < beta < alpha <= 1, got beta={beta} and alpha={alpha}")
        super().__init__(LIF(beta, math.log(beta) / math.log(beta / alpha), threshold, synapse_leak=alpha), surrogate)

    def _fire(self, current: Tensor) -> Tensor:
        return run_steps(self, current, self._step)

    def _step(self, current: Tensor, state: StateVariables, spec: LayerSpec) -> tuple[Tensor, Tensor]:
        neuron, silent = self.neuron, 1 - state.get("spikes", 0.0)
        state["e"] = silent * (neuron.synapse_leak * state.get("e", 0.0) + current)
        state["i"] = silent * (neuron.leak * state.get("i", 0.0) - current)
        spikes, membrane = fire_once(neuron.gain * (state["e"] + state["i"]), neuron.threshold, spec)
        state["spikes"] = spikes.detach()
        return spikes, membrane


def count_current(trace: Trace, name: str, current: Tensor, *, read: bool) -> None:
    """Record that a layer reads or writes a current, and its gradient the other way round."""
    elements = (current[:1] if current.stride(0) == 0 else current).numel()
    moved = {TensorClass.CURRENT: TensorCount.values(elements, elements)}
    reads, writes = EngineCount(reads=moved), EngineCount(writes=moved)
    trace.record(name, Engine.FP, reads if read else writes)
    if current.requires_grad:
        trace.record(name, Engine.BP, writes if read else reads)
