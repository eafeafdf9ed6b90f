"""The spike with the surrogate gradients of well-known papers. Each takes the membrane minus the threshold."""

import math
from typing import Any

import torch
from torch import Tensor


class _Spike(torch.autograd.Function):
    @staticmethod
    def forward(ctx: Any, excess: Tensor) -> Tensor:
        ctx.save_for_backward(excess)
        return excess.gt(0).float()


class SuperSpike(_Spike):
    """The fast sigmoid of Zenke and Ganguli 2018."""

    @staticmethod
    def backward(ctx: Any, gradient: Tensor) -> Any:
        return gradient / (25 * ctx.saved_tensors[0].abs() + 1) ** 2


class Rectangle(_Spike):
    """As in the code of STBP (Wu et al. 2018), its height is 1 at any width."""

    @staticmethod
    def backward(ctx: Any, gradient: Tensor) -> Any:
        return gradient * (ctx.saved_tensors[0].abs() < 0.3).float()


class Triangle(_Spike):
    """As in the code of TET (Deng et al. 2022)."""

    @staticmethod
    def backward(ctx: Any, gradient: Tensor) -> Any:
        return gradient * (1 - ctx.saved_tensors[0].abs()).clamp(min=0)


class DampenedTriangle(_Spike):
    """As in Bellec et al. 2018."""

    @staticmethod
    def backward(ctx: Any, gradient: Tensor) -> Any:
        return gradient * 0.3 * torch.relu(1 - ctx.saved_tensors[0].abs())


class Gaussian(_Spike):
    """Half of a normal density, as in Yin et al. 2020."""

    @staticmethod
    def backward(ctx: Any, gradient: Tensor) -> Any:
        density = torch.exp(-(ctx.saved_tensors[0] ** 2) / (2 * 0.5**2)) / (0.5 * math.sqrt(2 * math.pi))
        return gradient * 0.5 * density


def fire_through_sigmoid(excess: Tensor) -> Tensor:
    """The spike without an autograd function: it has the value of the step, and the gradient of a sigmoid."""
    soft = torch.sigmoid(4 * excess)
    return ((excess >= 0).to(soft.dtype) - soft).detach() + soft
