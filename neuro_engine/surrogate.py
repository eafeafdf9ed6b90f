"""Surrogate gradients of the spike: BP uses them instead of the derivative of a step function.

With x = h - threshold, each one but `straight_through` is a bump around 0. Its area is 1, except for the fast sigmoid,
before it is multiplied by the surrogate's `factor`.
Rectangle and triangle are exactly zero outside their width, which lets BP and WG skip work.
The others are never zero.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass

import torch
from torch import Tensor


def _rectangle(x: Tensor, scale: float) -> Tensor:
    return (x.abs() < 0.5 / scale).to(x.dtype).mul_(scale)


def _triangle(x: Tensor, scale: float) -> Tensor:
    return x.abs().neg_().add_(scale).clamp_(min=0.0).mul_(1.0 / scale**2)


def _sigmoid(x: Tensor, scale: float) -> Tensor:
    s = torch.sigmoid(x.abs().mul_(-scale))  # for large positive arguments 1 - s would be rounded to 0
    return scale * s * (1 - s)


def _atan(x: Tensor, scale: float) -> Tensor:
    return (x * (math.pi / 2 * scale)).square_().add_(1.0).reciprocal_().mul_(scale / 2)


def _fast_sigmoid(x: Tensor, scale: float) -> Tensor:
    return x.abs().mul_(scale).add_(1.0).square_().reciprocal_()


def _erf(x: Tensor, scale: float) -> Tensor:
    return (x * scale).square_().neg_().exp_().mul_(scale / math.sqrt(math.pi))


_DERIVATIVES: dict[str, Callable[[Tensor, float], Tensor]] = {
    "rectangle": _rectangle,
    "triangle": _triangle,
    "sigmoid": _sigmoid,
    "atan": _atan,
    "fast_sigmoid": _fast_sigmoid,
    "erf": _erf,
    "straight_through": torch.full_like,
}


@dataclass(frozen=True, slots=True)
class Surrogate:
    """A surrogate gradient: its family, that family's one parameter, and a factor.

    Attributes:
        name: `rectangle`, `triangle`, `sigmoid`, `atan`, `fast_sigmoid`, `erf` or `straight_through`.
        scale: the family's parameter: height, width or slope, see the functions of the same names.
        factor: multiplies the gradient, as the dampening of 0.3 in Bellec et al. 2018 does.
    """

    name: str
    scale: float
    factor: float = 1.0

    def __post_init__(self) -> None:
        if self.name not in _DERIVATIVES:
            raise ValueError(f"unknown surrogate {self.name!r}; use one of {sorted(_DERIVATIVES)}")
        if self.scale <= 0:
            raise ValueError(f"expected a scale above 0 for {self.name}, got {self.scale!r}")
        if not self.factor > 0:
            raise ValueError(f"expected a factor above 0 for {self.name}, got {self.factor!r}")

    def derivative(self, x: Tensor) -> Tensor:
        """The surrogate gradient at x = h - threshold. Same shape and type as `x`, computed in at least float32."""
        wide = x.to(torch.promote_types(x.dtype, torch.float32))
        slope = _DERIVATIVES[self.name](wide, self.scale)
        return (slope if self.factor == 1 else slope.mul_(self.factor)).to(x.dtype)


def rectangle(height: float = 1.0) -> Surrogate:
    """`height` where |x| < 1 / (2 height), exactly 0 elsewhere (Wu et al. 2018, STBP)."""
    return Surrogate("rectangle", height)


def triangle(width: float = 1.0) -> Surrogate:
    """max(0, width - |x|) / width^2: exactly 0 beyond `width` (Bellec et al. 2018)."""
    return Surrogate("triangle", width)


def sigmoid(slope: float = 4.0) -> Surrogate:
    """Derivative of the logistic function with the slope `slope`."""
    return Surrogate("sigmoid", slope)


def atan(slope: float = 2.0) -> Surrogate:
    """(slope/2) / (1 + (pi/2 slope x)^2), the default family of SpikingJelly (Fang et al. 2021)."""
    return Surrogate("atan", slope)


def fast_sigmoid(slope: float = 25.0) -> Surrogate:
    """1 / (1 + slope |x|)^2, as in snnTorch (Zenke and Ganguli 2018). Its height is 1 and its area is 2 / slope.

    It is not snnTorch's default surrogate: that is `atan()` with the same slope of 2.
    """
    return Surrogate("fast_sigmoid", slope)


def erf(slope: float = 2.0) -> Surrogate:
    """A Gaussian, slope / sqrt(pi) exp(-(slope x)^2): the default of SpikingJelly's LSTM and GRU."""
    return Surrogate("erf", slope)


def straight_through(height: float = 1.0) -> Surrogate:
    """`height` everywhere (Bengio et al. 2013)."""
    return Surrogate("straight_through", height)
