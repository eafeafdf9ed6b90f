"""Layers without weights. The host computes them, and a trace does not count them."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence

import torch
import torch.nn.functional as F
from torch import Tensor, nn

from neuro_engine.built_in import mark_engine_module
from neuro_engine.engines.pool import flatten_features, max_pool
from neuro_engine.engines.storage import widen
from neuro_engine.kernels.choice import is_exporting
from neuro_engine.layers.base import TemporalLayer, check_input


def _check_maps(module: nn.Module, x: Tensor, kernel_size: int = 1) -> None:
    """Raise an error unless the input is (T, B, C, H, W) with H and W at least as large as the window."""
    name = type(module).__name__
    check_input(name, x, "C", "H", "W")
    if min(x.shape[3:]) < kernel_size:
        raise ValueError(
            f"{name}: expected H and W of at least kernel_size={kernel_size}, got an input of shape {tuple(x.shape)}"
        )


def _resolve_window(kernel_size: int, stride: int | None, padding: int) -> tuple[int, int]:
    """The stride and the padding of a pool. Raises a ValueError if an argument is out of range."""
    chosen = kernel_size if stride is None else stride
    if kernel_size < 1 or chosen < 1 or not 0 <= 2 * padding <= kernel_size:
        raise ValueError(
            f"expected kernel_size and stride of at least 1, and a padding of at most half of kernel_size, got "
            f"{kernel_size}, {chosen} and {padding}"
        )
    return chosen, padding


def _pool_all_steps(pool: MaxPool2d | AvgPool2d | SumPool2d, x: Tensor, function: Callable[[Tensor], Tensor]) -> Tensor:
    """Apply a function to the maps of all time steps."""
    _check_maps(pool, x, pool.kernel_size - 2 * pool.padding)
    maps = x.flatten(0, 1)
    if not is_exporting() and len(maps) == 1 and maps.is_contiguous(memory_format=torch.channels_last):
        maps = maps[0].permute(1, 2, 0)[None].permute(0, 3, 1, 2)  # torch tells the format by the first stride too
    pooled = function(maps)
    return pooled.view(*x.shape[:2], *pooled.shape[1:])


@mark_engine_module
class MaxPool2d(nn.Module):
    """Maximum over square windows; for spikes it is an OR: (T, B, C, H, W) to (T, B, C, H', W').

    Args:
        kernel_size: side k of a window.
        stride: distance to the next window; None for `kernel_size`, so that the windows do not overlap.
        padding: rows and columns added at each border, at most half of `kernel_size`. They never are the maximum.
    """

    def __init__(self, kernel_size: int, stride: int | None = None, padding: int = 0) -> None:
        super().__init__()
        self.kernel_size = kernel_size
        self.stride, self.padding = _resolve_window(kernel_size, stride, padding)

    def forward(self, x: Tensor) -> Tensor:
        """Pool each time step."""
        window = self.kernel_size, self.stride, self.padding
        if self.stride == self.kernel_size and not self.padding:
            _check_maps(self, x, self.kernel_size)
            return max_pool(x, self.kernel_size)
        return _pool_all_steps(self, x, lambda maps: F.max_pool2d(widen(maps), *window).to(x.dtype))

    def follow(self, values: bool) -> bool:
        """See `PropagatesInputKind`. Spikes stay spikes."""
        return values


@mark_engine_module
class RateMaxPool2d(MaxPool2d, TemporalLayer):
    """A pool that fires as often as the most active neuron of its window. `MaxPool2d` fires whenever any of them does.

    Its output is the increase of the largest number of spikes so far. The arguments are those of `MaxPool2d`.
    """

    def forward(self, x: Tensor) -> Tensor:
        """Pool the sums over time."""
        _check_maps(self, x)
        state = self._variables(x)
        before = state["sums"][None] if state else torch.zeros_like(widen(x[:1]))
        sums = torch.cat([before, widen(x)]).cumsum(0)
        state["sums"] = sums[-1]
        largest = super().forward(sums)
        return (largest[1:] - largest[:-1]).to(x.dtype)


@mark_engine_module
class AvgPool2d(nn.Module):
    """Mean over square windows: (T, B, C, H, W) to values (T, B, C, H', W').

    Args:
        kernel_size: side k of a window.
        stride: distance to the next window; None for `kernel_size`, so that the windows do not overlap.
        padding: zeros added at each border, at most half of `kernel_size`. They are part of the mean.
    """

    def __init__(self, kernel_size: int, stride: int | None = None, padding: int = 0) -> None:
        super().__init__()
        self.kernel_size = kernel_size
        self.stride, self.padding = _resolve_window(kernel_size, stride, padding)

    def forward(self, x: Tensor) -> Tensor:
        """Pool each time step."""
        window = self.kernel_size, self.stride, self.padding
        return _pool_all_steps(self, x, lambda maps: F.avg_pool2d(widen(maps), *window))

    def follow(self, values: bool) -> bool:
        """See `PropagatesInputKind`. A mean counts as values."""
        return True


@mark_engine_module
class SumPool2d(nn.Module):
    """Sum over square windows, for spikes their number: (T, B, C, H, W) to values (T, B, C, H', W').

    Args:
        kernel_size: side k of a window.
        stride: distance to the next window; None for `kernel_size`, so that the windows do not overlap.
        padding: zeros added at each border, at most half of `kernel_size`.
    """

    def __init__(self, kernel_size: int, stride: int | None = None, padding: int = 0) -> None:
        super().__init__()
        self.kernel_size = kernel_size
        self.stride, self.padding = _resolve_window(kernel_size, stride, padding)

    def forward(self, x: Tensor) -> Tensor:
        """Pool each time step."""
        window = self.kernel_size, self.stride, self.padding
        if is_exporting():  # torch's export to ONNX drops `divisor_override`
            return _pool_all_steps(self, x, lambda maps: F.avg_pool2d(widen(maps), *window) * self.kernel_size**2)
        return _pool_all_steps(self, x, lambda maps: F.avg_pool2d(widen(maps), *window, divisor_override=1))

    def follow(self, values: bool) -> bool:
        """See `PropagatesInputKind`. A sum counts as values."""
        return True


@mark_engine_module
class GlobalAvgPool2d(nn.Module):
    """Mean over all pixels of a channel: (T, B, C, H, W) to values (T, B, C), with `keepdim` (T, B, C, 1, 1)."""

    def __init__(self, *, keepdim: bool = False) -> None:
        super().__init__()
        self.keepdim = keepdim

    def extra_repr(self) -> str:
        """The arguments, for `print`."""
        return f"keepdim={self.keepdim}"

    def forward(self, x: Tensor) -> Tensor:
        """Pool each time step."""
        _check_maps(self, x)
        return widen(x).mean((3, 4), self.keepdim)

    def follow(self, values: bool) -> bool:
        """See `PropagatesInputKind`. A mean counts as values."""
        return True


@mark_engine_module
class Flatten(nn.Module):
    """Put all features on one axis: (T, B, ...) to (T, B, F)."""

    def forward(self, x: Tensor) -> Tensor:
        """Flatten all axes but time and batch."""
        return flatten_features(x)

    def follow(self, values: bool) -> bool:
        """See `PropagatesInputKind`. Spikes stay spikes."""
        return values


@mark_engine_module
class JoinSteps(nn.Module):
    """Puts the features of all time steps side by side: (T, B, F) to (1, B, T F)."""

    def forward(self, x: Tensor) -> Tensor:
        """Join the steps of each example."""
        return x.transpose(0, 1).flatten(1).unsqueeze(0)

    def follow(self, values: bool) -> bool:
        """See `PropagatesInputKind`. Spikes stay spikes."""
        return values


@mark_engine_module
class Unflatten(nn.Module):
    """Give the features several axes: (T, B, ...) to (T, B, *shape).

    Args:
        shape: the new axes, for example channels, rows and columns.
    """

    def __init__(self, shape: Sequence[int]) -> None:
        super().__init__()
        self.shape = tuple(shape)

    def forward(self, x: Tensor) -> Tensor:
        """Reshape all axes but time and batch.

        Raises:
            ValueError: if the number of features is not that of the shape.
        """
        if x.dim() < 3 or math.prod(x.shape[2:]) != math.prod(self.shape):
            raise ValueError(f"Unflatten: expected the features of {self.shape} at each step, got {tuple(x.shape)}")
        return x.reshape(*x.shape[:2], *self.shape)

    def follow(self, values: bool) -> bool:
        """See `PropagatesInputKind`. Spikes stay spikes."""
        return values


@mark_engine_module
class Vote(nn.Module):
    """Mean over groups of neighbouring neurons that stand for the same class: (T, B, C k) to values (T, B, C).

    Args:
        voters: neurons k of each class.
    """

    def __init__(self, voters: int = 10) -> None:
        super().__init__()
        self.voters = voters

    def forward(self, x: Tensor) -> Tensor:
        """Average each group.

        Raises:
            ValueError: if the number of neurons is not a multiple of `voters`.
        """
        check_input("Vote", x, "I")
        if x.shape[2] % self.voters:
            raise ValueError(f"Vote: expected a multiple of {self.voters} neurons, got {tuple(x.shape)}")
        return widen(x).view(*x.shape[:2], -1, self.voters).mean(3)

    def follow(self, values: bool) -> bool:
        """See `PropagatesInputKind`. A mean counts as values."""
        return True


@mark_engine_module
class Dropout(nn.Module):
    """In training, set random features of each sample to 0, the same ones at all time steps.

    Args:
        p: probability that a feature is set to 0, at least 0.0 and below 1.0.
        scaled: True divides the other features by 1 - p. This keeps the mean, but the output is then values, which cost
            more on the chip than spikes. With False spikes stay spikes, but in evaluation the next layer gets
            1 / (1 - p) times as many.

    Raises:
        ValueError: if `p` is out of range.
    """

    _counts_spikes = False

    def __init__(self, p: float = 0.5, *, scaled: bool = True) -> None:
        super().__init__()
        if not 0.0 <= p < 1.0:
            raise ValueError(f"expected a probability p of at least 0 and below 1, got {p!r}")
        self.p, self.scaled = p, scaled

    def forward(self, x: Tensor) -> Tensor:
        """Draw a mask and apply it."""
        if not self.training or not self.p:
            return x
        return x * self._draw_factors(x.shape, x.dtype).to(x.device).movedim(-1, min(2, x.dim() - 1))

    def _draw_factors(self, shape: Sequence[int], dtype: torch.dtype) -> Tensor:
        """For an input (T, B, C, ...), the factors (T or 1, B, ..., C).

        They are drawn on the CPU and in this order, so a seed gives the same ones for any device and memory format.
        """
        mask = self._draw_mask((*shape[:2], *shape[3:], *shape[2:3]), dtype)
        return mask.div_(1.0 - self.p) if self.scaled else mask

    def _draw_mask(self, shape: Sequence[int], dtype: torch.dtype) -> Tensor:
        return torch.empty(1, *shape[1:], dtype=dtype, device="cpu").bernoulli_(1.0 - self.p)

    def follow(self, values: bool) -> bool:
        """See `PropagatesInputKind`. Scaled spikes count as values."""
        return values or (self.scaled and not self._counts_spikes)


@mark_engine_module
class StepDropout(Dropout):
    """A `Dropout` with a new mask at each time step, as torch's has in a converted module."""

    def _draw_mask(self, shape: Sequence[int], dtype: torch.dtype) -> Tensor:
        return torch.rand(shape, dtype=torch.float32, device="cpu").ge_(self.p).to(dtype)  # faster than bernoulli_


def build_module_dropout(p: float, *, each_step: bool) -> Dropout:
    """The dropout of a converted module. Its scaled spikes count as spikes, as they do for the meter."""
    dropout = StepDropout(p) if each_step else Dropout(p)
    dropout._counts_spikes = True  # a chip can put their common factor into the weights
    return dropout


@mark_engine_module
class Operation(nn.Module):
    """A method of tensors, as in `Operation("softmax", -1)`. Count axes from the end, and leave time and batch alone.

    Args:
        method: the method's name.
        arguments: its arguments.

    Raises:
        ValueError: if tensors have no such method.
    """

    _KEEP_SPIKES = (
        "max",
        "amax",
        "flatten",
        "movedim",
        "narrow",
        "select",
        "transpose",
        "unflatten",
        "unfold",
        "unsqueeze",
    )

    def __init__(self, method: str, *arguments: object) -> None:
        super().__init__()
        if not hasattr(Tensor, method):
            raise ValueError(f"torch.Tensor has no method {method!r}")
        self.method, self.arguments = method, arguments

    def forward(self, x: Tensor) -> Tensor:
        """Call the method. Of values and their positions, it returns the values."""
        result: Tensor | tuple[Tensor, ...] = getattr(x if self.method in self._KEEP_SPIKES else widen(x), self.method)(
            *self.arguments
        )
        return result if isinstance(result, Tensor) else result[0]

    def follow(self, values: bool) -> bool:
        """See `PropagatesInputKind`. Spikes stay spikes if they are only moved or selected."""
        return values or self.method not in self._KEEP_SPIKES

    def extra_repr(self) -> str:
        """The arguments, for `print`."""
        return ", ".join(map(repr, (self.method, *self.arguments)))
