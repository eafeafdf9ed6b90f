"""A kind of network that people bring, and the comparison of its outputs with those of the converted network."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Literal

import torch
from torch import Tensor, nn

from neuro_engine.convert import from_snntorch, from_spikingjelly
from neuro_engine.network import SpikingNetwork

STEPS, BATCH = 8, 3


@dataclass(frozen=True, slots=True)
class NetworkKind:
    """A kind of network.

    Attributes:
        library: the library of its neurons.
        name: what is special about it.
        build: makes the network.
        shape: shape of one sample at one time step.
        takes: what the forward method takes: one "step" (B, ...), the same "picture" (B, ...) at all steps, a
            "sequence" (T, B, ...), one with the "batch first", or a "single step" that always begins with state 0.
        output: chooses the output from what the forward method returns.
    """

    library: Literal["snnTorch", "SpikingJelly"]
    name: str
    build: Callable[[], nn.Module]
    shape: tuple[int, ...]
    takes: Literal["step", "picture", "sequence", "batch first", "single step"]
    output: Callable[[Any], Tensor] | None = None


def build_case(kind: NetworkKind, seed: int = 0) -> tuple[nn.Module, Tensor, Tensor]:
    """A network of a kind with random weights, an example for its forward method, and an input (T, B, ...)."""
    torch.manual_seed(seed)
    module = kind.build()
    steps = 1 if kind.takes == "single step" else STEPS
    frames = (torch.rand(steps, BATCH, *kind.shape) * 3).to(next(module.parameters()))
    if kind.takes == "picture":
        frames = frames[:1].expand(STEPS, -1, *kind.shape)
    return module, _argument(kind, frames), frames


def _argument(kind: NetworkKind, frames: Tensor) -> Tensor:
    return {"sequence": frames, "batch first": frames.transpose(0, 1)}.get(kind.takes, frames[0])


def convert_network(kind: NetworkKind, module: nn.Module, example: Tensor) -> SpikingNetwork:
    """The network, converted."""
    convert = from_snntorch if kind.library == "snnTorch" else from_spikingjelly
    return convert(module, example=example, output=kind.output, analog_input=True)


def outputs(kind: NetworkKind, module: nn.Module, frames: Tensor) -> Tensor:
    """The network's own outputs, those of all steps behind each other."""
    choose = kind.output or _first
    if kind.takes in ("step", "single step"):
        return torch.stack([choose(module(frame)) for frame in frames])
    return choose(module(_argument(kind, frames)))


def compare_outputs(kind: NetworkKind, dtype: torch.dtype | None = None) -> dict[str, float]:
    """The largest difference of the outputs, and the largest relative one of the weights' gradients, in evaluation.

    Raises:
        ValueError: if the network cannot be converted, or its outputs have another shape or ignore the input.
    """
    module, example, frames = build_case(kind)
    module, frames = module.to(dtype or frames.dtype).eval(), frames.to(dtype or frames.dtype)
    network = convert_network(kind, module, example.to(frames))
    expected, got = outputs(kind, module, frames), network(frames)
    if got.shape != expected.shape:
        raise ValueError(f"expected outputs {tuple(expected.shape)}, got {tuple(got.shape)}")
    if not expected.diff(dim=expected.shape.index(BATCH)).any():
        raise ValueError("the network gives all samples the same output")
    torch.autograd.backward([expected, got], [torch.rand_like(expected)] * 2)
    ours = {_weight_fingerprint(p): p.grad for p in network.parameters()}
    theirs = [p for name, p in module.named_parameters() if p.dim() > 1 and not name.endswith("rc.weight")]  # is split
    errors = [_relative(ours[_weight_fingerprint(p)], p.grad) for p in theirs if p.grad is not None and p.grad.any()]
    return {"difference": float((got - expected).detach().abs().max()), "gradient_difference": max(errors)}


def _weight_fingerprint(weight: Tensor) -> tuple[float, ...]:
    """Identifies random weights and their copy."""
    return tuple(weight.flatten()[:8].tolist())


def _relative(got: Tensor | None, expected: Tensor) -> float:
    return 1.0 if got is None else float((got.flatten() - expected.flatten()).norm() / expected.norm())


def _first(result: Any) -> Tensor:
    """The first of several outputs."""
    while isinstance(result, tuple | list):
        result = result[0]
    return result  # type: ignore[no-any-return]
