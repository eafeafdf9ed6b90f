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
from neuro_engine.interop.weight_links import link_weights
from neuro_engine.layers import AlphaNeurons
from neuro_engine.layers.base import LEAK_KEYS
from neuro_engine.neuron import LIF, if_node, integrate, leaky, lif_node, parametric_lif_node
from neuro_engine.surrogate import Surrogate, atan, erf, fast_sigmoid, rectangle, sigmoid, straight_through, triangle

LEARNED_KEYS = (*LEAK_KEYS, "threshold")
"""The tensors that `ConvertedNeurons` may have. Their layer stores them under the same names."""


@dataclass(frozen=True, slots=True)
class ConvertedNeurons:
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
        raw_leak: in place of `leak_logit`, the leak itself. It is clamped to 0..1 where it is used.
        leak_tau: in place of `leak_logit`, the time constant in steps. The leak is exp(-1 / tau).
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
    raw_leak: nn.Parameter | None = None
    leak_tau: nn.Parameter | None = None

    @property
    def tensors(self) -> dict[str, nn.Parameter]:
        """The leak and the threshold by their keys, unless these are one fixed number."""
        return {key: x for key in LEARNED_KEYS if (x := getattr(self, key)) is not None}


def require_attribute(module: nn.Module, **wanted: Any) -> None:
    """Raise an error if an attribute of the module has another value. Attributes that do not exist are accepted."""
    for attribute, value in wanted.items():
        got = getattr(module, attribute, value)
        if got != value:
            raise ValueError(
                f"cannot convert {type(module).__name__} with {attribute}={got!r}; only {attribute}={value!r} is "
                "supported"
            )


def _read_scalar(module: nn.Module, attribute: str) -> float:
    value = torch.as_tensor(getattr(module, attribute)).detach()
    if value.numel() != 1:
        raise ValueError(
            f"{attribute} is a tensor of shape {tuple(value.shape)}; only one {attribute} for all neurons is supported"
        )
    return float(value.item())


def _is_learned(module: nn.Module, attribute: str) -> bool:
    value = getattr(module, attribute, None)
    return isinstance(value, nn.Parameter) and value.requires_grad


def convert_snntorch_neurons(
    module: Any, surrogate: Surrogate | None, *, exact: bool = False
) -> ConvertedNeurons | None:
    """Convert neurons of snnTorch. Returns None if the module is not a known neuron.

    With `exact`, a learned beta stays a leak, so that it trains as in snnTorch. Otherwise it becomes a logit.
    """
    kind = type(module).__name__
    if kind not in ("Leaky", "Synaptic", "RLeaky", "RSynaptic", "Lapicque", "Alpha", "SLSTM"):
        return None
    require_attribute(module, inhibition=False, state_quant=False, surrogate_disable=False)
    reset = module.reset_mechanism
    if reset == "subtract" or kind != "Leaky":  # after "zero" the membrane is 0 with and without the delay
        require_attribute(module, reset_delay=True)
    for fixed in ("alpha", "graded_spikes_factor"):
        if _is_learned(module, fixed):
            raise ValueError(f"cannot convert a learned {fixed}: fix it with {fixed}.requires_grad_(False)")
    if _read_scalar(module, "graded_spikes_factor") != 1.0:
        raise ValueError(
            f"cannot convert graded spikes of size {module.graded_spikes_factor.item()}; set graded_spikes_factor to 1"
        )
    chosen = surrogate or _convert_snntorch_surrogate(module.spike_grad)
    if kind in ("Alpha", "SLSTM"):
        return ConvertedNeurons(LIF(), chosen, layer=_convert_non_lif(module, chosen))
    if kind != "Leaky" and reset == "zero":
        raise ValueError(f"cannot convert {kind} with reset_mechanism='zero': use 'subtract' or 'none'")
    neuron, logit = _convert_leaky(module, reset)
    if kind in ("Synaptic", "RSynaptic"):
        neuron = replace(neuron, synapse_leak=min(max(_read_scalar(module, "alpha"), 0.0), 1.0))
    threshold = _copy_attribute(module, "threshold") if neuron.learn_threshold else None
    converted = ConvertedNeurons(neuron, chosen, logit, threshold, getattr(module, "recurrent", None))
    if exact and logit is not None and (logit.requires_grad or not logit.isfinite().all()):
        return replace(converted, leak_logit=None, raw_leak=_copy_attribute(module, "beta"))
    return converted


def _copy_attribute(module: nn.Module, attribute: str) -> nn.Parameter:
    source = getattr(module, attribute)
    values = source.detach().squeeze() if source.numel() == 1 else source.detach()
    parameter = nn.Parameter(values.clone(), requires_grad=_is_learned(module, attribute))
    link_weights(parameter, source)
    return parameter


def _convert_leaky(module: Any, reset: str) -> tuple[LIF, nn.Parameter | None]:
    """The membrane of neurons of snnTorch, and the logit of a leak that is learned or differs between neurons."""
    beta, learned = module.beta.detach().clamp(0.0, 1.0), _is_learned(module, "beta")
    gain = 1.0
    if type(module).__name__ == "Lapicque":  # an Euler step of an RC circuit, which does not use beta
        gain = _read_scalar(module, "time_step") / _read_scalar(module, "C")
        beta, learned = torch.tensor(1.0 - gain / _read_scalar(module, "R")), False
    differ, learn_threshold = (
        beta.numel() > 1 or learned,
        _is_learned(module, "threshold") or module.threshold.numel() > 1,
    )
    threshold = float(module.threshold.detach().double().mean())
    if not (differ or learn_threshold):
        return replace(leaky(float(beta), threshold, reset), gain=gain), None
    mean = min(max(float(beta.mean()), 0.01), 0.99) if differ else float(beta)
    neuron = replace(leaky(mean, threshold, reset), gain=gain, learn_leak=differ, learn_threshold=learn_threshold)
    if reset == "subtract":
        neuron = replace(neuron, reset_by=None, reset_after_leak=True)
    if not differ:
        return neuron, None
    logit = nn.Parameter(torch.logit(beta.squeeze() if beta.numel() == 1 else beta), requires_grad=learned)
    link_weights(logit, module.beta, torch.sigmoid)
    return neuron, logit


def _convert_non_lif(module: Any, surrogate: Surrogate) -> nn.Module:
    for fixed in ("beta", "threshold"):
        if _is_learned(module, fixed):
            raise ValueError(f"cannot convert a learned {fixed} here: fix it with {fixed}.requires_grad_(False)")
    threshold, alpha = _read_scalar(module, "threshold"), type(module).__name__ == "Alpha"
    require_attribute(module, reset_mechanism="zero" if alpha else "none")
    if alpha:
        return AlphaNeurons(_read_scalar(module, "alpha"), _read_scalar(module, "beta"), threshold, surrogate)
    return convert_cells.convert_slstm(module, threshold, surrogate)


def _convert_snntorch_surrogate(spike_grad: Any) -> Surrogate:
    """The surrogate of `snntorch.surrogate`: a function, or after version 1.0 an object such as `ATanSurrogate`."""
    builders: dict[str, Callable[[float], Surrogate]] = {"atan": atan, "fastsigmoid": fast_sigmoid, "sigmoid": sigmoid}
    is_function = inspect.isfunction(spike_grad)
    family = spike_grad.__qualname__.split(".")[0] if is_function else type(spike_grad).__name__
    parameters = inspect.getclosurevars(spike_grad).nonlocals if is_function else vars(spike_grad)
    build = builders.get(family.removesuffix("Surrogate").replace("_", "").lower())
    if family == "straight_through_estimator" and spike_grad.__module__.startswith("snntorch."):
        return straight_through()
    if build is None or len(parameters) != 1 or not getattr(spike_grad, "__module__", "").startswith("snntorch."):
        raise ValueError(
            f"cannot convert the surrogate {family}; use atan, fast_sigmoid or sigmoid, or pass surrogate= to "
            "from_snntorch"
        )
    return build(*map(float, parameters.values()))


def convert_spikingjelly_neurons(module: Any, surrogate: Surrogate | None) -> ConvertedNeurons | None:
    """Convert neurons of SpikingJelly. Returns None if the module is not a known neuron."""
    kind = _name_kind(module)
    return _SPIKINGJELLY[kind](module, surrogate) if kind in _SPIKINGJELLY else None


def _name_kind(module: Any) -> str:
    """The class of neurons. Up to version 0.0.0.0.12, those for all time steps have their own: `MultiStepLIFNode`."""
    return type(module).__name__.removeprefix("MultiStep")


def _convert_integrator(module: Any, surrogate: Surrogate | None) -> ConvertedNeurons:
    neuron = lif_node(float(module.tau), getattr(module, "decay_input", True)) if hasattr(module, "tau") else if_node()
    if not hasattr(module, "decode"):  # users write such a class themselves, so its name proves nothing
        probe, current = copy.copy(module), torch.linspace(-9, 9, 24).view(4, 2, 3)
        probe._memories = {**module._memories, "v": 0.0}
        membranes = torch.stack([probe.single_step_forward(frame).clone() for frame in current])
        if not torch.allclose(membranes, integrate(current, neuron), atol=1e-5):
            raise ValueError(
                f"cannot convert {type(module).__name__}: its output is not the membrane of a leaky integrator; "
                "use the class of this name that SpikingJelly has"
            )
    return ConvertedNeurons(replace(neuron, reset="none"), atan(), fires=False)


def _convert_current_based(module: Any, surrogate: Surrogate | None) -> ConvertedNeurons:
    neuron = if_node(module.v_threshold, module.v_reset, getattr(module, "detach_reset", False))
    neuron = replace(neuron, leak=module.v_decay, synapse_leak=module.c_decay)
    chosen = surrogate or _convert_spikingjelly_surrogate(module.surrogate_function)
    return ConvertedNeurons(neuron, chosen, recurrent=getattr(module, "conn", None))


def _convert_integer(module: Any, surrogate: Surrogate | None) -> ConvertedNeurons:
    """ILIFNode rounds its membrane to whole thresholds, so its first spike comes at half a threshold."""
    unit, max_spikes = module.v_threshold, module.surrogate_function.max_spike_count
    if surrogate is None:
        require_attribute(module.surrogate_function, grad_min=0, grad_max=max_spikes)
    neuron = lif_node(float(module.tau), False, unit / 2, None, module.detach_reset)
    return ConvertedNeurons(replace(neuron, reset_by=unit, max_spikes=max_spikes), surrogate or rectangle(1 / unit))


def _convert_parallel(module: Any, surrogate: Surrogate | None) -> ConvertedNeurons:
    chosen = surrogate or _convert_spikingjelly_surrogate(module.surrogate_function)
    return ConvertedNeurons(LIF(), chosen, layer=convert_cells.convert_parallel(module, chosen))


def _convert_gated(module: Any, surrogate: Surrogate | None) -> ConvertedNeurons:
    require_attribute(module, bidirectional=False)
    if surrogate is None:
        require_attribute(module.cells[0], surrogate_function2=None)
    chosen = surrogate or _convert_spikingjelly_surrogate(module.cells[0].surrogate_function1)
    return ConvertedNeurons(LIF(), chosen, layer=convert_cells.convert_gated(module, chosen))


def _convert_node(module: Any, surrogate: Surrogate | None) -> ConvertedNeurons:
    kind, decay_input = _name_kind(module), getattr(module, "decay_input", True)
    chosen = surrogate or _convert_spikingjelly_surrogate(module.surrogate_function)
    shared = (module.v_threshold, module.v_reset, module.detach_reset)
    if kind == "IFNode":
        return ConvertedNeurons(if_node(*shared), chosen)
    if kind == "LIFNode":
        return ConvertedNeurons(lif_node(float(module.tau), decay_input, *shared), chosen)
    logit = nn.Parameter(-module.w.detach())
    link_weights(logit, module.w, torch.neg)
    tau = 1.0 / torch.sigmoid(module.w.detach().double()).item()
    return ConvertedNeurons(parametric_lif_node(tau, decay_input, *shared), chosen, logit)


def _convert_recurrent_container(module: Any, surrogate: Surrogate | None) -> ConvertedNeurons:
    """A linear layer that takes its input and the spikes of the neurons in it."""
    neurons = convert_spikingjelly_neurons(module.sub_module, surrogate)
    if neurons is None or neurons.recurrent is not None or neurons.layer is not None or not neurons.fires:
        raise ValueError(
            f"cannot convert a LinearRecurrentContainer around {type(module.sub_module).__name__}; put neurons in it"
        )
    size = module.rc.out_features
    return replace(
        neurons,
        synapse=make_linear(module.rc.weight[:, :size], module.rc.bias),
        recurrent=make_linear(module.rc.weight[:, size:], None),
    )


def make_linear(weight: Tensor, bias: Tensor | None) -> nn.Linear:
    """A linear layer of torch with these weights (O, I)."""
    layer = nn.Linear(weight.shape[1], weight.shape[0], bias is not None, device="meta")
    layer.load_state_dict({"weight": weight.detach(), **({} if bias is None else {"bias": bias.detach()})}, assign=True)
    return layer


def _convert_spikingjelly_surrogate(function: Any) -> Surrogate:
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
            f"cannot convert the surrogate {function!r}; use a spiking one of {sorted(builders)} (SoftSign only with "
            "alpha=2), or pass surrogate= to from_spikingjelly"
        )
    return builders[kind](float(getattr(function, "alpha", 1.0)))


_SPIKINGJELLY: dict[str, Callable[[Any, Surrogate | None], ConvertedNeurons]] = {
    **dict.fromkeys(("IFNode", "LIFNode", "ParametricLIFNode"), _convert_node),
    **dict.fromkeys(("NonSpikingIFNode", "NonSpikingLIFNode"), _convert_integrator),
    **dict.fromkeys(("CUBALIFNode", "ILCCUBALIFNode"), _convert_current_based),
    **dict.fromkeys(("PSN", "SlidingPSN"), _convert_parallel),
    **dict.fromkeys(("SpikingGRU", "SpikingLSTM"), _convert_gated),
    "ILIFNode": _convert_integer,
    "LinearRecurrentContainer": _convert_recurrent_container,
}
