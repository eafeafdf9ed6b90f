"""The torch functions that a recorded forward method may call, and what they do to a layer's output.

Each rule takes the values of the run, the result of the function and its arguments. Its ValueError says why the call
cannot be converted.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any

import torch
from torch import Tensor, nn

from neuro_engine.interop.convert_neurons import linear_of
from neuro_engine.interop.torch_shapes import SHAPE_RULES
from neuro_engine.interop.values import Rule, Time, Value, Values
from neuro_engine.layers import Concatenate, Constant, GlobalAvgPool2d, MatMul

_AXES = {"Linear": 1, "Conv1d": 2, "Conv2d": 3, "ConvTranspose2d": 3, "AvgPool2d": 2, "MaxPool2d": 2}
"""How many of the last axes a layer mixes. None of them may later turn out to have the time steps."""


def record_layer(run: Values, name: str, part: Any, x: Tensor) -> Value:
    """Store a layer that runs on `x`, in a form that can be converted for tensors of that shape."""
    value, kind = run.value(x), type(part).__name__
    if value.time is Time.WHOLE and kind in _AXES and x.dim() > _AXES[kind]:
        run.axis(value, -_AXES[kind], x.dim())
    if kind == "AdaptiveAvgPool2d":
        return run.layer(name, _plain_pool(part.output_size, x), value)
    features = x.dim() - (2 if value.time is Time.WHOLE else value.leading)
    if kind != "Linear" or features < 2:
        return run.layer(name, part, value)
    if part not in run.made:  # the same weights for each token are a convolution
        conv = run.made[part] = nn.Conv1d(part.in_features, part.out_features, 1, device="meta")
        conv.weight, conv.bias = nn.Parameter(part.weight.detach()[:, :, None]), part.bias
    tokens = run.operation(value, "flatten", -features, -2) if features > 2 else value
    value = run.layer(name, run.made[part], run.operation(tokens, "transpose", -2, -1))
    value = run.operation(value, "transpose", -2, -1)
    return run.operation(value, "unflatten", -2, tuple(x.shape[-features:-1])) if features > 2 else value


def _plain_pool(size: Any, x: Tensor) -> nn.Module:
    """An adaptive pool as one with fixed windows, for maps as large as those of `x`."""
    wanted = tuple(size) if isinstance(size, tuple | list) else (size, size)
    if wanted == (1, 1):
        return GlobalAvgPool2d(keepdim=True)
    rows, columns = (side / (side if out is None else out) for side, out in zip(x.shape[-2:], wanted, strict=True))
    if rows != columns or rows % 1:
        raise ValueError(f"expected maps whose sides are a multiple of {wanted}, got {tuple(x.shape[-2:])}")
    return nn.AvgPool2d(int(rows)) if rows > 1 else nn.Identity()


def _same(run: Values, result: Tensor, x: Tensor, *args: Any, **keywords: Any) -> Value | None:
    """A copy, or another type or device."""
    if x.is_floating_point() and not result.is_floating_point():
        raise ValueError(f"expected a floating-point type, got {result.dtype}")
    return run.value(x) if run.knows(x) else None


def _new(run: Values, result: Tensor, *args: Any, **keywords: Any) -> None:
    """A tensor that has only the shape of another."""


def _layer(build: Callable[..., nn.Module]) -> Rule:
    """The function that does what a layer does."""

    def rule(run: Values, result: Tensor, x: Tensor, *args: Any, **keywords: Any) -> Value:
        part = build(*args, **keywords)
        return record_layer(run, type(part).__name__.lower(), part, x)

    return rule


def _each(method: str) -> Rule:
    """A function of each single value."""
    return lambda run, result, x, inplace=False: run.operation(run.value(x), method)


def _along(method: str) -> Rule:
    def rule(run: Values, result: Tensor, x: Tensor, dim: int, **keywords: Any) -> Value:
        return run.operation(run.value(x), method, run.axis(run.value(x), dim, x.dim()))

    return rule


def _norm(
    run: Values, result: Tensor, x: Tensor, p: Any = 2, dim: Any = None, keepdim: bool = False, **_: Any
) -> Value:
    return run.operation(run.value(x), "norm", p, run.axis(run.value(x), dim, x.dim()), keepdim)


def _pool1d(method: str) -> Rule:
    def rule(
        run: Values, result: Tensor, x: Tensor, kernel_size: Any, stride: Any = None, *args: Any, **more: Any
    ) -> Value:
        size, step, padding, dilation = (
            n[0] if isinstance(n, tuple | list) else n
            for n in (
                kernel_size,
                stride or kernel_size,
                args[0] if args else more.get("padding", 0),
                more.get("dilation", 1),
            )
        )
        if padding or dilation != 1 or result.shape[-1] != (x.shape[-1] - size) // step + 1:
            raise ValueError("expected a pool without padding, dilation and ceil_mode")
        windows = run.operation(run.value(x), "unfold", run.axis(run.value(x), -1, x.dim()), size, step)
        return run.operation(windows, method, -1)

    return rule


def _operand(run: Values, x: Tensor, result: Tensor) -> Value:
    """An output, or a parameter or buffer of the network."""
    if run.knows(x) or not (name := run.owned(x)):
        return run.value(x)
    while x.dim() and len(x) == 1:
        x = x[0]
    if x.dim() >= result.dim():
        raise ValueError(f"expected {name} to be the same for all samples and time steps")
    part = run.made.setdefault((x.data_ptr(), x.shape, x.stride()), Constant(x, learn=x.requires_grad))
    return Value(run.node(name, part, ("",)), Time.CONSTANT)


def _number(run: Values, x: Any) -> float | None:
    """The value of an operand that is one fixed number."""
    if not isinstance(x, Tensor):
        return float(x)
    if run.knows(x) or x.requires_grad:
        return None
    return float(x) if x.numel() == 1 else None if torch.count_nonzero(x) else 0.0


def _join(run: Values, part: nn.Module | str, values: Sequence[Value], tensors: Sequence[Tensor]) -> Value:
    """An operation on several outputs of the same time steps."""
    kinds = {value.time for value in values}
    linear = part == "add" or isinstance(part, Concatenate)
    if not linear or len(kinds) > 1 or Time.MOVED in kinds:
        values = [run.settled(value) for value in values]
    times = {(v.time, v.steps): v for v in values if v.time not in (Time.WHOLE, Time.CONSTANT)}
    if len(times) > 1:
        raise ValueError("its operands are of different time steps; recurrent connections cannot be converted")
    dims, like = max(x.dim() for x in tensors), next(iter(times.values()), Value("", Time.WHOLE))
    for value, x in zip(values, tensors, strict=True):
        if value.time is Time.WHOLE and like.time is Time.ALL and x.dim() == dims:
            run.has_time(value, 0)
        elif value.time is not Time.CONSTANT and x.dim() - value.leading != dims - like.leading:
            raise ValueError("expected operands with the same number of axes")
    name = part if isinstance(part, str) else type(part).__name__.lower()
    return replace(like, node=run.node(name, part, tuple(value.node for value in values)))


def _add(run: Values, result: Tensor, a: Any, b: Any) -> Value:
    for constant, x in ((a, b), (b, a)):
        if (number := _number(run, constant)) is not None:
            return run.operation(run.value(x), "add", number) if number else run.value(x)
    values = [_operand(run, x, result) for x in (a, b)]
    for before, after in (values, reversed(values)):
        first = before.time is Time.STEP and before.steps == 0
        summed = before.steps if before.time is Time.SUM else int(first)
        if before.node == after.node and after.time is Time.STEP and after.steps == summed > 0:
            return Value(after.node, Time.SUM, summed + 1)
    return _join(run, "add", values, (a, b))


def _subtract(run: Values, result: Tensor, a: Any, b: Any) -> Value:
    if (number := _number(run, b)) is not None:
        return _add(run, result, a, -number)
    if (number := _number(run, a)) == 1:
        return _join(run, "complement", [run.value(b)], [b])
    negative = run.operation(_operand(run, b, result), "neg")
    if number is not None:
        return run.operation(negative, "add", number)
    return _join(run, "add", [_operand(run, a, result), negative], (a, b))


def _multiply(run: Values, result: Tensor, a: Any, b: Any) -> Value:
    for constant, x in ((a, b), (b, a)):
        if (factor := _number(run, constant)) is not None:
            value = run.value(x)
            if value.time is Time.SUM and math.isclose(factor * value.steps, 1.0, rel_tol=1e-5):
                return replace(value, time=Time.MEAN)
            return value if factor == 1.0 else run.operation(value, "mul", factor)
    return _join(run, "multiply", [_operand(run, x, result) for x in (a, b)], (a, b))


def _divide(run: Values, result: Tensor, a: Any, b: Any) -> Value:
    if number := _number(run, b):
        return _multiply(run, result, a, 1.0 / number)
    inverse = run.operation(_operand(run, b, result), "reciprocal")
    return _join(run, "multiply", [_operand(run, a, result), inverse], (a, b))


def _linear(run: Values, result: Tensor, x: Tensor, weight: Tensor, bias: Tensor | None = None) -> Value:
    if weight.dim() != 2 or not all(run.owned(p) for p in (weight, bias) if p is not None):
        raise ValueError("expected weights that are parameters of the network, got some that it computes")
    part = run.made.setdefault((weight.data_ptr(), weight.shape, weight.stride(), id(bias)), linear_of(weight, bias))
    return record_layer(run, run.owned(weight).removesuffix("_weight"), part, x)


def _matmul(run: Values, result: Tensor, a: Tensor, b: Tensor) -> Value:
    if not run.knows(b):
        return _linear(run, result, a, b.transpose(0, -1))
    if a.shape[:-2] != b.shape[:-2]:
        raise ValueError("expected the same number of matrices in both operands")
    run.axis(run.value(a), -2, a.dim())
    return _join(run, MatMul(), [run.value(a), run.value(b)], (a, b))


def _concatenate(run: Values, result: Tensor, tensors: Sequence[Tensor], dim: int = 0) -> Value:
    values = [run.value(x) for x in tensors]
    (axis,) = {run.axis(value, dim, result.dim()) for value in values}
    return _join(run, Concatenate(axis), values, tensors)


RULES: dict[str, Rule] = {
    **SHAPE_RULES,
    **dict.fromkeys(("clone", "contiguous", "cpu", "cuda", "double", "float", "half", "to", "type", "type_as"), _same),
    **dict.fromkeys(("empty_like", "full_like", "new_zeros", "new_ones", "new_full", "ones_like", "zeros_like"), _new),
    **dict.fromkeys(("div", "truediv", "true_divide"), _divide),
    **dict.fromkeys(("cat", "concat", "concatenate"), _concatenate),
    **dict.fromkeys(("bmm", "matmul", "mm"), _matmul),
    **{name: _each(name) for name in ("abs", "detach", "exp", "neg", "relu", "sigmoid", "sqrt", "square", "tanh")},
    **{name: _along(name) for name in ("log_softmax", "softmax")},
    "add": _add,
    "radd": _add,
    "mul": _multiply,
    "multiply": _multiply,
    "sub": _subtract,
    "rsub": lambda run, result, a, b: _subtract(run, result, b, a),
    "broadcast_tensors": _new,  # returns the tensors themselves if their shapes are equal
    "linear": _linear,
    "norm": _norm,
    "avg_pool1d": _pool1d("mean"),
    "max_pool1d": _pool1d("max"),
    "avg_pool2d": _layer(nn.AvgPool2d),
    "max_pool2d": _layer(nn.MaxPool2d),
    "adaptive_avg_pool2d": _layer(nn.AdaptiveAvgPool2d),
    "dropout": _layer(lambda p=0.5, training=True, inplace=False: nn.Dropout(p)),
}
"""What can be converted, by the function's name without underscores at its ends."""
