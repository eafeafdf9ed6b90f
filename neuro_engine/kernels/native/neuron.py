"""Runs spiking neurons over all time steps, forward and backward."""

from __future__ import annotations

import ctypes
from collections.abc import Sequence

import torch
from torch import Tensor

from neuro_engine.kernels import buffers
from neuro_engine.kernels.native.binding import VALUES, call, kernel, pointer
from neuro_engine.kernels.native.checks import check_map, check_per_channel, pixels
from neuro_engine.neuron import LIF
from neuro_engine.surrogate import Surrogate, triangle

_NEURONS = 2048  # as in csrc
_MAX_SPIKES = 2**23  # csrc rounds smaller numbers by adding this one
_RESETS = {"hard": 0, "soft": 1, "none": 2}
_SURROGATES = {"rectangle": 0, "triangle": 1, "atan": 2, "fast_sigmoid": 3, "sigmoid": 4, "erf": 5}
_ONLY_ON_CPUS = ("sigmoid", "erf")


class NeuronStruct(ctypes.Structure):
    """Parameters of a neuron and its surrogate: see `neuron` in csrc/neuron.h."""

    _fields_ = (
        *((name, ctypes.c_float) for name in ("leak", "gain", "threshold", "drop", "scale", "factor")),
        *((name, ctypes.c_int32) for name in ("reset", "detach", "surrogate", "max_spikes")),
    )


def supports(neuron: LIF, surrogate: Surrogate | None, *, gpu: bool = False) -> bool:
    """True if the kernels support this neuron and its surrogate. Those for GPUs have fewer surrogates."""
    if neuron.synapse_leak or neuron.adaptation or neuron.learn_leak or not supports_sequence(neuron, surrogate):
        return False
    return not gpu or (surrogate is not None and surrogate.name not in _ONLY_ON_CPUS)


def supports_sequence(neuron: LIF, surrogate: Surrogate | None) -> bool:
    """True if `sequence_forward` supports this neuron and its surrogate."""
    return surrogate is not None and surrogate.name in _SURROGATES and neuron.max_spikes <= _MAX_SPIKES


def neuron_struct(neuron: LIF, surrogate: Surrogate) -> NeuronStruct:
    """The kernels' parameters of a neuron. `supports` must accept it."""
    return NeuronStruct(
        neuron.leak, neuron.gain, neuron.threshold, neuron.drop, surrogate.scale, surrogate.factor,
        _RESETS[neuron.reset], neuron.detach_reset, _SURROGATES[surrogate.name], neuron.max_spikes,
    )  # fmt: skip


def step_blocks(shape: Sequence[int], steps: int) -> tuple[int, int, int]:
    """Pixels per time step, channels, and blocks of a map (steps N, C, ...)."""
    if steps < 1 or shape[0] % steps:
        raise ValueError(f"neurons: expected a first axis that is a multiple of steps={steps}, got {tuple(shape)}")
    count, c = pixels(shape) // steps, shape[1]
    return count, c, -(-count // (1 if c >= _NEURONS else max(1, _NEURONS // max(1, c))))


def neuron_forward(
    current: Tensor,
    steps: int,
    neuron: LIF,
    surrogate: Surrogate,
    dtype: torch.dtype,
    *,
    constant: bool = False,
    scale: Tensor | None = None,
    shift: Tensor | None = None,
    skip: Tensor | None = None,
) -> tuple[Tensor, Tensor, Tensor]:
    """Run spiking neurons over all time steps.

    Args:
        current: synaptic current (steps N, C, ...), or (N, C, ...) if `constant`.
        steps: time steps.
        neuron: parameters that `supports` accepts.
        surrogate: not used in the forward pass, but its family must be supported.
        dtype: type in which membrane and spikes are stored.
        constant: True if the current is the same at each step.
        scale: factor on each channel of the current (C,), or None.
        shift: added to each channel afterwards (C,). Give it together with `scale`.
        skip: added last (steps N, C, ...), or None.

    Returns:
        Spikes, membrane before the reset (both (steps N, C, ...)), and the number of neurons that fired at each step
        (steps,) int64.
    """
    current = check_map("current", current)
    shape = (current.shape[0] * steps, *current.shape[1:]) if constant else tuple(current.shape)
    count, c, blocks = step_blocks(shape, steps)
    scale, shift = (check_per_channel(name, x, c) for name, x in (("scale", scale), ("shift", shift)))
    if skip is not None and (skip := check_map("skip", skip)).shape != shape:
        raise ValueError(f"skip: expected the shape of the spikes {shape}, got {tuple(skip.shape)}")
    spikes, membrane = buffers.empty(shape, dtype), buffers.empty(shape, dtype)
    fired = torch.zeros(blocks, steps, dtype=torch.int64)
    call(
        kernel("neuron_forward"), ctypes.byref(neuron_struct(neuron, surrogate)), pointer("current", current, *VALUES),
        current.dtype == torch.float16, constant, pointer("scale", scale, torch.float32),
        pointer("shift", shift, torch.float32), pointer("skip", skip, *VALUES),
        skip is not None and skip.dtype == torch.float16, pointer("spikes", spikes, *VALUES),
        pointer("membrane", membrane, *VALUES), dtype == torch.float16, pointer("fired", fired, torch.int64),
        steps, count, c, tasks=blocks,
    )  # fmt: skip
    return spikes, membrane, fired.sum(0)


def neuron_backward(
    grad: Tensor,
    membrane: Tensor,
    steps: int,
    neuron: LIF,
    surrogate: Surrogate,
    *,
    constant: bool = False,
    current: Tensor | None = None,
) -> tuple[Tensor, Tensor, Tensor]:
    """Back-propagate through `neuron_forward`, up to the normalised current.

    Args:
        grad: gradient of the spikes (steps N, C, ...), in the type of the membrane.
        membrane: as `neuron_forward` returned it.
        steps: time steps.
        neuron: the neuron's parameters.
        surrogate: the surrogate gradient of the spike.
        constant: True if the current is the same at each step. Its gradient is then the sum over the steps.
        current: the current before it was normalised, in the type of the membrane, if its products are needed.

    Returns:
        The gradient of the (normalised) current. By channel, its sum and the sum of its products with `current` (0
        without it), (2, C) float64. Its non-zeros at each pixel, (N, H, W) or (N,) int32.
    """
    membrane, grad = check_map("membrane", membrane), check_map("gradient", grad)
    if grad.shape != membrane.shape or grad.dtype != membrane.dtype:
        raise ValueError(
            f"gradient: expected {tuple(membrane.shape)} {membrane.dtype}, got {tuple(grad.shape)} {grad.dtype}"
        )
    count, c, blocks = step_blocks(membrane.shape, steps)
    images = membrane.shape[0] // steps if constant else membrane.shape[0]
    out = buffers.empty((images, *membrane.shape[1:]), membrane.dtype)
    if current is not None:
        current = check_map("current", current)
        if current.shape != out.shape:
            raise ValueError(f"current: expected {tuple(out.shape)}, got {tuple(current.shape)}")
    sums = torch.empty(blocks, 2, c)
    nonzeros = torch.empty((images, *membrane.shape[2:]), dtype=torch.int32)
    call(
        kernel("neuron_backward"), ctypes.byref(neuron_struct(neuron, surrogate)), pointer("gradient", grad, *VALUES),
        pointer("membrane", membrane, *VALUES), pointer("result", out, *VALUES), membrane.dtype == torch.float16,
        constant, pointer("current", current, membrane.dtype), None, None, pointer("sums", sums, torch.float32),
        pointer("non-zeros", nonzeros, torch.int32), steps, count, c, tasks=blocks,
    )  # fmt: skip
    return out, sums.sum(0, dtype=torch.float64), nonzeros


def leak_gradient(grad_current: Tensor, membrane: Tensor, steps: int, neuron: LIF, *, decay_input: bool) -> Tensor:
    """The gradient of the leak, a float64 number, for neurons with one spike in a step.

    Args:
        grad_current: as `neuron_backward` returned it for a current that is not constant.
        membrane: as `neuron_forward` returned it.
        steps: time steps.
        neuron: the parameters that both got.
        decay_input: True if their gain has the factor 1 - leak.
    """
    membrane, grad = check_map("membrane", membrane), check_map("gradient", grad_current)
    if grad.shape != membrane.shape:
        raise ValueError(f"gradient: expected {tuple(membrane.shape)}, got {tuple(grad.shape)}")
    count, c, blocks = step_blocks(membrane.shape, steps)
    sums = torch.empty(blocks, c, dtype=torch.float32, device="cpu")
    call(
        kernel("leak_sums"), ctypes.byref(neuron_struct(neuron, triangle())), pointer("gradient", grad, membrane.dtype),
        pointer("membrane", membrane, *VALUES), membrane.dtype == torch.float16, decay_input,
        pointer("sums", sums, torch.float32), steps, count, c, tasks=blocks,
    )  # fmt: skip
    divisor = neuron.gain * (1 - neuron.leak if decay_input else 1.0)
    return sums.sum(dtype=torch.float64) / (divisor or 1.0)  # without a gain, the sums are 0


def integrate(x: Tensor, neuron: LIF, *, backward: bool = False) -> Tensor:
    """Membranes (T, B, O) of neurons that never fire, from their current in float32. `backward` is the transpose."""
    if x.dim() != 3:
        raise ValueError(f"current: expected (T, B, O), got {tuple(x.shape)}")
    x, out = x.contiguous(), buffers.empty(x.shape, torch.float32)
    call(
        kernel("integrate"), pointer("current", x, torch.float32), neuron.leak,
        neuron.gain, backward, len(x), x.shape[1] * x.shape[2],
        pointer("result", out, torch.float32), tasks=1,
    )  # fmt: skip
    return out
