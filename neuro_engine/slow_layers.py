"""Finds the layers that torch emulates on a CPU, because the C kernels do not have them. Their cost is the same."""

from __future__ import annotations

from collections import defaultdict

from torch import nn

from neuro_engine import layers
from neuro_engine.kernels import native
from neuro_engine.layers.base import LEAK_KEYS

_STEPWISE = (layers.SpikingLSTM, layers.SpikingGRU, layers.ThresholdLSTM, layers.AlphaNeurons, layers.Membranes)


def find_slow_layers(network: nn.Module) -> dict[str, str]:
    """The reason why a layer leaves the fast path, by the layer's name."""
    found: dict[str, str] = {}
    for module in network.modules():
        if isinstance(module, layers.Loop):
            found |= {layer.name: "a loop runs step by step" for _, layer in layers.engine_layers(module)}
        elif isinstance(module, layers.EngineLayer) and (reason := _find_reason(module)):
            found[module.name] = reason
    return found


def describe_slow_layers(network: nn.Module) -> list[str]:
    """A note for each reason."""
    names = defaultdict(list)
    for name, reason in find_slow_layers(network).items():
        names[reason].append(name)
    return [f"slower to emulate, because {reason}: {', '.join(slow)}" for reason, slow in names.items()]


def _find_reason(layer: layers.EngineLayer) -> str:
    learned = [layer._parameters.get(name) for name in (*LEAK_KEYS, "threshold")]
    reasons = {
        "this machine has no compiled kernels": native.library() is None,
        "they run step by step": isinstance(layer, _STEPWISE),
        "they multiply their steps with each other": isinstance(layer, layers.ParallelNeurons),
        "grouped and dilated convolutions skip no zeros": not layer.synapse.plain,
        "products of attention skip no zeros": isinstance(layer, layers.MatMul),
        "they round stochastically": layer.precision.stochastic,
        "each neuron has its own leak or threshold": any(x is not None and x.shape[1:].numel() > 1 for x in learned),
    }
    if layer.surrogate is not None:
        supported = native.supports_sequence(layer.neuron, layer.surrogate)
        reasons[f"the kernels have no surrogate {layer.surrogate.name!r}"] = not supported
    return next((reason for reason, applies in reasons.items() if applies), "")
