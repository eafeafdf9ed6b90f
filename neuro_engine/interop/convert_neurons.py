"""Converts the neurons and surrogates of snnTorch and SpikingJelly. It recognises them by their class names."""

from __future__ import annotations

import copy
import inspect
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any

import torch
from torch import Tensor, nn

from neuro_engine.interop import convert_cells
from neuro_engine.layers import AlphaNeurons
from neuro_engine.neuron import LIF, if_node, integrate, leaky, lif_node, parametric_lif_node
from neuro_engine.surrogate import Surrogate, atan, erf, fast_sigmoid, rectangle, sigmoid, straight_through, triangle


@dataclass(frozen=True, slots=True)
class Neurons:
    """The neurons of a layer.

    Attributes:
        neuron: their parameters.
        surrogate: the surrogate gradient of their spike.
        leak_logit: logit of the leak if it is learned, or differs between the neurons.
        threshold: the threshold if it is learned, or differs between the neurons.
        recurrent: the connection from the spikes of the time step before, or None.
        synapse: a synapse that belongs to the same module as the neurons, or None.
        fires: False for neurons that never fire. Their output is the membrane.
        membranes: True if the output is the membrane, also of neurons that fire.
        layer: the whole layer, for other neurons than LIF.
    """

    neuron: LIF
    surrogate: Surrogate
    leak_logit: nn.Parameter | None = None
    threshold: nn.Parameter | None = None
    recurrent: Any = None
    synapse: nn.Linear | None = None
    fires: bool = True
    membranes: bool = False
    layer: nn.Module | None = None


def need(module: nn.Module, **wanted: Any) -> None:
    """Raise an error if an attribute of the module has another value. Attributes that do not exist are accepted."""
    for attribute, value in wanted.items():
        got = getattr(module, attribute, value)
        if got != value:
            raise ValueError(f"expected {type(module).__name__} with {attribute}={value!r}, got {got!r}")


def _number(module: nn.Module, attribute: str) -> float:
    value = torch.as_tensor(getattr(module, attribute)).detach()
    if value.numel() != 1:
        raise ValueError(f"expected the same {attribute} for all neurons, got a tensor of shape {tuple(value.shape)}")
    return float(value.item())


def _learned(module: nn.Module, attribute: str) -> bool:
    value = getattr(module, attribute, None)
    return isinstance(value, nn.Parameter) and value.requires_grad


def snntorch_neurons(module: Any, surrogate: Surrogate | None) -> Neurons | None:
    """Convert neurons of snnTorch. Returns None if the module is not a known neuron."""
    kind = type(module).__name__
    if kind not in ("Leaky", "Synaptic", "RLeaky", "RSynaptic", "Lapicque", "Alpha", "SLSTM"):
        return None
    need(module, inhibition=False, state_quant=False, surrogate_disable=False)
    reset = module.reset_mechanism
    if reset == "subtract" or kind != "Leaky":  # after "zero" the membrane is 0 with and without the delay
        need(module, reset_delay=True)
    for fixed in ("alpha", "graded_spikes_factor"):
        if _learned(module, fixed):
            raise ValueError(f"cannot convert a learned {fixed}: fix it with {fixed}.requires_grad_(False)")
    if _number(module, "graded_spikes_factor") != 1.0:
        raise ValueError(f"expected spikes of size 1, got graded spikes of size {module.graded_spikes_factor.item()}")
    chosen = surrogate or _function_surrogate(module.spike_grad)
    if kind in ("Alpha", "SLSTM"):
        return Neurons(LIF(), chosen, layer=_other_than_lif(module, chosen))
    if kind != "Leaky" and reset == "zero":
        raise ValueError(f"cannot convert {kind} with reset_mechanism='zero': use 'subtract' or 'none'")
    neuron, logit = _leaky(module, reset)
    if kind in ("Synaptic", "RSynaptic"):
        neuron = replace(neuron, synapse_leak=min(max(_number(module, "alpha"), 0.0), 1.0))
    threshold = module.threshold.detach()
    parameter = None
    if neuron.learn_threshold:
        parameter = nn.Parameter(
            (threshold.squeeze() if threshold.numel() == 1 else threshold).clone(),
            requires_grad=_learned(module, "threshold"),
        )
    return Neurons(neuron, chosen, logit, parameter, getattr(module, "recurrent", None))


def _leaky(module: Any, reset: str) -> tuple[LIF, nn.Parameter | None]:
    """The membrane of neurons of snnTorch, and the logit of a leak that is learned or differs between neurons."""
    beta, learned = module.beta.detach().clamp(0.0, 1.0), _learned(module, "beta")
    gain = 1.0
    if type(module).__name__ == "Lapicque":  # an Euler step of an RC circuit, which does not use beta
        gain = _number(module, "time_step") / _number(module, "C")
        beta, learned = torch.tensor(1.0 - gain / _number(module, "R")), False
    differ, learn_threshold = beta.numel() > 1 or learned, _learned(module, "threshold") or module.threshold.numel() > 1
    threshold = float(module.threshold.detach().double().mean())
    if not (differ or learn_threshold):
        return replace(leaky(float(beta), threshold, reset), gain=gain), None
    mean = min(max(float(beta.mean()), 0.01), 0.99) if differ else float(beta)
    neuron = replace(leaky(mean, threshold, reset), gain=gain, learn_leak=differ, learn_threshold=learn_threshold)
    if reset == "subtract":
        neuron = replace(neuron, reset_by=None, reset_after_leak=True)
    beta = beta.squeeze() if beta.numel() == 1 else beta
    return neuron, nn.Parameter(torch.logit(beta), requires_grad=learned) if differ else None


def _other_than_lif(module: Any, surrogate: Surrogate) -> nn.Module:
    for fixed in ("beta", "threshold"):
        if _learned(module, fixed):
            raise ValueError(f"cannot convert a learned {fixed} here: fix it with {fixed}.requires_grad_(False)")
    threshold, alpha = _number(module, "threshold"), type(module).__name__ == "Alpha"
    need(module, reset_mechanism="zero" if alpha else "none")
    if alpha:
        return AlphaNeurons(_number(module, "alpha"), _number(module, "beta"), threshold, surrogate)
    return convert_cells.slstm(module, threshold, surrogate)


def _function_surrogate(spike_grad: Any) -> Surrogate:
    """The surrogate of `snntorch.surrogate`: a function, or after version 1.0 an object such as `ATanSurrogate`."""
    builders: dict[str, Callable[[float], Surrogate]] = {"atan": atan, "fastsigmoid": fast_sigmoid, "sigmoid": sigmoid}
    is_function = inspect.isfunction(spike_grad)
    made_by = spike_grad.__qualname__.split(".")[0] if is_function else type(spike_grad).__name__
    held = inspect.getclosurevars(spike_grad).nonlocals if is_function else vars(spike_grad)
    build = builders.get(made_by.removesuffix("Surrogate").replace("_", "").lower())
    if made_by == "straight_through_estimator" and spike_grad.__module__.startswith("snntorch."):
        return straight_through()
    if build is None or len(held) != 1 or not getattr(spike_grad, "__module__", "").startswith("snntorch."):
        raise ValueError(
            f"expected a surrogate of ['atan', 'fast_sigmoid', 'sigmoid'], got {made_by}: pass surrogate=... to "
            f"replace it"
        )
    return build(*map(float, held.values()))


def spikingjelly_neurons(module: Any, surrogate: Surrogate | None) -> Neurons | None:
    """Convert neurons of SpikingJelly. Returns None if the module is not a known neuron."""
    kind = type(module).__name__
    return _SPIKINGJELLY[kind](module, surrogate) if kind in _SPIKINGJELLY else None


def _integrator(module: Any, surrogate: Surrogate | None) -> Neurons:
    neuron = lif_node(float(module.tau), getattr(module, "decay_input", True)) if hasattr(module, "tau") else if_node()
    if not hasattr(module, "decode"):  # users write such a class themselves, so its name proves nothing
        probe, current = copy.copy(module), torch.linspace(-9, 9, 24).view(4, 2, 3)
        probe._memories = {**module._memories, "v": 0.0}
        found = torch.stack([probe.single_step_forward(frame).clone() for frame in current])
        if not torch.allclose(found, integrate(current, neuron), atol=1e-5):
            raise ValueError(f"expected {type(module).__name__} to return the membrane of a leaky integrator")
    return Neurons(replace(neuron, reset="none"), atan(), fires=False)


def _current_based(module: Any, surrogate: Surrogate | None) -> Neurons:
    neuron = if_node(module.v_threshold, module.v_reset, getattr(module, "detach_reset", False))
    neuron = replace(neuron, leak=module.v_decay, synapse_leak=module.c_decay)
    chosen = surrogate or _module_surrogate(module.surrogate_function)
    return Neurons(neuron, chosen, recurrent=getattr(module, "conn", None))


def _integer(module: Any, surrogate: Surrogate | None) -> Neurons:
    """ILIFNode rounds its membrane to whole thresholds, so its first spike comes at half a threshold."""
    unit, most = module.v_threshold, module.surrogate_function.max_spike_count
    if surrogate is None:
        need(module.surrogate_function, grad_min=0, grad_max=most)
    neuron = lif_node(float(module.tau), False, unit / 2, None, module.detach_reset)
    return Neurons(replace(neuron, reset_by=unit, max_spikes=most), surrogate or rectangle(1 / unit))


def _parallel(module: Any, surrogate: Surrogate | None) -> Neurons:
    chosen = surrogate or _module_surrogate(module.surrogate_function)
    return Neurons(LIF(), chosen, layer=convert_cells.parallel(module, chosen))


def _gated(module: Any, surrogate: Surrogate | None) -> Neurons:
    need(module, bidirectional=False)
    if surrogate is None:
        need(module.cells[0], surrogate_function2=None)
    chosen = surrogate or _module_surrogate(module.cells[0].surrogate_function1)
    return Neurons(LIF(), chosen, layer=convert_cells.gated(module, chosen))


def _node(module: Any, surrogate: Surrogate | None) -> Neurons:
    kind = type(module).__name__
    chosen = surrogate or _module_surrogate(module.surrogate_function)
    shared = (module.v_threshold, module.v_reset, module.detach_reset)
    if kind == "IFNode":
        return Neurons(if_node(*shared), chosen)
    if kind == "LIFNode":
        return Neurons(lif_node(float(module.tau), module.decay_input, *shared), chosen)
    logit = -module.w.detach()
    tau = 1.0 / torch.sigmoid(-logit.double()).item()
    return Neurons(parametric_lif_node(tau, module.decay_input, *shared), chosen, nn.Parameter(logit))


def _container(module: Any, surrogate: Surrogate | None) -> Neurons:
    """A linear layer that takes its input and the spikes of the neurons in it."""
    neurons = spikingjelly_neurons(module.sub_module, surrogate)
    if neurons is None or neurons.recurrent is not None or neurons.layer is not None or not neurons.fires:
        raise ValueError(f"expected neurons in LinearRecurrentContainer, got {module.sub_module}")
    size = module.rc.out_features
    return replace(
        neurons,
        synapse=linear_of(module.rc.weight[:, :size], module.rc.bias),
        recurrent=linear_of(module.rc.weight[:, size:], None),
    )


def linear_of(weight: Tensor, bias: Tensor | None) -> nn.Linear:
    """A linear layer of torch with these weights (O, I)."""
    layer = nn.Linear(weight.shape[1], weight.shape[0], bias is not None, device="meta")
    layer.load_state_dict({"weight": weight.detach(), **({} if bias is None else {"bias": bias.detach()})}, assign=True)
    return layer


def _module_surrogate(function: Any) -> Surrogate:
    """Convert a surrogate of `spikingjelly.activation_based.surrogate`."""
    builders: dict[str, Callable[[float], Surrogate]] = {
        "ATan": atan,
        "DeterministicPass": straight_through,
        "Erf": erf,
        "Sigmoid": sigmoid,
        "PiecewiseQuadratic": lambda alpha: triangle(1.0 / alpha),
        "Rect": rectangle,
        "SoftSign": fast_sigmoid,
    }
    kind = type(function).__name__
    # SoftSign is alpha / 2 times the fast sigmoid
    if kind not in builders or not function.spiking or (kind == "SoftSign" and function.alpha != 2.0):
        raise ValueError(
            f"expected a spiking surrogate of {sorted(builders)} (SoftSign only with alpha=2), got {function!r}: "
            f"pass surrogate=... to replace it"
        )
    return builders[kind](float(getattr(function, "alpha", 1.0)))


_SPIKINGJELLY: dict[str, Callable[[Any, Surrogate | None], Neurons]] = {
    **dict.fromkeys(("IFNode", "LIFNode", "ParametricLIFNode"), _node),
    **dict.fromkeys(("NonSpikingIFNode", "NonSpikingLIFNode"), _integrator),
    **dict.fromkeys(("CUBALIFNode", "ILCCUBALIFNode"), _current_based),
    **dict.fromkeys(("PSN", "SlidingPSN"), _parallel),
    **dict.fromkeys(("SpikingGRU", "SpikingLSTM"), _gated),
    "ILIFNode": _integer,
    "LinearRecurrentContainer": _container,
}
