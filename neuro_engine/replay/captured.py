"""The forward and the backward pass of a function as CUDA graphs, for one shape of its inputs, with their counts."""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

import torch
from torch import Tensor, nn
from torch.autograd.function import once_differentiable
from torch.func import functional_call

from neuro_engine.built_in import mark_engine_module
from neuro_engine.engines.deferred import DeferredReads, UnreadNumbers
from neuro_engine.engines.operand import is_constant
from neuro_engine.geometry import Geometry
from neuro_engine.layers.base import counting_into, engine_layers
from neuro_engine.replay import cuda
from neuro_engine.step_state import StepState
from neuro_engine.trace import Engine, EngineCount, Trace

_LOG = logging.getLogger(__name__)
Function = Callable[..., tuple[Tensor, ...]]
"""Takes a module and tensors. Only the first of its results has a gradient."""


class ReplayError(RuntimeError):
    """A replay would not do what the plain passes do."""


class RandomPassError(ReplayError):
    """The forward pass draws random numbers, and a replay would repeat them."""


def warn_of_failed_capture(error: RuntimeError) -> None:
    """Tell the user why training goes on without a graph."""
    _LOG.warning("the GPU trains slower, without CUDA graphs: %s", str(error).partition("\n")[0])


class _RedirectedTrace(Trace):
    """Records into `target`. The engines keep the trace of the capture, but each step has its own."""

    def __init__(self) -> None:
        super().__init__()
        self.target = Trace()

    def describe(self, layer: str, geometry: Geometry) -> None:
        self.target.describe(layer, geometry)

    def record(self, layer: str, engine: Engine, count: EngineCount) -> None:
        self.target.record(layer, engine, count)


@dataclass(frozen=True, slots=True, eq=False)
class _Pass:
    """What a forward or a backward pass leaves.

    Attributes:
        results: the function's results, or the gradients.
        fixed: the counts that follow from shapes alone.
        counts: those that the GPU computes. Their function records into `engines`.
        checks: whether the weights were finite.
        engines: the trace that the engines had.
    """

    results: tuple[Tensor | None, ...]
    fixed: Trace
    counts: UnreadNumbers | None
    checks: UnreadNumbers | None
    engines: _RedirectedTrace

    def report(self, trace: Trace | None, deferred: DeferredReads) -> None:
        """Give a step the counts and checks of a replay. A round makes its counts once, from the sums of all steps."""
        if self.checks:
            deferred.add([self.checks.numbers], self.checks.use)
        if trace is None:
            return
        trace.record_later(self._record_fixed)
        if self.counts:
            deferred.add([self.counts.numbers], lambda read: trace.record_later(self._record_computed, read[0]))

    def _record_fixed(self, trace: Trace, _: Sequence[int]) -> None:
        trace += self.fixed

    def _record_computed(self, trace: Trace, numbers: Sequence[int]) -> None:
        assert self.counts is not None
        self.engines.target = trace
        self.counts.use([tuple(numbers)])

    def equals(self, other: _Pass) -> bool:
        """Whether both have the same results and counts."""
        ours, theirs = ([*one.results, one.counts and one.counts.numbers] for one in (self, other))
        return list(self.fixed) == list(other.fixed) and all(map(_are_equal, ours, theirs))


def _are_equal(first: Tensor | None, second: Tensor | None) -> bool:
    if first is None or second is None:
        return first is second
    return first.shape == second.shape and torch.allclose(first, second, 0.0, 0.0, equal_nan=True)


@mark_engine_module
class _Call(nn.Module):
    """A function of a module as a module, whose parameters torch can exchange for one call."""

    def __init__(self, function: Function, module: nn.Module) -> None:
        super().__init__()
        self.function = function
        self.module = module

    def forward(self, *inputs: Tensor) -> tuple[Tensor, ...]:
        return self.function(self.module, *inputs)


class CapturedPasses:
    """Captures `function(module, *inputs)` and its gradients, and checks that a replay equals the plain passes.

    Weights, running statistics and random generators do not change by this.

    Attributes:
        step: where the counts of the last training step that used the graphs wait.

    Raises:
        RuntimeError: if CUDA cannot capture the passes, has too little memory, or if the check fails.
    """

    def __init__(self, function: Function, module: nn.Module, inputs: Sequence[Tensor], *, counting: bool) -> None:
        self.step = DeferredReads()
        self._trace = _RedirectedTrace()
        self._inputs = [(x[:1] if is_constant(x) else x).clone() for x in inputs]
        call = _Call(function, module)
        trained = {name: p for name, p in call.named_parameters() if p.requires_grad}
        self._parameters = tuple(trained.values())
        # Autograd ties a parameter to the stream of its first use. These share its memory, but not that stream
        leaves = {name: p.detach().requires_grad_() for name, p in trained.items()}
        arguments = tuple(kept.expand(x.shape) for kept, x in zip(self._inputs, inputs, strict=True))
        state = StepState(module)
        try:
            with counting_into(engine_layers(module), self._trace if counting else None, self.step):
                self._capture(partial(functional_call, call, leaves, arguments), tuple(leaves.values()), state)
        finally:
            state.restore_buffers()
            state.restore_generators()

    def _capture(self, call: Callable[[], tuple[Tensor, ...]], leaves: tuple[Tensor, ...], state: StepState) -> None:
        def differentiate(output: Tensor) -> _Pass:
            gradients = torch.autograd.grad(output, leaves, self._grad_output, allow_unused=True)
            return self._end_pass(_arrange_gradients(gradients, leaves))

        capturer = cuda.Capturer(self._inputs[0].device)
        with capturer.warming_up():
            results = call()
            plain_forward = self._end_pass(results)
            self._grad_output = torch.ones_like(results[0])
            plain_backward = differentiate(results[0])
        if state.has_drawn():
            raise RandomPassError("the network draws random numbers")
        plain_buffers = state.copy_buffers()
        state.restore_buffers()
        with capturer.capturing() as self._replay_forward:
            results = call()
            self._forward = self._end_pass(results)
        with capturer.capturing() as self._replay_backward:
            self._backward = differentiate(results[0])
        self._replay_forward()
        if not self._forward.equals(plain_forward) or not all(map(_are_equal, state.copy_buffers(), plain_buffers)):
            raise ReplayError("a replay of the forward pass differs from the plain pass")
        self._replay_backward()
        # Otherwise two plain passes would differ, too
        if torch.are_deterministic_algorithms_enabled() and not self._backward.equals(plain_backward):
            raise ReplayError("a replay of the backward pass differs from the plain pass")

    def _end_pass(self, results: Sequence[Tensor | None]) -> _Pass:
        counts, checks = self.step.take_counts(), self.step.take_checks()
        fixed, self._trace.target = self._trace.target, Trace()
        return _Pass(_detach(results), fixed, counts, checks, self._trace)

    def run(self, inputs: Sequence[Tensor], trace: Trace | None, deferred: DeferredReads) -> tuple[Tensor, ...]:
        """The function's results, differentiably. Call it at most once in a training step."""
        self._step_trace, self.step = trace, deferred
        for kept, x in zip(self._inputs, inputs, strict=True):
            kept.copy_(x[: len(kept)])
        results: tuple[Tensor, ...] = _ReplayFunction.apply(self, *self._parameters)  # type: ignore[no-untyped-call]
        return results

    def forward(self) -> tuple[Tensor, ...]:
        """Replay FP."""
        self._replay_forward()
        self._forward.report(self._step_trace, self.step)
        return tuple(x.clone() for x in self._forward.results if x is not None)

    def backward(self, grad_output: Tensor) -> tuple[Tensor | None, ...]:
        """Replay BP and WG. The next replay overwrites the gradients."""
        self._grad_output.copy_(grad_output)
        self._replay_backward()
        self._backward.report(self._step_trace, self.step)
        return _detach(self._backward.results)  # autograd copies a gradient unless nobody else holds that object


def _arrange_gradients(gradients: Sequence[Tensor | None], parameters: Sequence[Tensor]) -> list[Tensor | None]:
    """Give each gradient its parameter's layout, so that autograd takes it without a copy, and memory of its own."""
    arranged: list[Tensor | None] = []
    places = set()
    for gradient, parameter in zip(gradients, parameters, strict=True):
        place = None if gradient is None else (gradient.untyped_storage().data_ptr(), gradient.storage_offset())
        if gradient is None or (gradient.stride() == parameter.stride() and place not in places):
            arranged.append(gradient)
        else:
            arranged.append(torch.empty_like(parameter).copy_(gradient))
        places.add(place)
    return arranged


def _detach(tensors: Sequence[Tensor | None]) -> tuple[Tensor | None, ...]:
    return tuple(None if x is None else x.detach() for x in tensors)


class _ReplayFunction(torch.autograd.Function):
    @staticmethod
    def forward(ctx: Any, captured: CapturedPasses, *parameters: Tensor) -> tuple[Tensor, ...]:
        ctx.captured = captured
        results = captured.forward()
        ctx.mark_non_differentiable(*results[1:])
        ctx.set_materialize_grads(False)
        return results

    @staticmethod
    @once_differentiable
    def backward(ctx: Any, grad_output: Tensor, *_: None) -> tuple[Tensor | None, ...]:
        return None, *ctx.captured.backward(grad_output)
