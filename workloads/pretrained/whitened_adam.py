"""Adam for a converted backbone, in the coordinates of centred and whitened inputs.

The conversion has folded the batch norms into the weights. So all inputs of a layer are positive and correlated, and
one of Adam's steps moves every current in the same direction. Small steps then learn little, and large ones destroy the
features. In whitened coordinates (Desjardins et al., NIPS 2015) a step changes the currents evenly. The network stays
as it is, so updates are averaged as usual. The host does the whitening, which the modelled cost leaves out.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn
from torch.optim import Optimizer
from torch.optim.adam import adam

from neuro_engine.models.pretrained.convolution import ConvertedConv2d
from neuro_engine.models.pretrained.trainable import InputMoments

_DAMPING = 0.1
"""Added to each variance, in units of their mean, so that directions without signal stay small."""
_BIAS_LR_FACTOR = 10.0
HEAD_LR_FACTOR = 7.0
_WARM_UP_STEPS = 4
"""The optimizer is new in each round, and its first steps know no variances."""
_BETAS, _EPSILON = (0.9, 0.99), 1e-12
_MIN_VARIANCE = 1e-6


class _Basis(NamedTuple):
    """The coordinates of a convolution's input: its mean (I,), a symmetric matrix (I, I), and its usual deviation."""

    conv: ConvertedConv2d
    mean: Tensor
    whitening: Tensor
    std: float

    @classmethod
    def fit(cls, conv: ConvertedConv2d, moments: InputMoments) -> _Basis:
        variance = max(float(moments.covariance.diagonal().mean()), _MIN_VARIANCE)
        values, axes = torch.linalg.eigh(moments.covariance.double() / variance)
        gains = (values.clamp_min(0) + _DAMPING).rsqrt()
        gains /= gains.square().mean().sqrt()
        return cls(conv, moments.mean, (axes * gains @ axes.T).float(), variance**0.5)


class WhitenedAdam(Optimizer):
    """Trains converted convolutions, and other parameters with plain Adam at a higher rate.

    Args:
        convs: each convolution, with the moments of its input.
        head: the other parameters.
        lr: the learning rate of the convolutions' weights.
        weight_decay: decoupled, as in AdamW.
        head_lr_factor: the learning rate of `head`, relative to `lr`.
    """

    def __init__(
        self,
        convs: Iterable[tuple[ConvertedConv2d, InputMoments]],
        head: Iterable[nn.Parameter],
        lr: float,
        weight_decay: float = 0.0,
        head_lr_factor: float = HEAD_LR_FACTOR,
    ) -> None:
        self._bases = [_Basis.fit(conv, moments) for conv, moments in convs]
        groups: list[dict[str, Any]] = [
            {"params": [p for basis in self._bases for p in basis.conv.parameters()]},
            {"params": list(head), "lr": lr * head_lr_factor},
        ]
        super().__init__(groups, {"lr": lr, "weight_decay": weight_decay})
        self._steps = 0

    @torch.no_grad()
    def step(self, closure: Callable[[], Any] | None = None) -> Any:
        """Update the parameters that have gradients."""
        with torch.enable_grad():
            loss = closure() if closure else None
        self._steps += 1
        warm_up = min(1.0, self._steps / _WARM_UP_STEPS)
        for group in (group for group in self.param_groups if group["weight_decay"]):
            for parameter in (p for p in group["params"] if p.grad is not None):
                parameter.mul_(1 - warm_up * group["lr"] * group["weight_decay"])
        convs, head = self.param_groups
        for basis in self._bases:
            self._update_conv(basis, warm_up * convs["lr"])
        for parameter in head["params"]:
            if parameter.grad is not None:
                parameter.add_(self._compute_change(parameter, parameter.grad, warm_up * head["lr"]))
        return loss

    def _update_conv(self, basis: _Basis, lr: float) -> None:
        weight, bias, row_scale = basis.conv.weight, basis.conv.bias, basis.conv.row_scale
        if bias is None or row_scale is None or weight.grad is None or bias.grad is None:
            return
        outputs, inputs, side, _ = weight.shape
        to_bias = row_scale / basis.conv.bias_unit
        rows = torch.addcmul(weight.grad.movedim(1, 3), bias.grad.view_as(to_bias) * to_bias, basis.mean, value=-1)
        whitened = self._compute_change(weight, rows.reshape(-1, inputs) @ basis.whitening, lr)
        change = (whitened @ basis.whitening).view(outputs, side, side, inputs)
        weight.add_(change.movedim(3, 1))
        # The bias takes back what the new weights add for the mean input
        shift = self._compute_change(bias, bias.grad, lr * _BIAS_LR_FACTOR * basis.std)
        bias.add_(to_bias.flatten() * (shift - change.sum((1, 2)) @ basis.mean))

    def _compute_change(self, parameter: Tensor, gradient: Tensor, lr: float) -> Tensor:
        """Adam's step for a gradient with the parameter's number of elements, in any order."""
        if not (state := self.state[parameter]):
            moments = {name: parameter.new_zeros(parameter.shape) for name in ("exp_avg", "exp_avg_sq")}
            state.update(moments, step=parameter.new_zeros(()))
        change = parameter.new_zeros(parameter.shape)
        adam(
            [change], [gradient.contiguous().view_as(change)], [state["exp_avg"]], [state["exp_avg_sq"]], [],
            [state["step"]], fused=True, amsgrad=False, beta1=_BETAS[0], beta2=_BETAS[1], lr=lr, weight_decay=0.0,
            eps=_EPSILON, maximize=False,
        )  # fmt: skip
        return change.view_as(gradient)
