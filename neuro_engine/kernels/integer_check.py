"""Chooses the instructions of the integer kernel. They must give the reference's bits on this very processor."""

from __future__ import annotations

import functools
import logging
from typing import Literal, NamedTuple

import numpy as np
import torch
from torch import Tensor

from neuro_engine.kernels import native, reference
from neuro_engine.kernels.native.binding import kernel
from neuro_engine.kernels.native.integer import MAX_BYTE, IntegerNetwork, IntegerWeights, MapFormat, Operands, Step
from neuro_engine.kernels.native.tokens import TokenWeights

Instructions = Literal["dot", "plain"]
"""With or without VNNI or NEON's dot product."""
_LOG = logging.getLogger(__name__)


class Example(NamedTuple):
    """A network with its input and its operands."""

    network: IntegerNetwork
    x: Tensor
    operands: list[Operands | None]

    def matches_reference(self, dtype: torch.dtype) -> bool:
        """Whether the kernel gives the reference's spikes, sums and counts."""
        spiking = [n for n, made in enumerate(self.network.formats) if n and 0 < made.limit <= MAX_BYTE]
        found = self.network.run(self.x, self.operands, dtype, spiking, spiking, counts=True)
        maps, counts = reference.run_integer_network(self.network, self.x, self.operands, dtype)
        return found.counts == counts and all(
            torch.equal(found.maps[n][0].float(), maps[n]) and torch.equal(found.sums[n][0], maps[n].sum((2, 3)))
            for n in spiking
        )


def draw_example(
    seed: int, shape: tuple[int, int, int, int], channels: int, max_spikes: int, *, dot: bool = False
) -> Example:
    """A random network with each kind of step, weights and shortcut, for pixels (N, C, H, W)."""
    draw, pixel_limit = np.random.default_rng(seed), 256
    plans = (
        (Step(0, 7, 2, 3, channels, max_spikes=255), np.int16),
        (Step(1, 3, 2, 1), None),
        (Step(2, 3, 1, 1, channels, max_spikes=max_spikes, skip=2), np.int16),
        (Step(3, 1, 2, 0, channels + 1), np.int16),
        (Step(3, 3, 2, 1, channels + 1, max_spikes=max_spikes, skip=4), np.int8),
        (Step(5, 1, 1, 0, channels + 1, max_spikes=max_spikes, skip=5), np.int8),
        (Step(1, 2, 2, 0, divisor=4), None),
        (Step(3, 2, 2, 0, divisor=1 if 4 * max_spikes <= MAX_BYTE else 4), None),
        (Step.gather([(1, channels // 2, channels), (1, 0, channels - channels // 2)]), None),
        (Step(9, 3, 1, 1, channels + 1, max_spikes=max_spikes), np.int16),
    )
    maps, steps = [(shape[1], pixel_limit)], []
    operands: list[Operands | None] = []
    for step, dtype in plans:
        inputs, limit = maps[step.source]
        inputs = sum(stop - start for _, start, stop in step.parts) or inputs
        maps.append((step.channels, step.max_spikes) if dtype else (inputs, limit))
        if dtype is None:
            steps.append(step)
            operands.append(None)
            continue
        most = 128 if dtype is np.int8 else 2048
        if dtype is np.int16 and step.side == 3:  # the range of Winograd's transform
            most = min(512, 2**25 // (9 * inputs * limit) - 1)
        whole = draw.integers(-most, most, (step.channels, inputs, step.side, step.side)).astype(dtype)
        whole[0] = -most  # the largest sums
        levels = step.max_spikes or max_spikes
        scale, bias, factors = torch.from_numpy(draw.random((3, step.channels), np.float32))
        scale *= 2 * levels / (most * limit * step.side * inputs**0.5)
        weights = IntegerWeights(torch.from_numpy(whole), scale, limit, dot)
        skip_limit = 0 if step.skip is None else maps[step.skip][1]
        steps.append(step._replace(is_wide=weights.is_wide))
        operands.append(Operands(weights, bias * levels / 2, factors * levels / skip_limit if skip_limit else None))
    x = torch.from_numpy(draw.integers(-pixel_limit, pixel_limit + 1, shape))
    return Example(IntegerNetwork(steps, MapFormat(shape, pixel_limit)), x, operands)


def tokens_match_reference(seed: int, tokens: int, inputs: int, outputs: int, *, dot: bool = False) -> bool:
    """Whether the kernel for tokens gives the reference's currents and counts for a random layer."""
    draw = np.random.default_rng(seed)
    whole = torch.from_numpy(draw.integers(-128, 128, (outputs, inputs), np.int8))
    centre, gain = torch.from_numpy(draw.random((2, inputs), np.float32)) + 0.5
    scale, bias = torch.from_numpy(draw.random((2, outputs), np.float32))
    x = torch.from_numpy(draw.standard_normal((tokens, inputs), np.float32))
    whole[0] = -128
    x[:1] = centre + 1 / gain  # the largest sums
    x[1:2] = centre  # no spikes
    weights = TokenWeights(whole, centre, gain, scale, bias)
    currents, events = weights.multiply(x, dot=dot)
    expected_currents, expected_events = reference.multiply_tokens(weights, x)
    return events == expected_events and torch.equal(currents, expected_currents)


def choose_instructions() -> Instructions | None:
    """The fastest instructions that pass the check; None if the float engines must compute."""
    return None if native.library() is None else _check_instructions()


@functools.cache
def _check_instructions() -> Instructions | None:
    candidates: tuple[Instructions, ...] = ("dot", "plain") if kernel("has_integer_dot")() else ("plain",)
    for name in candidates:
        example = draw_example(0, (2, 3, 17, 19), 46, 31, dot=name == "dot")
        if example.matches_reference(torch.float16) and tokens_match_reference(0, 7, 64, 128, dot=name == "dot"):
            return name
        _LOG.warning(
            "the %s integer kernel differs from its reference on this processor, so a slower one computes pretrained "
            "backbones. Results are not affected; please report this",
            name,
        )
    return None
