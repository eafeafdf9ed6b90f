"""The torch functions that a recorded forward method may call, and what they do to a layer's output.

Each rule takes the values of the run, the result of the function and its arguments. Its ValueError says why the call
cannot be converted.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any

import torch
from torch import Tensor, nn

from neuro_engine.interop.convert_neurons import make_linear
from neuro_engine.interop.recorded_graph import RecordedGraph, Rule, TensorOrigin, TimeLayout
from neuro_engine.interop.torch_shapes import SHAPE_RULES
from neuro_engine.interop.weight_links import link_weights
from neuro_engine.layers import Concatenate, Constant, GlobalAvgPool2d, MatMul

_AXES = {"Linear": 1, "Conv1d": 2, "Conv2d": 3, "ConvTranspose2d": 3, "AvgPool2d": 2, "MaxPool2d": 2}
"""How many of the last axes a layer mixes. None of them may later turn out to have the time steps."""


def record_layer(run: RecordedGraph, name: str, part: Any, x: Tensor) -> TensorOrigin:
    """Store a layer that runs on `x`, in a form that can be converted for tensors of that shape."""
    value, kind = run.value(x), type(part).__name__
    if value.time is TimeLayout.MOVED and kind not in (
        "Linear",
        "Dropout",
        "Identity",
    ):  # others take time for channels
        raise ValueError(f"expected the time steps on the first axis, got them on axis {value.axis}: move them there")
    if value.time is TimeLayout.WHOLE and kind in _AXES and x.dim() > _AXES[kind]:
        run.axis(value, -_AXES[kind], x.dim())
    if kind == "AdaptiveAvgPool2d":
        return run.layer(name, _plain_pool(part.output_size, x), value)
    features = x.dim() - (2 if value.time is TimeLayout.WHOLE else value.leading)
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
        raise ValueError(
            f"expected maps whose sides are a multiple of {wanted}, got {tuple(x.shape[-2:])}: use AvgPool2d"
        )
    return nn.AvgPool2d(int(rows)) if rows > 1 else nn.Identity()


def _record_copy(run: RecordedGraph, result: Tensor, x: Tensor, *args: Any, **keywords: Any) -> TensorOrigin | None:
    """A copy, or another type or device."""
    if x.is_floating_point() and not result.is_floating_point():
        raise ValueError(f"expected a floating-point type, got {result.dtype}: remove the cast")
    return run.value(x) if run.knows(x) else None


def _record_new(run: RecordedGraph, result: Tensor, *args: Any, **keywords: Any) -> None:
    """A tensor that has only the shape of another."""


def _layer_rule(build: Callable[..., nn.Module]) -> Rule:
    """The function that does what a layer does."""

    def rule(run: RecordedGraph, result: Tensor, x: Tensor, *args: Any, **keywords: Any) -> TensorOrigin:
        part = build(*args, **keywords)
        return record_layer(run, type(part).__name__.lower(), part, x)

    return rule


def _elementwise_rule(method: str) -> Rule:
    """A function of each single value."""
    return lambda run, result, x, inplace=False: run.operation(run.value(x), method)


def _axis_rule(method: str) -> Rule:
    def rule(run: RecordedGraph, result: Tensor, x: Tensor, dim: int, **keywords: Any) -> TensorOrigin:
        return run.operation(run.value(x), method, run.axis(run.value(x), dim, x.dim()))

    return rule


def _record_norm(
    run: RecordedGraph, result: Tensor, x: Tensor, p: Any = 2, dim: Any = None, keepdim: bool = False, **_: Any
) -> TensorOrigin:
    return run.operation(run.value(x), "norm", p, run.axis(run.value(x), dim, x.dim()), keepdim)


def _pool1d_rule(method: str) -> Rule:
    def rule(
        run: RecordedGraph, result: Tensor, x: Tensor, kernel_size: Any, stride: Any = None, *args: Any, **kwargs: Any
    ) -> TensorOrigin:
        size, step, padding, dilation = (
            n[0] if isinstance(n, tuple | list) else n
            for n in (
                kernel_size,
                stride or kernel_size,
                args[0] if args else kwargs.get("padding", 0),
                kwargs.get("dilation", 1),
            )
        )
        if padding or dilation != 1 or result.shape[-1] != (x.shape[-1] - size) // step + 1:
            raise ValueError("pools with padding, dilation or ceil_mode are not supported: remove this argument")
        windows = run.operation(run.value(x), "unfold", run.axis(run.value(x), -1, x.dim()), size, step)
        return run.operation(windows, method, -1)

    return rule


def _record_operand(run: RecordedGraph, x: Tensor, result: Tensor) -> TensorOrigin:
    """An output, or a parameter or buffer of the network."""
    if run.knows(x) or not (name := run.parameter_name(x)):
        return run.value(x)
    while x.dim() and len(x) == 1:
        x = x[0]
    if x.dim() >= result.dim():
        raise ValueError(f"{name} must be the same for all samples and time steps")
    part = run.made.setdefault((x.data_ptr(), x.shape, x.stride()), Constant(x, learn=x.requires_grad))
    link_weights(part.get_parameter("value"), x)
    return TensorOrigin(run.node(name, part, ("",)), TimeLayout.CONSTANT)


def _constant_number(run: RecordedGraph, x: Any) -> float | None:
    """The value of an operand that is one fixed number."""
    if not isinstance(x, Tensor):
        return float(x)
    if run.knows(x) or x.requires_grad:
        return None
    if x.numel() == 1:
        return float(x)
    if torch.count_nonzero(x):
        return None
    return 0.0


def _record_join(
    run: RecordedGraph, part: nn.Module | str, values: Sequence[TensorOrigin], tensors: Sequence[Tensor]
) -> TensorOrigin:
    """An operation on several outputs of the same time steps."""
    kinds = {value.time for value in values}
    linear = part == "add" or isinstance(part, Concatenate)
    if not linear or len(kinds) > 1 or TimeLayout.MOVED in kinds:
        values = [run.resolve_time(value) for value in values]
    times = {(v.time, v.steps): v for v in values if v.time not in (TimeLayout.WHOLE, TimeLayout.CONSTANT)}
    if len(times) > 1:
        raise ValueError(
            "its operands are of different time steps: for recurrence, use RLeaky or LinearRecurrentContainer"
        )
    dims, like = max(x.dim() for x in tensors), next(iter(times.values()), TensorOrigin("", TimeLayout.WHOLE))
    for value, x in zip(values, tensors, strict=True):
        if value.time is TimeLayout.WHOLE and like.leading == 2 and x.dim() == dims:
            run.note_time_axis(value, like.axis)
        elif value.time is not TimeLayout.CONSTANT and x.dim() - value.leading != dims - like.leading:
            raise ValueError("expected operands with the same number of axes: add the missing ones with unsqueeze")
    name = part if isinstance(part, str) else type(part).__name__.lower()
    return replace(like, node=run.node(name, part, tuple(value.node for value in values)))


def _record_add(run: RecordedGraph, result: Tensor, a: Any, b: Any) -> TensorOrigin:
    for constant, x in ((a, b), (b, a)):
        if (scalar := _constant_number(run, constant)) is not None:
            return run.operation(run.value(x), "add", scalar) if scalar else run.value(x)
    values = [_record_operand(run, x, result) for x in (a, b)]
    for before, after in (values, reversed(values)):
        first = before.time is TimeLayout.STEP and before.steps == 0
        summed = before.steps if before.time is TimeLayout.SUM else int(first)
        if before.node == after.node and after.time is TimeLayout.STEP and after.steps == summed > 0:
            return TensorOrigin(after.node, TimeLayout.SUM, summed + 1)
    return _record_join(run, "add", values, (a, b))


def _record_subtract(run: RecordedGraph, result: Tensor, a: Any, b: Any) -> TensorOrigin:
    if (scalar := _constant_number(run, b)) is not None:
        return _record_add(run, result, a, -scalar)
    if (scalar := _constant_number(run, a)) == 1:
        return _record_join(run, "complement", [run.value(b)], [b])
    negative = run.operation(_record_operand(run, b, result), "neg")
    if scalar is not None:
        return run.operation(negative, "add", scalar)
    return _record_join(run, "add", [_record_operand(run, a, result), negative], (a, b))


def _record_multiply(run: RecordedGraph, result: Tensor, a: Any, b: Any) -> TensorOrigin:
    for constant, x in ((a, b), (b, a)):
        if (factor := _constant_number(run, constant)) is not None:
            value = run.value(x)
            if value.time is TimeLayout.SUM and math.isclose(factor * value.steps, 1.0, rel_tol=1e-5):
                return replace(value, time=TimeLayout.MEAN)
            return value if factor == 1.0 else run.operation(value, "mul", factor)
    return _record_join(run, "multiply", [_record_operand(run, x, result) for x in (a, b)], (a, b))


def _record_divide(run: RecordedGraph, result: Tensor, a: Any, b: Any) -> TensorOrigin:
    if scalar := _constant_number(run, b):
        return _record_multiply(run, result, a, 1.0 / scalar)
    inverse = run.operation(_record_operand(run, b, result), "reciprocal")
    return _record_join(run, "multiply", [_record_operand(run, a, result), inverse], (a, b))


def _record_linear(
    run: RecordedGraph, result: Tensor, x: Tensor, weight: Tensor, bias: Tensor | None = None
) -> TensorOrigin:
    if weight.dim() != 2 or not all(run.parameter_name(p) for p in (weight, bias) if p is not None):
        raise ValueError("computed weights are not supported; they must be parameters of the network")
    part = run.made.setdefault((weight.data_ptr(), weight.shape, weight.stride(), id(bias)), make_linear(weight, bias))
    return record_layer(run, run.parameter_name(weight).removesuffix("_weight"), part, x)


def _record_matmul(run: RecordedGraph, result: Tensor, a: Tensor, b: Tensor) -> TensorOrigin:
    if not run.knows(b):
        return _record_linear(run, result, a, b.transpose(0, -1))
    if a.shape[:-2] != b.shape[:-2]:
        raise ValueError("expected the same number of matrices in both operands: expand the smaller one")
    run.axis(run.value(a), -2, a.dim())
    return _record_join(run, MatMul(), [run.value(a), run.value(b)], (a, b))


def _record_einsum(run: RecordedGraph, result: Tensor, equation: str, *operands: Any) -> TensorOrigin:
    """A matrix on the last axis, as in "bti,io->bto"."""
    x, weight, *others = operands[0] if len(operands) == 1 else operands
    found = re.fullmatch(r"([\w.]+)(\w),(\2\w|\w\2)->\1(?!\2)(\w)", equation.replace(" ", ""))
    if others or found is None or found[4] not in found[3]:
        raise ValueError("only the product of the last axis with a matrix is supported")
    return _record_linear(run, result, x, weight.T if found[3][0] == found[2] else weight)


def _record_concatenate(run: RecordedGraph, result: Tensor, tensors: Sequence[Tensor], dim: int = 0) -> TensorOrigin:
    values = [run.value(x) for x in tensors]
    (axis,) = {run.axis(value, dim, result.dim()) for value in values}
    return _record_join(run, Concatenate(axis), values, tensors)


RULES: dict[str, Rule] = {
    **SHAPE_RULES,
    **dict.fromkeys(
        ("clone", "contiguous", "cpu", "cuda", "double", "float", "half", "to", "type", "type_as"), _record_copy
    ),
    **dict.fromkeys(
        ("empty_like", "full_like", "new_zeros", "new_ones", "new_full", "ones_like", "zeros_like"), _record_new
    ),
    **dict.fromkeys(("div", "divide", "idiv", "itruediv", "truediv", "true_divide"), _record_divide),
    **dict.fromkeys(("cat", "concat", "concatenate"), _record_concatenate),
    **dict.fromkeys(("bmm", "matmul", "mm"), _record_matmul),
    **{
        name: _elementwise_rule(name)
        for name in ("abs", "detach", "exp", "neg", "relu", "sigmoid", "sqrt", "square", "tanh")
    },
    **{name: _axis_rule(name) for name in ("log_softmax", "softmax")},
    **dict.fromkeys(("add", "iadd", "radd"), _record_add),
    **dict.fromkeys(("imul", "mul", "multiply"), _record_multiply),
    **dict.fromkeys(("isub", "sub", "subtract"), _record_subtract),
    "rsub": lambda run, result, a, b: _record_subtract(run, result, b, a),
    "broadcast_tensors": _record_new,  # returns the tensors themselves if their shapes are equal
    "einsum": _record_einsum,
    "linear": _record_linear,
    "norm": _record_norm,
    "avg_pool1d": _pool1d_rule("mean"),
    "max_pool1d": _pool1d_rule("max"),
    "avg_pool2d": _layer_rule(nn.AvgPool2d),
    "max_pool2d": _layer_rule(nn.MaxPool2d),
    "adaptive_avg_pool2d": _layer_rule(nn.AdaptiveAvgPool2d),
    "dropout": _layer_rule(lambda p=0.5, training=True, inplace=False: nn.Dropout(p)),
}
"""What can be converted, by the function's name without underscores at its ends."""
