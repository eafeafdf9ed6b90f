"""Encoders: turn values into the input of a network over time (T, B, ...).

`direct` returns analog values. The other encoders return spikes, 0.0 or 1.0. The result has the type and the device of
the input, and depends only on the arguments. `rate` draws random numbers from a generator, always on the CPU: a seed
gives the same spikes on every device.
"""

from __future__ import annotations

import torch
from torch import Tensor


def direct(x: Tensor, steps: int) -> Tensor:
    """Repeat the values at each time step (Rueckauer et al. 2017). The first layer then does the encoding.

    Args:
        x: values (B, ...).
        steps: number of time steps T.

    Returns:
        A read-only view (T, B, ...) that takes no memory.

    Raises:
        ValueError: if `x` has no batch axis or `steps` is below 1.
    """
    _check_input(x, steps)
    return x.expand(steps, *x.shape)


def rate(x: Tensor, steps: int, generator: torch.Generator | None = None) -> Tensor:
    """Draw a spike at each time step with the value as its probability (a Bernoulli process).

    Args:
        x: probabilities of a spike, 0..1 (B, ...).
        steps: number of time steps T.
        generator: random generator on the CPU; None uses torch's global one.

    Returns:
        Spikes (T, B, ...).

    Raises:
        ValueError: if `x` has no batch axis, is not floating-point or has values outside 0..1, or `steps` is below 1.
    """
    _check_input(x, steps)
    _check_unit_range(x)
    return torch.bernoulli(x.cpu().expand(steps, *x.shape), generator=generator).to(x.device)


def latency(x: Tensor, steps: int, threshold: float = 0.01, tau: float | None = None) -> Tensor:
    """Encode each value above the threshold as one spike. Larger values fire earlier.

    Without `tau` the time is linear, as in SpikingJelly's LatencyEncoder: step (T - 1) (1 - x), counted from 0. With
    `tau` the time is that of snnTorch's `spikegen.latency`: step tau ln(x / (x - threshold)). An RC membrane charged by
    the value, u(t) = x (1 - exp(-t / tau)), reaches the threshold then. Both times are rounded to whole steps.

    Args:
        x: values 0..1 (B, ...).
        steps: number of time steps T.
        threshold: values up to this one never fire; 0..1, and above 0 if `tau` is given.
        tau: time constant of the membrane, in steps; None for linear times. Spikes later than the last step are lost.

    Returns:
        Spikes (T, B, ...).

    Raises:
        ValueError: if `x` has no batch axis, is not floating-point or has values outside 0..1, `steps` is below 1, or
            `threshold` or `tau` is out of range.
    """
    _check_input(x, steps)
    _check_unit_range(x)
    if not 0.0 <= threshold < 1.0:
        raise ValueError(f"expected a threshold of at least 0 and below 1, got {threshold!r}")
    if tau is not None and not (tau > 0.0 and threshold > 0.0):
        raise ValueError(f"with tau, expected tau and threshold above 0, got tau={tau!r} and threshold={threshold!r}")
    values = x.to(torch.promote_types(x.dtype, torch.float32))
    time = (steps - 1) * (1 - values) if tau is None else -tau * torch.log1p(-threshold / values)
    time = time.round_()
    fires = (values > threshold) & (time < steps)
    time = time.where(fires, 0.0).to(torch.int64)
    return x.new_zeros(steps, *x.shape).scatter_(0, time.unsqueeze(0), fires.unsqueeze(0).to(x.dtype))


def delta(frames: Tensor, threshold: float) -> Tensor:
    """Encode changes between frames: an ON spike where a value rose by the threshold, an OFF spike where it fell.

    This is snnTorch's `spikegen.delta`: each frame is compared with the frame before. An event camera (Lichtsteiner et
    al. 2008) compares with the value at the last event instead, so only the camera sees slow drifts. The first frame
    has no events.

    Args:
        frames: values (T, B, C, ...).
        threshold: smallest change that gives an event, above 0, in the unit of the values.

    Returns:
        Spikes (T, B, 2C, ...): the ON channels, then the OFF channels.

    Raises:
        ValueError: if `frames` is empty, has no channel axis or is not floating-point, or the threshold is not above 0.
    """
    _check_floating(frames)
    if frames.dim() < 3 or len(frames) == 0:
        raise ValueError(f"expected frames (T, B, C, ...) with T of at least 1, got {tuple(frames.shape)}")
    if not threshold > 0.0:
        raise ValueError(f"expected a threshold above 0, got {threshold!r}")
    channels = frames.shape[2]
    events = frames.new_zeros(*frames.shape[:2], 2 * channels, *frames.shape[3:])
    change = frames[1:] - frames[:-1]
    torch.ge(change, threshold, out=events[1:, :, :channels])
    torch.le(change, -threshold, out=events[1:, :, channels:])
    return events


def _check_input(x: Tensor, steps: int) -> None:
    if x.dim() == 0:
        raise ValueError("expected values with a batch axis (B, ...), got a single number")
    if steps < 1:
        raise ValueError(f"expected at least 1 time step, got {steps}")


def _check_floating(x: Tensor) -> None:
    if not x.is_floating_point():
        raise ValueError(f"expected floating-point values, got {x.dtype}")


def _check_unit_range(x: Tensor) -> None:
    _check_floating(x)
    if not bool(((x >= 0) & (x <= 1)).all()):  # also false for NaN
        raise ValueError(f"expected values from 0 to 1, got {x.min().item():.4g} to {x.max().item():.4g}")
