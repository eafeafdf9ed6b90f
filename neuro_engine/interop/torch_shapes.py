"""The torch functions that move, select or reduce axes. `torch_functions` says what a rule is."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Literal

from torch import Tensor, nn

from neuro_engine.interop.recorded_graph import RecordedGraph, Rule, TensorOrigin, TimeLayout
from neuro_engine.layers import GlobalAvgPool2d

_SEQUENCES = (TimeLayout.ALL, TimeLayout.MOVED)


def _sequence_value(node: str, steps: int, axis: int) -> TensorOrigin:
    return TensorOrigin(node, TimeLayout.MOVED if axis else TimeLayout.ALL, steps, axis)


def _record_stack(run: RecordedGraph, result: Tensor, tensors: Sequence[Tensor], dim: int = 0) -> TensorOrigin:
    for x in filter(run.knows, tensors):  # their errors name a cause
        run.value(x)
    values = [run.value(x) for x in tensors]
    if len({value.node for value in values}) > 1:
        raise ValueError("only the time steps of one layer can be stacked: join layers with torch.cat")
    steps = [value.steps if value.time is TimeLayout.STEP else None for value in values]
    if steps != list(range(len(values))) and any(value.time is not TimeLayout.WHOLE for value in values):
        raise ValueError("the time steps must be complete and in order: stack all of them")
    return _sequence_value(values[0].node, len(values), dim % result.dim())


def _reduction_rule(how: Literal["mean", "sum", "max"]) -> Rule:
    """The mean, sum or maximum over time, over features, or both."""

    def rule(
        run: RecordedGraph, result: Any, x: Tensor, dim: Any = None, keepdim: bool = False, dtype: Any = None
    ) -> Any:
        if isinstance(dim, Tensor):
            raise ValueError("only the form with an axis is supported, not that with a second tensor")
        value = run.value(x)
        axes = sorted(axis % x.dim() for axis in ((dim,) if isinstance(dim, int) else dim or range(x.dim())))
        over_time = value.time in _SEQUENCES and value.axis in axes and not keepdim
        features = tuple(run.axis(value, axis, x.dim()) for axis in axes if not over_time or axis != value.axis)
        if (
            how == "mean"
            and features == (-2, -1)
            and x.dim() == value.leading + 3
            and value.time is not TimeLayout.WHOLE
        ):
            value = run.layer("adaptiveavgpool2d", GlobalAvgPool2d(keepdim=keepdim), value)
        elif features and not isinstance(result, Tensor):
            value = run.operation(value, "max", *features, keepdim)
        elif features:
            value = run.operation(value, "amax" if how == "max" else how, features, keepdim)
        if over_time:
            value = (
                run.reduce_time(value, how)
                if how == "max"
                else TensorOrigin(value.node, TimeLayout[how.upper()], value.steps)
            )
        return value if isinstance(result, Tensor) else [value, "cannot convert the position of a maximum"]

    return rule


def _record_reshape(run: RecordedGraph, result: Tensor, x: Tensor, *args: Any, **keywords: Any) -> TensorOrigin:
    """Other features, or the axes of time and batch folded to one or unfolded."""
    before, old, new = run.value(x), x.shape, result.shape
    if before.time is TimeLayout.WHOLE and new == (1, *old):
        return TensorOrigin(before.node, TimeLayout.ALL, 1)
    value, lead = before, before.leading
    folds = len(old) > 1 and new[:1] == (old[0] * old[1],) and new[:2] != old[:2]
    if folds and (before.leading == 2 or (before.time is TimeLayout.WHOLE and old[1] > 1)):
        axis = run.input_time_axis if before.time is TimeLayout.WHOLE else before.axis
        run.note_time_axis(before, axis)
        value, lead = TensorOrigin(before.node, TimeLayout.FOLDED, old[axis], axis), 2
    elif before.time is TimeLayout.FOLDED and new[:2] == _unfold(before, old[0]):
        value = _sequence_value(before.node, before.steps, before.axis)
    elif new[:lead] != old[:lead]:
        raise ValueError("it mixes the axis of the batch with others: keep that axis, as flatten(1) does")
    features = new[value.leading :]
    if features == old[lead:]:
        return value
    if value.time is TimeLayout.WHOLE and len(new) > 2 and new[1] == old[1]:  # axis 1 may be the batch
        if len(old) == 2:
            return run.operation(run.operation(value, "unsqueeze", -1), "unflatten", -1, tuple(new[2:]))
        if len(old) < 5:
            flat = run.operation(value, "flatten", run.axis(value, 2, len(old)))
            return run.operation(flat, "unflatten", -1, tuple(new[2:]))
        features = new[2:]
    part = nn.Flatten() if len(features) == 1 else nn.Unflatten(1, tuple(features))
    return run.layer(type(part).__name__.lower(), part, value)


def _unfold(value: TensorOrigin, size: int) -> tuple[int, int]:
    """The two axes that were folded to one of this size."""
    return (size // value.steps, value.steps) if value.axis else (value.steps, size // value.steps)


def _record_assignment(run: RecordedGraph, result: None, record: Tensor, index: Any, x: Any) -> TensorOrigin:
    """The next time step is written into a tensor for all, as in `spikes[:, t] = x`."""
    indices = _expand_ellipsis(list(index) if isinstance(index, tuple) else [index], record.dim())
    positions = [(axis, i) for axis, i in enumerate(indices) if not (isinstance(i, slice) and i == slice(None))]
    if len(positions) != 1 or type(positions[0][1]) is not int or not isinstance(x, Tensor):
        raise ValueError("only whole time steps can be written into a tensor")
    (axis, step), value = positions[0], run.value(x)
    before = run.value(record) if step else _sequence_value(value.node, 0, axis)
    if (before, value) != (_sequence_value(value.node, step, axis), TensorOrigin(value.node, TimeLayout.STEP, step)):
        raise ValueError("the time steps must be complete and in order: write all of them")
    run.steps = max(run.steps, record.shape[axis])
    return _sequence_value(value.node, step + 1, axis)


def _expand_ellipsis(indices: list[Any], dims: int) -> list[Any]:
    at = next((place for place, i in enumerate(indices) if i is Ellipsis), None)
    return indices if at is None else [*indices[:at], *[slice(None)] * (dims - len(indices) + 1), *indices[at + 1 :]]


def _record_repeat(run: RecordedGraph, result: Tensor, x: Tensor, *args: Any, **keywords: Any) -> TensorOrigin:
    """The same input at all time steps."""
    value = run.value(x)
    once = x[0] if value.time is TimeLayout.ALL and len(x) == 1 else x
    if value.time not in (TimeLayout.WHOLE, TimeLayout.ALL) or result.shape[1:] != once.shape:
        raise ValueError("only the network's input can be repeated, on a new first axis for the time steps")
    return TensorOrigin(value.node, TimeLayout.ALL, len(result))


def _record_index(run: RecordedGraph, result: Tensor, x: Tensor, index: Any) -> TensorOrigin:
    """One time step, or some features. A single position on any axis of the network's input is a time step."""
    value, indices = run.value(x), list(index) if isinstance(index, tuple) else [index]
    if not all(i is None or i is Ellipsis or type(i) is int or isinstance(i, slice) for i in indices):
        raise ValueError("only numbers and slices are supported as indices")
    if None in indices and result.numel() == x.numel():
        return _record_reshape(run, result, x)
    indices, dropped_axes = _expand_ellipsis(indices, x.dim()), 0
    for axis, (i, size) in enumerate(zip(indices, x.shape, strict=False)):
        if isinstance(i, int) and (value.time is TimeLayout.WHOLE or (value.time in _SEQUENCES and axis == value.axis)):
            run.note_time_axis(value, axis)
            run.steps, value = max(run.steps, size), TensorOrigin(value.node, TimeLayout.STEP, i % size)
        elif isinstance(i, int):
            value = run.operation(value, "select", run.axis(value, axis - dropped_axes, x.dim() - dropped_axes), i)
        elif i is None or i.step not in (None, 1):
            raise ValueError("slices with a step, and new axes, are not supported: use a pool, or unsqueeze")
        elif len(part := range(size)[i]) < size:
            value = run.operation(
                value, "narrow", run.axis(value, axis - dropped_axes, x.dim() - dropped_axes), part.start, len(part)
            )
        dropped_axes += isinstance(i, int)
    return value


def _record_unbind(run: RecordedGraph, result: Sequence[Tensor], x: Tensor, dim: int = 0) -> list[TensorOrigin]:
    return [_record_index(run, part, x, (*[slice(None)] * (dim % x.dim()), n)) for n, part in enumerate(result)]


def _record_split(
    run: RecordedGraph, result: Sequence[Tensor], x: Tensor, sizes: Any, dim: int = 0
) -> list[TensorOrigin]:
    value, lengths = run.value(x), [part.shape[dim] for part in result]
    axis = run.axis(value, dim, x.dim())
    return [run.operation(value, "narrow", axis, sum(lengths[:n]), length) for n, length in enumerate(lengths)]


def _record_transpose(run: RecordedGraph, result: Tensor, x: Tensor, dim0: int, dim1: int) -> TensorOrigin:
    order = list(range(x.dim()))
    order[dim0], order[dim1] = order[dim1], order[dim0]
    return _record_permute(run, result, x, order)


def _record_permute(run: RecordedGraph, result: Tensor, x: Tensor, *axes: Any) -> TensorOrigin:
    """Another place for the time steps, or another order of the features."""
    value = run.value(x)
    order = [axis % x.dim() for axis in (axes[0] if isinstance(axes[0], tuple | list) else axes)]
    if value.time is TimeLayout.WHOLE and order[0]:
        run.note_time_axis(value, order[0])
        value = _sequence_value(value.node, len(result), order[0])
    others = [axis for axis in order if axis != value.axis]
    if value.time in _SEQUENCES and others == sorted(others):
        return _sequence_value(value.node, value.steps, order.index(value.axis))
    moved = [place for place, axis in enumerate(order) if axis != place]
    sources = tuple(run.axis(value, order[place], x.dim()) for place in moved)
    return run.operation(value, "movedim", sources, tuple(place - x.dim() for place in moved))


SHAPE_RULES: dict[str, Rule] = {
    **dict.fromkeys(("flatten", "reshape", "reshape_as", "squeeze", "unflatten", "unsqueeze"), _record_reshape),
    **dict.fromkeys(("view", "view_as"), _record_reshape),
    **dict.fromkeys(("expand", "repeat"), _record_repeat),
    **dict.fromkeys(("swapaxes", "transpose"), _record_transpose),
    **dict.fromkeys(("chunk", "split"), _record_split),
    **dict.fromkeys(("amax", "max"), _reduction_rule("max")),
    "mean": _reduction_rule("mean"),
    "sum": _reduction_rule("sum"),
    "mT": lambda run, result, x: _record_transpose(run, result, x, -2, -1),
    "permute": _record_permute,
    "stack": _record_stack,
    "getitem": _record_index,
    "setitem": _record_assignment,
    "unbind": _record_unbind,
}
