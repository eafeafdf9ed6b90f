"""Sparse codes with the locally competitive algorithm (Rozell et al. 2008) on a core group, analogue or spiking.

For a dictionary with rows phi_j, a patch x and thresholds t_j, both forms find the minimum of

    |x - sum_j a_j phi_j|^2 / 2 + sum_j t_j |a_j|

Analogue: leaky membranes u with graded outputs, u += eta (phi x - u - (G - 1) a), a = soft(u, t). G is the Gram matrix.

Spiking: each row has one neuron for positive and one for negative codes. It integrates without a leak, has a soft
reset, and each of its spikes inhibits the other neurons by G. Its firing rate approaches the code (Tang et al. 2017). A
spike of neuron j stands for `scale_j / steps`, so codes are multiples of that value, up to `scale_j`.

In an orthonormal dictionary, such as principal axes, G = 1. The neurons then do not compete, lateral connections are
left out, and the minimum is soft thresholding. In that case a patch is presented only once, and the synapses hold its
current.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Literal

import torch
from torch import Tensor, nn

from neuro_engine.chip import Chip
from neuro_engine.cost import Cost, cost
from neuro_engine.engines.function import run_synapse
from neuro_engine.layers import EngineLayer, SpikingLinear, SpikingRecurrent
from neuro_engine.network import SpikingNetwork
from neuro_engine.neuron import LIF
from neuro_engine.synapse import LinearSynapse
from neuro_engine.trace import Engine, EngineCount, TensorClass, TensorCount, Trace
from neuro_engine.trace_scaling import change_each_kind
from workloads.interpolation.dictionaries import soft_threshold

Form = Literal["analogue", "spiking"]
_MAX_CODE_DEVIATIONS = 4.0
"""Largest spiking code, in deviations."""
_ORTHONORMAL_TOLERANCE = 1e-3
"""Entries of G - 1 up to this size count as rounding errors."""


class AnalogueLca(EngineLayer):
    """Leaky membranes with graded outputs: (1, B, d) to codes (B, m).

    Args:
        rows: the dictionary (m, d).
        thresholds: thresholds (m,).
        steps: number of time steps.
        rate: eta, the fraction of its distance that a membrane moves in one step.
    """

    def __init__(self, rows: Tensor, thresholds: Tensor, steps: int, rate: float = 0.2) -> None:
        super().__init__(LinearSynapse(), LIF(leak=1.0 - rate, reset="none"), None, analog_input=True)
        self.weight = nn.Parameter(rows.clone())
        self._thresholds, self._lateral = thresholds, _lateral_weights(rows)
        self._steps, self._rate = steps, rate

    def forward(self, x: Tensor) -> Tensor:
        """Compute the codes (B, m) of patches (1, B, d)."""
        spec = self.spec
        drive = run_synapse(x, self.weight, None, spec)[0]
        competing = bool(self._lateral.any())
        lateral_spec = replace(spec, name=f"{self.name}.lateral")
        membrane = torch.zeros_like(drive)
        for _ in range(self._steps):
            current = drive - membrane
            if competing:
                outputs = soft_threshold(membrane, self._thresholds)
                current = current + run_synapse(outputs[None], self._lateral, None, lateral_spec)[0]
            membrane = membrane + self._rate * current
        codes = soft_threshold(membrane, self._thresholds)
        if spec.trace is not None:
            written = TensorCount.sparse(codes.numel(), int(codes.count_nonzero()))
            updates = self._steps * membrane.numel()
            count = EngineCount(neuron_updates=updates, writes={TensorClass.MEMBRANE: written})
            spec.trace.record(self.name, Engine.FP, count)
        return codes


def build_spiking_lca(rows: Tensor, thresholds: Tensor, scale: Tensor, steps: int) -> SpikingNetwork:
    """Build a network from the output of `encode_over_time` to spikes (T, B, 2 m). Those of positive codes come first.

    Args:
        rows: the dictionary (m, d).
        thresholds: thresholds (m,).
        scale: the code (m,) for which a neuron fires at each time step.
        steps: number of time steps, T. Half a spike is added over all of them, so that codes are rounded, not cut off.
    """
    signed, unit = torch.cat([rows, -rows]), torch.cat([scale, scale])[:, None]
    lateral = _lateral_weights(signed) * unit.T / unit
    at = torch.arange(len(rows))
    lateral[at, at + len(rows)] = lateral[at + len(rows), at] = 0.0  # only one of the two can reach its threshold
    competing = bool(lateral.any())
    neuron = LIF(leak=1.0, reset="soft", synapse_leak=0.0 if competing else 1.0)
    layer_class = SpikingRecurrent if competing else SpikingLinear
    layer = layer_class(rows.shape[1] + 1, 2 * len(rows), norm="none", neuron=neuron, analog_input=True)
    constant = 0.5 / steps - torch.cat([thresholds, thresholds])[:, None] / unit
    with torch.no_grad():
        layer.weight.copy_(torch.cat([signed / unit, constant], dim=1))
        if isinstance(layer, SpikingRecurrent):
            layer.recurrent_weight.copy_(lateral)
    return SpikingNetwork({"lca": layer})


def encode_over_time(patches: Tensor, steps: int, *, once: bool) -> Tensor:
    """Patches (B, d) and a constant 1 over time (T, B, d + 1): at each step, or only at the first (`once`)."""
    inputs = torch.cat([patches, torch.ones(len(patches), 1)], dim=1)
    if not once:
        return inputs.expand(steps, -1, -1)
    return torch.cat([inputs[None], inputs.new_zeros(steps - 1, *inputs.shape)])


@dataclass
class LcaCoder:
    """A `workloads.interpolation.prior.Coder` that runs on a core group and counts its operations.

    Attributes:
        form: "analogue" or "spiking".
        steps: number of time steps.
        precision: the number format of the engines.
        trace: what the engines have done so far.
        patches: number of patches that were encoded.
    """

    form: Form
    steps: int = 32
    precision: str = "fp16"

    def __post_init__(self) -> None:
        self.trace = Trace()
        self.patches = 0

    def __call__(self, rows: Tensor, patches: Tensor, thresholds: Tensor, deviations: Tensor) -> Tensor:
        """Compute the codes (B, m) of patches (B, d)."""
        if self.form == "analogue":
            network = SpikingNetwork({"lca": AnalogueLca(rows, thresholds, self.steps)})
            codes = self._run(network, patches[None])
        else:
            scale = _MAX_CODE_DEVIATIONS * (deviations + 1.0)
            network = build_spiking_lca(rows, thresholds, scale, self.steps)
            held = not any(isinstance(layer, SpikingRecurrent) for _, layer in network.engine_layers())
            spikes = self._run(network, encode_over_time(patches, self.steps, once=held))
            positive, negative = spikes.float().mean(0).chunk(2, dim=1)
            codes = (positive - negative) * scale
        self.patches += len(patches)
        return codes

    def model_cost(self, chip: Chip) -> Cost:
        """The modelled cost of all coding so far on a chip.

        The engines count as in training. But coding alone stores no membranes for a backward pass, and reads no input
        at time steps without one. This method therefore leaves both out.
        """
        return cost(change_each_kind(self.trace, self._trim_to_coding), chip)

    def _trim_to_coding(self, counted: Trace) -> Trace:
        trace = counted.copy_shapes()
        for layer, engine, count in counted:
            reads, writes = dict(count.reads), dict(count.writes)
            if self.form == "spiking":
                writes.pop(TensorClass.MEMBRANE, None)
            if TensorClass.INPUT in reads:
                presented = reads[TensorClass.INPUT].nonzeros
                reads[TensorClass.INPUT] = TensorCount.values(presented, presented)
            trace.record(layer, engine, replace(count, reads=reads, writes=writes))
        return trace

    def _run(self, network: SpikingNetwork, inputs: Tensor) -> Tensor:
        network.set_precision(self.precision)
        trace = Trace()
        with torch.no_grad(), network.recording(trace):
            outputs: Tensor = network(inputs)
        trace.steps, trace.samples = 1, inputs.shape[1]
        self.trace += trace
        return outputs


def _lateral_weights(rows: Tensor) -> Tensor:
    """The connections between the neurons of a dictionary, 1 - G. Rounding errors are set to zero."""
    lateral = torch.eye(len(rows)) - rows @ rows.T
    return torch.where(lateral.abs() > _ORTHONORMAL_TOLERANCE, lateral, 0.0)
