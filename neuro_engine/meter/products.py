"""Reads the calls of torch's products and convolutions: their operands, and how these are connected."""

from __future__ import annotations

import math
from collections.abc import Callable, Hashable, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache, partial
from typing import Any, NamedTuple, TypeAlias

import torch
from torch import Tensor

from neuro_engine.geometry import Geometry
from neuro_engine.meter.functions import Function, bind_arguments, list_functions

Labels: TypeAlias = tuple[Hashable, ...]
"""A name for each axis of a tensor, as in an einsum."""
Axes: TypeAlias = tuple[int, ...]


@dataclass(frozen=True, slots=True)
class Wiring:
    """How weights connect inputs (N, in_channels, *in_size) with outputs (N, out_channels, *out_size).

    Attributes:
        in_channels: channels of the input.
        out_channels: channels of the output.
        groups: groups of channels that are not connected with each other.
        in_size: sides of the input; none for a linear layer.
        out_size: sides of the output.
        kernel: sides of the kernel.
        convolve: torch's function, for a convolution.
        options: its stride, padding and dilation.
    """

    in_channels: int
    out_channels: int
    groups: int = 1
    in_size: tuple[int, ...] = ()
    out_size: tuple[int, ...] = ()
    kernel: tuple[int, ...] = ()
    convolve: Function | None = None
    options: tuple[tuple[str, Any], ...] = ()

    def sum_windows(self, counts: Tensor) -> Tensor:
        """For each output pixel (N, groups, pixels), the sum of the counts at the input pixels that reach it."""
        if self.convolve is None:
            return counts
        return self.convolve_ones(counts).round_().int()

    def convolve_ones(self, values: Tensor) -> Tensor:
        """`sum_windows` for numbers that need not be whole."""
        if self.convolve is None:
            return values
        maps = values.view(-1, self.groups, *self.in_size).float()
        ones = maps.new_ones(self.groups, 1, *self.kernel)
        with torch.autocast("cpu", enabled=False):
            sums: Tensor = self.convolve(maps, ones, groups=self.groups, **dict(self.options))
        return sums.flatten(2)

    def describe(self) -> Geometry:
        """Its shape for the cost model, for one time step."""
        sizes = map(_fold_to_plane, (self.in_size, self.out_size, self.kernel))
        in_size, out_size, kernel = sizes
        transposed = self.convolve in _TRANSPOSED
        return Geometry(self.in_channels, self.out_channels, in_size, out_size, kernel, self.groups, 1, transposed)


def _fold_to_plane(sides: tuple[int, ...]) -> tuple[int, int]:
    """A sequence is one row, and a volume has its last two axes in a row."""
    return (sides[0], math.prod(sides[1:])) if len(sides) > 1 else (1, math.prod(sides))


class SynapseCall(NamedTuple):
    """An input that meets weights. The axes, if any, permute input and output into the order of the wiring."""

    input: Tensor
    weight: Tensor
    wiring: Wiring
    input_axes: Axes | None = None
    output_axes: Axes | None = None


class Contraction(NamedTuple):
    """A product of two tensors, of which either can be the weights."""

    left: Tensor
    right: Tensor
    left_labels: Labels
    right_labels: Labels
    output_labels: Labels

    def swap(self) -> Contraction:
        """The same product, with the operands exchanged."""
        return Contraction(self.right, self.left, self.right_labels, self.left_labels, self.output_labels)

    def plan(self) -> MatrixPlan:
        """How it is a batch of matrix products. An expanded right operand counts once."""
        right_shape = tuple(n if step else 1 for n, step in zip(self.right.shape, self.right.stride(), strict=True))
        return _plan_matrices(self.left.shape, self.right.shape, right_shape, *self[2:])

    def to_synapse(self) -> SynapseCall:
        """The product with `right` as its weights."""
        plan = self.plan()
        wiring = Wiring(plan.groups * plan.inner, plan.groups * plan.columns, plan.groups)
        return SynapseCall(self.left, self.right, wiring, plan.left_axes, plan.output_axes)


class MatrixPlan(NamedTuple):
    """A contraction as left (rows, groups, inner) times right (groups, inner, columns) to (rows, groups, columns)."""

    groups: int
    inner: int
    columns: int
    left_axes: Axes
    right_axes: Axes
    output_axes: Axes


@lru_cache(maxsize=1024)
def _plan_matrices(
    left_shape: Axes, right_shape: Axes, stored_shape: Axes, left: Labels, right: Labels, output: Labels
) -> MatrixPlan:
    left_sizes = dict(zip(left, left_shape, strict=True))
    right_sizes = dict(zip(right, right_shape, strict=True))
    stored_sizes = dict(zip(right, stored_shape, strict=True))
    inner = [label for label in left if label not in output]
    columns = [label for label in output if left_sizes.get(label, 1) == 1]
    rows = [label for label in output if label not in columns and stored_sizes.get(label, 1) == 1]
    groups = [label for label in output if label not in columns and label not in rows]

    def order(labels: Labels, wanted: list[Hashable]) -> Axes:
        return tuple(labels.index(label) for label in wanted if label in labels)

    return MatrixPlan(
        math.prod(left_sizes[label] for label in groups),
        math.prod(left_sizes[label] for label in inner),
        math.prod(right_sizes.get(label, 1) for label in columns),
        order(left, [*rows, *groups, *inner, *columns]),
        order(right, [*rows, *groups, *inner, *columns]),
        order(output, [*rows, *groups, *columns]),
    )


Reader: TypeAlias = Callable[[Sequence[Any], Mapping[str, Any], Tensor], SynapseCall | Contraction | None]
"""Reads the arguments and the result of a call. Returns None if it adds up no products."""


def _read_linear(args: Sequence[Any], kwargs: Mapping[str, Any], _output: Tensor) -> SynapseCall | Contraction:
    x = args[0] if args else kwargs["input"]
    weight = args[1] if len(args) > 1 else kwargs["weight"]
    if weight.dim() == 1:
        return Contraction(x, weight, *_label_matmul(x.dim(), 1))
    return SynapseCall(x, weight, _wire_linear(*weight.shape))


@lru_cache(maxsize=1024)
def _wire_linear(out_features: int, in_features: int) -> Wiring:
    return Wiring(in_features, out_features)


def _read_convolution(
    function: Function, args: Sequence[Any], kwargs: Mapping[str, Any], output: Tensor
) -> SynapseCall:
    names = "output_padding groups dilation" if function in _TRANSPOSED else "dilation groups"
    given = bind_arguments(f"input weight bias stride padding {names}", args, kwargs)
    x, weight = given.pop("input"), given.pop("weight")
    given.pop("bias", None)
    groups = given.pop("groups", 1)
    options = tuple((name, tuple(value) if isinstance(value, list) else value) for name, value in given.items())
    axes = weight.dim() - 1
    in_channels, *in_size = x.shape[-axes:]
    out_channels, *out_size = output.shape[-axes:]
    sizes = tuple(in_size), tuple(out_size), tuple(weight.shape[2:])
    return SynapseCall(x, weight, Wiring(in_channels, out_channels, groups, *sizes, function, options))


def _read_matmul(names: str, args: Sequence[Any], kwargs: Mapping[str, Any], _output: Tensor) -> Contraction:
    """`names` has a dash for each argument before the operands."""
    operands = [*args, *(value for name, value in kwargs.items() if isinstance(value, Tensor) and name != "out")]
    given = bind_arguments(names, operands, {})
    left, right = given["left"], given["right"]
    return Contraction(left, right, *_label_matmul(left.dim(), right.dim()))


@lru_cache(maxsize=64)
def _label_matmul(left_axes: int, right_axes: int) -> tuple[Labels, Labels, Labels]:
    rows = ("row",) if left_axes > 1 else ()
    columns = ("column",) if right_axes > 1 else ()
    left = (*range(2 - left_axes, 0), *rows, "inner")
    right = (*range(2 - right_axes, 0), "inner", *columns)
    return left, right, (*range(2 - max(left_axes, right_axes), 0), *rows, *columns)


def _read_tensordot(args: Sequence[Any], kwargs: Mapping[str, Any], _output: Tensor) -> Contraction | None:
    given = bind_arguments("a b dims", args, kwargs)
    a, b = given["a"], given["b"]
    dims = torch.as_tensor(given.get("dims", 2), device="cpu")
    of_a, of_b = (range(-int(dims), 0), range(int(dims))) if dims.numel() == 1 else dims.tolist()
    shared = {j % b.dim(): i % a.dim() for i, j in zip(of_a, of_b, strict=True)}
    left = tuple(range(a.dim()))
    right = tuple(shared.get(axis, a.dim() + axis) for axis in range(b.dim()))
    output = tuple(label for label in (*left, *right) if label not in shared.values())
    return Contraction(a, b, left, right, output) if shared else None


@lru_cache(maxsize=256)
def label_einsum(equation: str, axes: Axes) -> tuple[list[Labels], Labels]:
    """The labels of the operands, which have so many axes, and of the result. Those of `...` are numbers below 0."""
    terms, arrow, result = equation.replace(" ", "").partition("->")

    def expand(term: str, hidden: int) -> Labels:
        before, dots, after = term.partition("...")
        return (*before, *range(-hidden if dots else 0, 0), *after)

    hidden = [count - len(term.replace("...", "")) for term, count in zip(terms.split(","), axes, strict=True)]
    if not arrow:
        result = "..." + "".join(sorted(label for label in terms if label.isalpha() and terms.count(label) == 1))
    return list(map(expand, terms.split(","), hidden)), expand(result, max(hidden))


def list_einsum_operands(args: Sequence[Any]) -> Sequence[Tensor]:
    """The tensors of a call, which may come as one list."""
    return args[1] if isinstance(args[1], list | tuple) else args[1:]


def is_plain_einsum(args: Sequence[Any]) -> bool:
    """Whether a call has at most two operands, of which neither has a diagonal or is summed alone."""
    operands = list_einsum_operands(args)
    if len(operands) == 1:
        return True
    terms, output = label_einsum(args[0], tuple(x.dim() for x in operands))
    summed = [{label for label in term if label not in output} for term in terms]
    return len(terms) == 2 and summed[0] == summed[1] and all(len(set(term)) == len(term) for term in terms)


def _read_einsum(args: Sequence[Any], _kwargs: Mapping[str, Any], _output: Tensor) -> Contraction | None:
    left, *others = list_einsum_operands(args)
    if not others:
        return None
    (right,) = others
    (left_labels, right_labels), output = label_einsum(args[0], (left.dim(), right.dim()))
    if set(left_labels) <= set(output):
        return None
    return Contraction(left, right, left_labels, right_labels, output)


_TRANSPOSED = list_functions("conv_transpose1d conv_transpose2d conv_transpose3d")
_CONVOLUTIONS = list_functions("conv1d conv2d conv3d") | _TRANSPOSED
READERS: Mapping[Function, Reader] = {
    torch.nn.functional.linear: _read_linear,
    torch.tensordot: _read_tensordot,
    torch.einsum: _read_einsum,
    Tensor.__rmatmul__: partial(_read_matmul, "right left"),
    **{function: partial(_read_convolution, function) for function in _CONVOLUTIONS},
    **dict.fromkeys(list_functions("matmul mm bmm mv"), partial(_read_matmul, "left right")),
    **dict.fromkeys(list_functions("addmm baddbmm addmv"), partial(_read_matmul, "- left right")),
}
