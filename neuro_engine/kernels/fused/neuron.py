"""Runs spiking neurons over all time steps in one launch, forward and backward.

The equations are those of `neuro_engine.neuron`. From the same current, the results are those of the C kernels, except
for sums of gradients, which are added in another order.
"""

from __future__ import annotations

import numpy as np
import torch
import triton
import triton.language as tl
from torch import Tensor

from neuro_engine.kernels.fused.bits import Events, cache_events, store_events, sum_by_pixel
from neuro_engine.kernels.fused.launch import empty, load, run, tile, tile_map
from neuro_engine.kernels.native.checks import check_map, check_per_channel, pixels
from neuro_engine.kernels.native.events import Spikes
from neuro_engine.kernels.native.neuron import step_blocks
from neuro_engine.neuron import LIF
from neuro_engine.surrogate import Surrogate

_HARD, _SOFT = tl.constexpr(0), tl.constexpr(1)
_RESETS = {"hard": 0, "soft": 1, "none": 2}
_RECTANGLE, _TRIANGLE, _ATAN = tl.constexpr(0), tl.constexpr(1), tl.constexpr(2)
_SURROGATES = {"rectangle": 0, "triangle": 1, "atan": 2, "fast_sigmoid": 3}
_ROUNDER = tl.constexpr(2.0**23)  # a sum with it has no fraction in binary32

MAX_STEPS = 16
"""Up to so many time steps, `neuron_backward_again` can keep the membranes of a neuron in registers."""


@triton.jit
def _normalise(x, factor, summand, SCALED: tl.constexpr, SHIFTED: tl.constexpr):
    if SCALED:
        x = x * factor
    if SHIFTED:
        x += summand
    return x


@triton.jit
def _find_level(h, threshold, drop, top):
    """Integer spikes have thresholds that are `drop` apart. This is the place of `h` among them, from 0 to `top`."""
    return tl.minimum(tl.maximum(tl.div_rn(h - threshold, drop), 0.0), top)


@triton.jit
def _fire(h, threshold, drop, top):
    """The number of spikes. `top` is one less than the most, or None for binary spikes."""
    spikes = 1.0
    if top is not None:
        spikes = tl.floor(_find_level(h, threshold, drop, top)) + 1.0
    return tl.where(h >= threshold, spikes, 0.0)


@triton.jit
def _above_threshold(h, threshold, drop, top):
    """The distance from the nearest threshold."""
    above = h - threshold
    if top is not None:
        nearest = (_find_level(h, threshold, drop, top) + _ROUNDER) - _ROUNDER
        above -= nearest * drop
    return above


@triton.jit
def _after_reset(h, spikes, drop, RESET: tl.constexpr):
    if RESET == _HARD:
        return tl.where(spikes > 0.0, 0.0, h)
    if RESET == _SOFT:
        return h - spikes * drop
    return h


@triton.jit
def _forward(
    current, scale, shift, spikes, membrane, bits, counts, steps, pixels, c, stride, leak, gain, threshold, drop, top,
    CONSTANT: tl.constexpr, RESET: tl.constexpr, P: tl.constexpr, C: tl.constexpr,
):  # fmt: skip
    p, i, at, inside = tile(pixels, c, P, C)
    counts += tl.program_id(1).to(tl.int64) * steps * pixels
    factor, summand = 1.0, 0.0
    if scale is not None:
        factor = load(scale, i, i < c)[None, :]
    if shift is not None:
        summand = load(shift, i, i < c)[None, :]
    v = tl.zeros((P, C), tl.float32)
    for _ in range(steps):
        x = _normalise(load(current, at, inside), factor, summand, scale is not None, shift is not None)
        stored = tl.fma(v, leak, x * gain).to(spikes.dtype.element_ty)
        h = stored.to(tl.float32)  # the neuron compares what is stored
        fired = _fire(h, threshold, drop, top)
        if membrane is not None:
            tl.store(membrane + at, stored, mask=inside)
            membrane += stride
        tl.store(spikes + at, fired.to(spikes.dtype.element_ty), mask=inside)
        store_events((h >= threshold) & inside, bits, counts, p, pixels, c, P, C)
        v = _after_reset(h, fired, drop, RESET)
        if not CONSTANT:
            current += stride
        spikes += stride
        counts += pixels
        if bits is not None:
            bits += pixels * ((c + 7) // 8)


@triton.jit
def _surrogate(x, k, m, FAMILY: tl.constexpr):
    """The surrogate gradient, from the factors of `_surrogate_factors`."""
    size = tl.abs(x)
    if FAMILY == _RECTANGLE:
        return tl.where(size < m, k, 0.0)
    if FAMILY == _TRIANGLE:
        return tl.maximum(k - size, 0.0) * m
    if FAMILY == _ATAN:
        y = x * m
        return tl.div_rn(k, tl.fma(y, y, 1.0))
    y = tl.fma(size, k, 1.0)
    return tl.div_rn(m, y * y)


@triton.jit
def _through_neuron(ds, dv, h, phi, threshold, drop, top, RESET: tl.constexpr, DETACH: tl.constexpr):
    """The gradient of the membrane before the reset, from those of the spikes and of the membrane after it."""
    if top is not None:  # a soft reset, which the C kernels round in another way
        if not DETACH:
            ds -= dv * drop
        dh = ds * phi + dv
    else:
        through = dv
        if RESET == _HARD:
            through = tl.where(h >= threshold, 0.0, dv)
        if RESET == _HARD and not DETACH:
            through = tl.fma(-(dv * h), phi, through)
        if RESET == _SOFT and not DETACH:
            through = tl.fma(-(dv * drop), phi, through)
        dh = tl.fma(ds, phi, through)
    return dh


@triton.jit
def _store_gradient(g, out, at, inside, nonzeros, p, pixels):
    """Store and count gradients, and return them as they are stored."""
    stored = g.to(out.dtype.element_ty)
    tl.store(out + at, stored, mask=inside)
    kept = tl.where(inside, stored.to(tl.float32), 0.0)
    tl.store(nonzeros + p, tl.sum((kept != 0.0).to(tl.int32), 1), mask=p < pixels)
    return kept


@triton.jit
def _backward(
    grad, membrane, out, current, sums, nonzeros, steps, pixels, c, stride, last, leak, gain, threshold, drop, top,
    k, m, CONSTANT: tl.constexpr, RESET: tl.constexpr, DETACH: tl.constexpr, FAMILY: tl.constexpr, P: tl.constexpr,
    C: tl.constexpr,
):  # fmt: skip
    p, i, at, inside = tile(pixels, c, P, C)
    grad += last
    membrane += last
    if CONSTANT:
        nonzeros += tl.program_id(1).to(tl.int64) * pixels
    else:
        nonzeros += (tl.program_id(1).to(tl.int64) * steps + steps - 1) * pixels
        out += last
        if current is not None:
            current += last
    dv, total, product = tl.zeros((P, C), tl.float32), tl.zeros((P, C), tl.float32), tl.zeros((P, C), tl.float32)
    for _ in range(steps):
        h = load(membrane, at, inside)
        phi = _surrogate(_above_threshold(h, threshold, drop, top), k, m, FAMILY)
        dh = _through_neuron(load(grad, at, inside), dv, h, phi, threshold, drop, top, RESET, DETACH)
        dv = dh * leak
        g = dh * gain
        if not CONSTANT:
            g = _store_gradient(g, out, at, inside, nonzeros, p, pixels)
            out -= stride
            nonzeros -= pixels
            if current is not None:
                product = tl.fma(g, load(current, at, inside), product)
                current -= stride
        total += g
        grad -= stride
        membrane -= stride
    if CONSTANT:
        total = _store_gradient(total, out, at, inside, nonzeros, p, pixels)
        if current is not None:
            product = total * load(current, at, inside)
    sums += tl.program_id(0).to(tl.int64) * 2 * c
    tl.store(sums + i, tl.sum(total, 0), mask=i < c)
    tl.store(sums + c + i, tl.sum(product, 0), mask=i < c)


@triton.jit
def _backward_again(
    grad, current, scale, shift, out, sums, nonzeros, pixels, c, stride, leak, gain, threshold, drop, top, k, m,
    STEPS: tl.constexpr, CONSTANT: tl.constexpr, RESET: tl.constexpr, DETACH: tl.constexpr, FAMILY: tl.constexpr,
    P: tl.constexpr, C: tl.constexpr,
):  # fmt: skip
    """As `_backward`, but computes the membranes as `_forward` did, instead of reading them."""
    p, i, at, inside = tile(pixels, c, P, C)
    factor, summand = load(scale, i, i < c)[None, :], load(shift, i, i < c)[None, :]
    nonzeros += tl.program_id(1).to(tl.int64) * (pixels if CONSTANT else STEPS * pixels)
    v, membranes = tl.zeros((P, C), tl.float32), ()
    for t in tl.static_range(STEPS):
        x = _normalise(load(current, at, inside), factor, summand, True, True)
        stored = tl.fma(v, leak, x * gain).to(out.dtype.element_ty)
        membranes += (stored,)  # type: ignore[assignment]
        h = stored.to(tl.float32)
        v = _after_reset(h, _fire(h, threshold, drop, top), drop, RESET)
        if t < STEPS - 1:
            grad += stride
            if not CONSTANT:
                current += stride
                out += stride
                nonzeros += pixels
    dv, total, product = tl.zeros((P, C), tl.float32), tl.zeros((P, C), tl.float32), tl.zeros((P, C), tl.float32)
    for back in tl.static_range(STEPS):
        h = membranes[STEPS - 1 - back].to(tl.float32)
        phi = _surrogate(_above_threshold(h, threshold, drop, top), k, m, FAMILY)
        dh = _through_neuron(load(grad, at, inside), dv, h, phi, threshold, drop, top, RESET, DETACH)
        dv = dh * leak
        g = dh * gain
        grad -= stride
        if not CONSTANT:
            g = _store_gradient(g, out, at, inside, nonzeros, p, pixels)
            product = tl.fma(g, load(current, at, inside), product)
            current -= stride
            out -= stride
            nonzeros -= pixels
        total += g
    if CONSTANT:
        total = _store_gradient(total, out, at, inside, nonzeros, p, pixels)
        product = total * load(current, at, inside)
    sums += tl.program_id(0).to(tl.int64) * 2 * c
    tl.store(sums + i, tl.sum(total, 0), mask=i < c)
    tl.store(sums + c + i, tl.sum(product, 0), mask=i < c)


def _list_parameters(neuron: LIF) -> tuple[float | None, ...]:
    """The kernels' arguments from `leak` to `top`."""
    top = neuron.max_spikes - 1.0 if neuron.max_spikes > 1 else None
    return float(neuron.leak), float(neuron.gain), float(neuron.threshold), float(neuron.drop), top


def _surrogate_factors(surrogate: Surrogate) -> tuple[float, float]:
    """The factors k and m of a surrogate, computed in float32 as the C kernels do."""
    k, factor = np.float32(surrogate.scale), np.float32(surrogate.factor)
    half, quarter_turn = np.float32(0.5), np.float32(np.pi / 2)
    factors = {
        "rectangle": (factor * k, half / k),
        "triangle": (k, factor / (k * k)),
        "atan": (half * factor * k, quarter_turn * k),
        "fast_sigmoid": (k, factor),
    }[surrogate.name]
    return float(factors[0]), float(factors[1])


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
    keep: bool = True,
) -> tuple[Tensor, Tensor | None, Tensor]:
    """See `native.neuron_forward`. `shift` can be given without `scale`. Without `keep`, there is no membrane."""
    current = check_map("current", current)
    shape = (current.shape[0] * steps, *current.shape[1:]) if constant else tuple(current.shape)
    count, c, _ = step_blocks(shape, steps)
    scale, shift = (check_per_channel(name, x, c) for name, x in (("scale", scale), ("shift", shift)))
    spikes, membrane = empty(shape, dtype, current), empty(shape, dtype, current) if keep else None
    bits = empty((steps * count, -(-c // 8)), torch.uint8, current) if neuron.max_spikes == 1 else None
    grid, rows, width = tile_map(count, c)
    counts = empty((grid[1], steps * count), torch.int32, current)
    run(
        _forward, grid, current, scale, shift, spikes, membrane, bits, counts, steps, count, c, count * c,
        *_list_parameters(neuron), CONSTANT=constant, RESET=_RESETS[neuron.reset], P=rows, C=width,
    )  # fmt: skip
    fired = sum_by_pixel(counts).view(shape[0], *shape[2:])
    cache_events(spikes, Events(None if bits is None else Spikes(bits, fired, spikes.shape), fired))
    return spikes, membrane, fired.view(steps, -1).sum(1)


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
    membrane, grad = check_map("membrane", membrane), check_map("gradient", grad)
    if grad.shape != membrane.shape:
        raise ValueError(f"gradient: expected {tuple(membrane.shape)}, got {tuple(grad.shape)}")
    count, c, _ = step_blocks(membrane.shape, steps)
    images = membrane.shape[0] // steps if constant else membrane.shape[0]
    out = empty((images, *membrane.shape[1:]), membrane.dtype, membrane)
    if current is not None:
        current = check_map("current", current)
        if current.shape != out.shape:
            raise ValueError(f"current: expected {tuple(out.shape)}, got {tuple(current.shape)}")
    grid, rows, width = tile_map(count, c)
    sums = empty((grid[0], 2, c), torch.float32, membrane)
    nonzeros = empty((grid[1], pixels(out.shape)), torch.int32, membrane)
    run(
        _backward, grid, grad, membrane, out, current, sums, nonzeros, steps, count, c, count * c,
        (steps - 1) * count * c, *_list_parameters(neuron), *_surrogate_factors(surrogate), CONSTANT=constant,
        RESET=_RESETS[neuron.reset], DETACH=neuron.detach_reset, FAMILY=_SURROGATES[surrogate.name], P=rows, C=width,
    )  # fmt: skip
    return out, sums.sum(0, dtype=torch.float64), sum_by_pixel(nonzeros).view(images, *membrane.shape[2:])


def neuron_backward_again(
    grad: Tensor,
    current: Tensor,
    scale: Tensor,
    shift: Tensor,
    steps: int,
    neuron: LIF,
    surrogate: Surrogate,
    *,
    constant: bool = False,
) -> tuple[Tensor, Tensor, Tensor]:
    """As `neuron_backward`, without the membrane: it is computed again from the current, which takes less memory.

    Args:
        grad: gradient of the spikes (steps N, C, ...).
        current: the current before it was normalised, in the type in which spikes and membranes are stored.
        scale: as in `neuron_forward`.
        shift: as in `neuron_forward`.
        steps: time steps, `MAX_STEPS` at most.
        neuron: the neuron's parameters.
        surrogate: the surrogate gradient of the spike.
        constant: True if the current is the same at each step.
    """
    grad, current = check_map("gradient", grad), check_map("current", current)
    count, c, _ = step_blocks(grad.shape, steps)
    if steps > MAX_STEPS or current.shape[0] * (steps if constant else 1) != grad.shape[0]:
        raise ValueError(
            f"current: expected up to {MAX_STEPS} steps like {tuple(grad.shape)}, got {tuple(current.shape)}"
        )
    out = empty(current.shape, current.dtype, current)
    grid, rows, width = tile_map(count, c)
    sums = empty((grid[0], 2, c), torch.float32, current)
    nonzeros = empty((grid[1], pixels(out.shape)), torch.int32, current)
    run(
        _backward_again, grid, grad, current, scale, shift, out, sums, nonzeros, count, c, count * c,
        *_list_parameters(neuron), *_surrogate_factors(surrogate), STEPS=steps, CONSTANT=constant,
        RESET=_RESETS[neuron.reset], DETACH=neuron.detach_reset, FAMILY=_SURROGATES[surrogate.name], P=rows, C=width,
    )  # fmt: skip
    return out, sums.sum(0, dtype=torch.float64), sum_by_pixel(nonzeros).view(out.shape[0], *out.shape[2:])
