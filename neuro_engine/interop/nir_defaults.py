"""Chooses what a NIR graph of another library does not say: its time step, and the reset of its neurons."""

from __future__ import annotations

import logging
import warnings
from collections.abc import Mapping
from typing import Any

import numpy as np

from neuro_engine.interop.nir_neuron import DT, FIRING, USUAL_RESET, Reset, is_foreign

_LOG = logging.getLogger(__name__)
_SLOW_STEPS = 5000
"""Neurons that need this many time steps to react were not made for the time step."""


def choose_dt(nodes: Mapping[str, Any]) -> float:
    """1 for IF neurons that count time in steps, as sinabs writes them. Else `DT`, with a warning if that is odd."""
    neurons = [node for node in nodes.values() if hasattr(node, "r")]
    has_delays = any(type(node).__name__ == "Delay" for node in nodes.values())
    if neurons and not has_delays and all(map(_counts_steps, neurons)):
        return 1.0
    for name, node in nodes.items():
        if is_foreign(node) and (steps := _reaction_s(node) / DT) >= _SLOW_STEPS:
            warnings.warn(
                f"{name}: with the default dt={DT}, these neurons need {steps:.0f} time steps to react and may stay "
                f"silent; pass the dt of the library that wrote the graph, such as dt=1 for sinabs",
                stacklevel=4,
            )
            break
    return DT


def choose_reset(nodes: Mapping[str, Any]) -> Reset:
    """`USUAL_RESET` with any version of nir. The log has a warning if the nodes have no `v_reset` to confirm it."""
    if any(is_foreign(n) and type(n).__name__ in FIRING and not hasattr(n, "v_reset") for n in nodes.values()):
        _LOG.warning(
            "the NIR graph does not say how its neurons reset, so a spike sets the membrane to 0; pass reset='hard' to "
            "confirm this, or reset='subtract' for snnTorch's default, or reset='soft' for that of sinabs"
        )
    return USUAL_RESET


def _counts_steps(node: Any) -> bool:
    return is_foreign(node) and type(node).__name__ in ("IF", "I") and bool(np.all(np.asarray(node.r) == 1))


def _reaction_s(node: Any) -> float:
    """The time constant of the fastest membrane. Without a leak, the time in which a current of 1 raises it by 1."""
    tau = getattr(node, "tau", getattr(node, "tau_mem", None))
    return float(np.min(tau)) if tau is not None else 1 / max(float(np.max(np.abs(node.r))), 1e-12)
