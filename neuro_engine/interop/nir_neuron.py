"""Converts neurons to and from the nodes of NIR, which are differential equations.

With a time step dt, forward Euler turns them into the neurons of `neuro_engine.neuron`:

    LIF, LI     leak = 1 - dt / tau          gain = r dt / tau
    IF, I       leak = 1                     gain = r dt
    CubaLIF     leak = 1 - dt / tau_mem      gain = r dt / tau_mem  w_in dt / tau_syn
                synapse_leak = 1 - dt / tau_syn

The export writes the gain that other libraries assume, and scales the threshold so that the spikes stay the same.
A NIR node has no place for the reset, the surrogate and the last bit of the leak. They are stored in its metadata.
"""

from __future__ import annotations

import copy
import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass, replace
from typing import Any, Literal, get_args

import numpy as np

from neuro_engine import neuron as neurons
from neuro_engine.nesting import parse_json
from neuro_engine.neuron import LIF, leaky
from neuro_engine.surrogate import Surrogate

DT = 1e-4
"""Default duration of a time step in seconds, as in most libraries that read NIR."""
_METADATA, _ANALOG_INPUT = "neurofed", "neurofed_analog_input"
_ROUNDING = 1e-6
"""Largest relative error of a time constant that was rounded to float32."""
_MAX_LEAK = 1 - 1e-7
"""Among leaks that differ, a leak of 1 is written as this one, so that its time constant is finite."""
_GainRule = Literal["usual", "one", "own"]
"""The gain that a node of firing neurons gets. All readers support the "usual" one: r = 1 for a LIF, and else the
gain 1. For recurrent neurons, and leaks that differ, snnTorch needs the gain "one". Earlier files have their "own"."""
FIRING, SILENT = ("LIF", "IF", "CubaLIF"), ("LI", "I")
"""Types of the nodes that fire, and of those that do not."""
Reset = neurons.Reset | Literal["subtract"]
"""What a spike does to the membrane. "subtract" is snnTorch's reset, which subtracts the threshold after the leak."""
USUAL_RESET: Reset = "hard"
"""The reset of NIR's equations after version 1.0.4, and that of the other libraries when they read a LIF node."""


@dataclass(frozen=True, slots=True)
class Population:
    """The content of a neuron node.

    Attributes:
        neuron: the neuron's parameters.
        surrogate: the surrogate gradient of the spike; None if it is not known or the neurons never fire.
        analog_input: True if the synapse takes analog values, not spikes.
        leaks: if `neuron` has a learned leak, its values as nested lists that broadcast to the neurons.
        thresholds: likewise.
    """

    neuron: LIF
    surrogate: Surrogate | None = None
    analog_input: bool = False
    leaks: Any = None
    thresholds: Any = None


def check_neuron(neuron: LIF) -> None:
    """Raise a ValueError if the neuron has a mechanism that no node of NIR has."""
    if neuron.adaptation:
        raise ValueError("NIR has no neuron with adaptation: set adaptation to 0")
    if neuron.max_spikes > 1:
        raise ValueError(f"NIR has no neuron with several spikes in a step, and these fire up to {neuron.max_spikes}")


def _node_constants(population: Population, dt: float, fires: bool, gain_rule: _GainRule) -> tuple[str, dict[str, Any]]:
    """The type of the NIR node for some neurons, and the node's constants. These broadcast to its shape."""
    neuron = population.neuron
    check_neuron(neuron)
    leak: Any = neuron.leak if population.leaks is None else np.minimum(population.leaks, _MAX_LEAK)
    threshold: Any = neuron.threshold if population.thresholds is None else np.array(population.thresholds)
    gain = neuron.gain * (1.0 - leak) if neuron.decay_input else neuron.gain
    leaks = bool(np.all(leak < 1.0))
    if fires and neuron.gain > 0 and gain_rule != "own":
        written = 1.0 - leak if gain_rule == "usual" and leaks and not neuron.synapse_leak else 1.0
        gain, threshold = written, threshold * written / gain
    fired = {"v_threshold": threshold} if fires else {}
    if not (neuron.synapse_leak or leaks):
        return ("IF" if fires else "I"), {"r": gain / dt, **fired}
    if not leaks or neuron.synapse_leak == 1.0:
        raise ValueError("NIR has no IF neuron with a synapse_leak: set leak and synapse_leak below 1")
    tau = dt / (1.0 - leak)
    constants = {"r": gain * tau / dt, "v_leak": 0.0, **fired}
    if not neuron.synapse_leak:
        return ("LIF" if fires else "LI"), {"tau": tau, **constants}
    if not fires:
        raise ValueError("NIR export has no neuron that filters its current and never fires: use spikes as the output")
    tau_syn = dt / (1.0 - neuron.synapse_leak)
    return "CubaLIF", {"tau_mem": tau, "tau_syn": tau_syn, "w_in": tau_syn / dt, **constants}


def to_node(
    nir: Any, population: Population, shape: tuple[int, ...], dtype: np.dtype[Any], dt: float, *, recurs: bool = False
) -> Any:
    """The NIR node of a population.

    Args:
        nir: the package nir.
        population: the neurons. They never fire if they have no surrogate.
        shape: shape of the population.
        dtype: type of the node's constants.
        dt: duration of a time step in seconds.
        recurs: whether the neurons get their own spikes.

    Raises:
        ValueError: if NIR has no node for such a neuron.
    """
    gain_rule: _GainRule = "one" if recurs or population.leaks is not None else "usual"
    kind, constants = _node_constants(population, dt, population.surrogate is not None, gain_rule)
    node = getattr(nir, kind)(**{name: np.full(shape, value, dtype) for name, value in constants.items()})
    node.metadata = {_METADATA: json.dumps(asdict(population))}
    return node


def from_node(node: Any, dt: float, reset: Reset) -> Population:
    """The population of a NIR node.

    Args:
        node: a node of `FIRING` or `SILENT`.
        dt: duration of a time step in seconds.
        reset: what a spike does to the membrane if the metadata do not say it.

    Raises:
        ValueError: if the neurons are not all alike, rest at or reset to another potential than 0, or do not match the
            metadata.
    """
    population = _read_metadata(node)
    if population is None:
        return Population(_discretise(node, dt, reset))
    fires = type(node).__name__ in FIRING
    if not any(_has_constants(node, *_node_constants(population, dt, fires, rule)) for rule in get_args(_GainRule)):
        raise ValueError(
            f"the node's constants do not match its metadata {_METADATA!r} for dt={dt}: pass the dt with which the "
            f"file was written, or delete the metadata if you changed the constants"
        )
    return population


def _has_constants(node: Any, kind: str, constants: dict[str, Any]) -> bool:
    return kind == type(node).__name__ and all(
        np.allclose(getattr(node, constant), value, rtol=1e-5, atol=0.0) for constant, value in constants.items()
    )


def is_foreign(node: Any) -> bool:
    """Whether a node is neurons that `to_node` did not write."""
    return type(node).__name__ in (*FIRING, *SILENT) and _METADATA not in getattr(node, "metadata", {})


def mark_analog_input(node: Any) -> None:
    """Note in a synapse that its input is analog values."""
    node.metadata = {_ANALOG_INPUT: "true"}


def has_analog_input(node: Any) -> bool:
    """Whether a node's metadata say that its input is values, not spikes."""
    return _ANALOG_INPUT in getattr(node, "metadata", {})


def list_analog_inputs(nodes: Mapping[str, Any]) -> dict[str, str]:
    """Metadata for a graph that repeat which of its nodes are marked, because a file keeps none for a Conv2d."""
    names = [name for name, node in nodes.items() if has_analog_input(node)]
    return {_ANALOG_INPUT: json.dumps(names)} if names else {}


def restore_analog_inputs(graph: Any) -> dict[str, Any]:
    """The nodes of a graph. Those that its metadata name are replaced by marked copies."""
    nodes = dict(graph.nodes)
    for name in nodes.keys() & parse_json((getattr(graph, "metadata", None) or {}).get(_ANALOG_INPUT, "[]")):
        nodes[name] = copy.copy(nodes[name])
        mark_analog_input(nodes[name])
    return nodes


def _read_metadata(node: Any) -> Population | None:
    text = getattr(node, "metadata", {}).get(_METADATA)
    if text is None:
        return None
    try:
        metadata = parse_json(text)
        surrogate = None if metadata["surrogate"] is None else Surrogate(**metadata["surrogate"])
        learned = metadata.get("leaks"), metadata.get("thresholds")
        return Population(LIF(**metadata["neuron"]), surrogate, metadata["analog_input"], *learned)
    except (KeyError, TypeError, ValueError) as error:
        raise ValueError(
            f"the metadata {_METADATA!r} are damaged ({error}): {text!r}; delete them to use the node's constants"
        ) from None


def _read_uniform(node: Any, constant: str) -> float:
    values = np.unique(getattr(node, constant))
    if values.size != 1:
        raise ValueError(
            f"{constant} varies from {values.min()} to {values.max()}; only one {constant} for all neurons is supported"
        )
    return float(values[0])


def decay_rate(node: Any, constant: str, dt: float) -> float:
    """Fraction by which a state decays in one step of dt, from its time constant."""
    tau = _read_uniform(node, constant)
    if not tau >= dt * (1 - _ROUNDING):
        raise ValueError(f"expected {constant} to be at least dt={dt}, got {tau}: pass a smaller dt")
    return min(dt / tau, 1.0)


def _discretise(node: Any, dt: float, reset: Reset) -> LIF:
    """The neuron that has the node's constants."""
    for rest in ("v_leak", "v_reset"):
        if np.any(getattr(node, rest, 0.0)):
            raise ValueError(f"{rest}={getattr(node, rest)} is not supported; it must be 0")
    kind = type(node).__name__
    leaks = kind not in ("IF", "I")
    membrane = decay_rate(node, "tau_mem" if kind == "CubaLIF" else "tau", dt) if leaks else 1.0
    synapse = decay_rate(node, "tau_syn", dt) if kind == "CubaLIF" else 1.0
    gain = _read_uniform(node, "r") * (membrane if leaks else dt)
    neuron = LIF(
        leak=1.0 - membrane if leaks else 1.0,
        gain=gain * _read_uniform(node, "w_in") * synapse if kind == "CubaLIF" else gain,
        threshold=_read_uniform(node, "v_threshold") if kind in FIRING else 1.0,
        reset="none",
        synapse_leak=1.0 - synapse,
    )
    return neuron if kind in SILENT else _with_reset(neuron, reset)


def _with_reset(neuron: LIF, reset: Reset) -> LIF:
    if reset != "subtract":
        return replace(neuron, reset=reset)
    return replace(neuron, reset="soft", reset_by=leaky(neuron.leak, neuron.threshold).reset_by)
