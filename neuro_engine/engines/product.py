"""The matrix product of two outputs of layers, as in attention.

    y = a b          FP
    da = dy b^T      BP
    db = a^T dy      WG

`a` has the role of a synapse's input, and `b` that of its weights, but each sample and time step has its own `b`.
An operation is skipped if one of its operands is zero. The host multiplies everything.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any, NamedTuple

import torch
from torch import Tensor
from torch.autograd.function import once_differentiable

from neuro_engine.engines import exporting
from neuro_engine.engines.counting import StepCounts, read_counts
from neuro_engine.engines.forward import LayerSpec
from neuro_engine.engines.no_compile import exclude_from_compile
from neuro_engine.engines.storage import to_storage
from neuro_engine.geometry import Geometry
from neuro_engine.kernels.choice import is_exporting
from neuro_engine.kernels.native import Steps
from neuro_engine.trace import Engine, EngineCount, TensorClass, TensorCount


class NonzeroCounts(NamedTuple):
    """How many values of matrices (T, B, ..., M, N) are not zero, in each row and in each column."""

    rows: Tensor
    columns: Tensor
    elements: int
    values: bool

    @classmethod
    def of(cls, x: Tensor, values: bool) -> NonzeroCounts:
        """The counts of matrices that have analog values, or else spikes."""
        ones = torch.ne(x, 0, out=torch.empty_like(x))  # sums of floats are much faster than those of truth values
        return cls(ones.sum(-1).long(), ones.sum(-2).long(), x.numel(), values)

    def read(self, events: Steps) -> EngineCount:
        """What an engine does to read the matrices."""
        if self.values:
            return EngineCount(reads={TensorClass.INPUT: TensorCount.values(self.elements, sum(events))})
        return EngineCount(reads={TensorClass.SPIKES: TensorCount.bitmap(self.elements, sum(events))})


def _sum_by_step(*counts: Tensor) -> list[StepCounts]:
    return [read_counts(x.flatten(1).sum(1)) for x in counts]


def _widen_matrices(x: Tensor) -> Tensor:
    """Stored matrices in the type of the accumulators, each in one piece of memory."""
    if x.stride(-2) < x.stride(-1):  # transposing memory is slow, and the product does not need it
        return _widen_matrices(x.mT).mT
    return x.to(torch.promote_types(x.dtype, torch.float32), memory_format=torch.contiguous_format).contiguous()


def _product_like(like: Tensor, a: Tensor, b: Tensor) -> Tensor:
    """The product a b, transposed in memory if `like` is."""
    return (b.mT @ a.mT).mT if like.stride(-2) < like.stride(-1) else a @ b


class _ProductFunction(torch.autograd.Function):
    @staticmethod
    def forward(ctx: Any, a: Tensor, b: Tensor, values: tuple[bool, bool], spec: LayerSpec) -> Tensor:
        a, b = (to_storage(x, replace(spec.precision, stochastic=False)) for x in (a, b))
        ctx.save_for_backward(a, b)
        ctx.spec, a, b = spec, _widen_matrices(a), _widen_matrices(b)
        if spec.trace is not None:
            ctx.counts = NonzeroCounts.of(a, values[0]), NonzeroCounts.of(b, values[1])
            count_forward(ctx.counts[0], ctx.counts[1], spec)
            spec.trace.describe(spec.name, describe_product(a.shape, b.shape[-1]))
        return a @ b

    @staticmethod
    @once_differentiable
    @exclude_from_compile
    def backward(ctx: Any, grad: Tensor) -> tuple[Tensor | None, Tensor | None, None, None]:
        (a, b), spec, wanted = ctx.saved_tensors, ctx.spec, ctx.needs_input_grad
        grad = _widen_matrices(to_storage(grad, spec.precision))
        if spec.trace is not None:
            count_backward(NonzeroCounts.of(grad, True), ctx.counts[0], ctx.counts[1], spec, wanted)
        grad_a = to_storage(_product_like(a, grad, _widen_matrices(b).mT), spec.precision) if wanted[0] else None
        grad_b = to_storage(_product_like(b, _widen_matrices(a).mT, grad), spec.precision) if wanted[1] else None
        return grad_a, grad_b, None, None


def describe_product(shape: torch.Size, columns: int) -> Geometry:
    """The rows of `a` are the pixels of a 1x1 convolution, which has a group of channels for each head."""
    heads, size = shape[2:-2].numel(), (shape[-2], 1)
    return Geometry(heads * shape[-1], heads * columns, size, size, groups=heads, steps=shape[0], per_sample=True)


def _operation_count(a: NonzeroCounts, b: NonzeroCounts, ops: Steps, *, multiplies: bool) -> EngineCount:
    return EngineCount(a.elements * b.columns.shape[-1], sum(ops), multiplies, step_ops=ops)


def count_forward(a: NonzeroCounts, b: NonzeroCounts, spec: LayerSpec) -> None:
    """Record FP in the trace."""

    def record(step_counts: Sequence[Steps]) -> None:
        assert spec.trace is not None
        count = _operation_count(a, b, step_counts[0], multiplies=a.values and b.values)
        spec.trace.record(spec.name, Engine.FP, count + a.read(step_counts[1]) + b.read(step_counts[2]))

    spec.record_when_known(Engine.FP, _sum_by_step(a.columns * b.rows, a.rows, b.rows), record)


def count_backward(
    grad: NonzeroCounts, a: NonzeroCounts, b: NonzeroCounts, spec: LayerSpec, wanted: Sequence[bool]
) -> None:
    """Record BP and WG in the trace. `wanted` says whether `a` and `b` need their gradients."""

    def record(step_counts: Sequence[Steps]) -> None:
        assert spec.trace is not None
        ops_a, ops_b, events, events_a, events_b = step_counts
        gradient = {TensorClass.GRADIENT: TensorCount.sparse(grad.elements, sum(events))}
        spec.trace.record(spec.name, Engine.BP, EngineCount(reads=gradient, writes=gradient, step_events=events))
        if wanted[0]:
            spec.trace.record(spec.name, Engine.BP, _operation_count(a, b, ops_a, multiplies=True) + b.read(events_b))
        if wanted[1]:
            count = _operation_count(a, b, ops_b, multiplies=a.values) + a.read(events_a)
            result = EngineCount(writes={TensorClass.CURRENT: TensorCount.values(b.elements, b.elements)})
            spec.trace.record(spec.name, Engine.WG, count + result)

    numbers = _sum_by_step(grad.columns * b.columns, grad.rows * a.rows, grad.rows, a.rows, b.rows)
    spec.record_when_known(Engine.BP, numbers, record)


def run_product(a: Tensor, b: Tensor, values: tuple[bool, bool], spec: LayerSpec) -> Tensor:
    """Multiply matrices on the engines, differentiably.

    Args:
        a: (T, B, ..., M, K).
        b: (T, B, ..., K, N).
        values: for `a` and for `b`: True if it is analog values, not spikes.
        spec: the layer.

    Returns:
        (T, B, ..., M, N), at least float32.
    """
    if is_exporting():
        return exporting.compute_product(a, b, spec)
    product: Tensor = _ProductFunction.apply(a, b, values, spec)  # type: ignore[no-untyped-call]
    return product
