"""Parameters of the neurons in `neuro_engine.neuron`, and constructors with the names of other libraries."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Literal

Reset = Literal["hard", "soft", "none"]


@dataclass(frozen=True, slots=True)
class LIF:
    """Parameters of a leaky integrate-and-fire neuron; `neuro_engine.neuron` has the equations.

    Attributes:
        leak: factor on the membrane from one time step to the next, 0..1.
        gain: factor on the synaptic current.
        threshold: membrane at which the neuron fires.
        reset: what a spike does to the membrane: "hard" sets it to 0, "soft" subtracts `reset_by`, "none" nothing.
        detach_reset: True if no gradient flows from a neuron's spike to its own later steps, neither through the reset
            nor through the adaptation.
        reset_by: what a soft reset subtracts. None means the threshold, without its adaptation.
        synapse_leak: factor on the filtered synaptic current from one time step to the next, 0..1.
        adaptation: how much each spike raises the threshold.
        adaptation_leak: factor on the adaptation from one time step to the next, 0..1.
        learn_leak: True if the leak is a trained parameter of the layer that starts at `leak`.
        decay_input: True if the current is also multiplied by 1 - leak, with the learned leak.
        leak_by_channel: True if each output channel has a learned leak of its own.
        reset_after_leak: True if a soft reset subtracts from the membrane after the leak, with a learned leak or
            threshold. For fixed ones, set `reset_by` to threshold / leak instead.
        learn_threshold: True if the threshold is a trained parameter of the layer that starts at `threshold`.
        max_spikes: most spikes of a neuron in one time step. It fires again while a soft reset leaves the membrane
            at the threshold or above. The surrogate gradient is that of the nearest of these thresholds. With more
            than 1, their output counts as values.

    Raises:
        ValueError: if a leak is outside 0..1, a learned leak is 0 or 1, the reset is unknown, an option for learned
            leaks is set without `learn_leak`, or `reset_after_leak` without a soft reset and `detach_reset`, or
            several spikes without a soft reset and a fixed threshold.
    """

    leak: float = 0.5
    gain: float = 1.0
    threshold: float = 1.0
    reset: Reset = "hard"
    detach_reset: bool = True
    reset_by: float | None = None
    synapse_leak: float = 0.0
    adaptation: float = 0.0
    adaptation_leak: float = 0.9
    learn_leak: bool = False
    decay_input: bool = False
    leak_by_channel: bool = False
    reset_after_leak: bool = False
    learn_threshold: bool = False
    max_spikes: int = 1

    def __post_init__(self) -> None:
        for name in ("leak", "synapse_leak", "adaptation_leak"):
            if not 0.0 <= getattr(self, name) <= 1.0:
                raise ValueError(f"expected {name} to be from 0 to 1, got {getattr(self, name)!r}")
        if self.reset not in ("hard", "soft", "none"):
            raise ValueError(f"unknown reset {self.reset!r}; use 'hard', 'soft' or 'none'")
        if self.learn_leak and not 0.0 < self.leak < 1.0:
            raise ValueError(f"with learn_leak, expected a leak above 0 and below 1, got {self.leak!r}")
        if self.decay_input and not self.learn_leak:
            raise ValueError("decay_input needs learn_leak=True; for a fixed leak, set gain to 1 - leak instead")
        if self.leak_by_channel and not self.learn_leak:
            raise ValueError("leak_by_channel needs learn_leak=True")
        learned = self.learn_leak or self.learn_threshold
        if self.reset_after_leak and not (learned and self.reset == "soft" and self.detach_reset):
            raise ValueError("reset_after_leak needs learn_leak=True, reset='soft' and detach_reset=True")
        if self.max_spikes < 1:
            raise ValueError(f"expected max_spikes to be at least 1, got {self.max_spikes!r}")
        if self.max_spikes > 1 and (self.reset != "soft" or self.drop <= 0 or self.learn_threshold):
            raise ValueError("max_spikes above 1 needs reset='soft' by more than 0, and learn_threshold=False")

    @property
    def drop(self) -> float:
        """What a soft reset subtracts."""
        return self.threshold if self.reset_by is None else self.reset_by


def leaky(beta: float, threshold: float = 1.0, reset_mechanism: str = "subtract") -> LIF:
    """The neuron that snnTorch 1.0 calls Leaky. It fires at the same time steps as in snnTorch, except for ties.

    snnTorch resets one step late: the membrane that it returns is h. It subtracts the threshold after the leak,
    h[t] = beta h[t-1] - threshold s[t-1] + I[t]. Here that is a soft reset by threshold / beta before the leak.
    snnTorch's `reset_delay=False` is not supported. snnTorch fires above the threshold, this neuron also at it. In
    both, no gradient flows through the reset.

    Args:
        beta: factor on the membrane from one time step to the next.
        threshold: membrane at which the neuron fires.
        reset_mechanism: "subtract", "zero" or "none".

    Raises:
        ValueError: if the reset mechanism is unknown, or is "subtract" with beta 0.
    """
    resets: dict[str, Reset] = {"subtract": "soft", "zero": "hard", "none": "none"}
    if reset_mechanism not in resets:
        raise ValueError(f"unknown reset_mechanism {reset_mechanism!r}; use one of {sorted(resets)}")
    reset = resets[reset_mechanism]
    if reset == "soft" and beta == 0.0:
        raise ValueError("reset_mechanism 'subtract' needs a beta above 0, got 0: use 'zero' or 'none'")
    return LIF(beta, 1.0, threshold, reset, reset_by=threshold / beta if reset == "soft" else None)


def synaptic(alpha: float, beta: float, threshold: float = 1.0, reset_mechanism: str = "subtract") -> LIF:
    """The current-based neuron that snnTorch 1.0 calls Synaptic. It differs from snnTorch's as `leaky` does.

    There is one more difference: after a spike, snnTorch's "zero" also drops the current of the next time step. Here
    that current reaches the membrane.

    Args:
        alpha: factor on the filtered synaptic current from one time step to the next.
        beta: see `leaky`.
        threshold: see `leaky`.
        reset_mechanism: see `leaky`.
    """
    return replace(leaky(beta, threshold, reset_mechanism), synapse_leak=alpha)


def lif_node(
    tau: float = 2.0,
    decay_input: bool = True,
    v_threshold: float = 1.0,
    v_reset: float | None = 0.0,
    detach_reset: bool = False,
) -> LIF:
    """The neuron that SpikingJelly calls LIFNode: leak 1 - 1/tau.

    Args:
        tau: time constant of the membrane in time steps, above 1.
        decay_input: True to multiply the current by 1 / tau.
        v_threshold: membrane at which the neuron fires.
        v_reset: 0.0 resets the membrane to 0; None subtracts the threshold.
        detach_reset: True if no gradient flows through the reset.

    Raises:
        ValueError: if tau is not above 1, or `v_reset` is neither 0.0 nor None.
    """
    if tau <= 1.0:
        raise ValueError(f"expected a time constant tau above 1 time step, got {tau!r}")
    gain = 1.0 / tau if decay_input else 1.0
    return LIF(1.0 - 1.0 / tau, gain, v_threshold, _node_reset(v_reset), detach_reset)


def parametric_lif_node(
    init_tau: float = 2.0,
    decay_input: bool = True,
    v_threshold: float = 1.0,
    v_reset: float | None = 0.0,
    detach_reset: bool = False,
) -> LIF:
    """The neuron that SpikingJelly calls ParametricLIFNode: `lif_node` with 1/tau learned (Fang et al. 2021)."""
    base = lif_node(init_tau, False, v_threshold, v_reset, detach_reset)
    return replace(base, learn_leak=True, decay_input=decay_input)


def if_node(v_threshold: float = 1.0, v_reset: float | None = 0.0, detach_reset: bool = False) -> LIF:
    """The neuron that SpikingJelly calls IFNode. The arguments are as in `lif_node`."""
    return LIF(1.0, 1.0, v_threshold, _node_reset(v_reset), detach_reset)


def _node_reset(v_reset: float | None) -> Reset:
    if v_reset not in (None, 0.0):
        raise ValueError(f"v_reset={v_reset!r} is not supported; use 0.0, or None to subtract the threshold")
    return "soft" if v_reset is None else "hard"


def alif(
    leak: float = 0.5,
    adaptation: float = 0.2,
    adaptation_leak: float = 0.9,
    threshold: float = 1.0,
    detach_reset: bool = False,
) -> LIF:
    """A neuron with an adaptive threshold (Bellec et al. 2020) and a soft reset.

    `adaptation` is beta and `adaptation_leak` is rho in that paper. Bellec et al. 2018 scale the spikes by 1 - rho, so
    their beta is adaptation / (1 - adaptation_leak). Here the reset subtracts the threshold, without its adaptation,
    before the leak. The paper of 2020 subtracts it after the leak, the paper of 2018 subtracts the adapted threshold.
    """
    return LIF(leak, 1.0, threshold, "soft", detach_reset, adaptation=adaptation, adaptation_leak=adaptation_leak)
