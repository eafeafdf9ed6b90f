"""Adam for a converted backbone, in the coordinates of centred and whitened inputs.

The conversion has folded the batch norms into the weights. So all inputs of a layer are positive and correlated, and
one of Adam's steps moves every current in the same direction. Small steps then learn little, and large ones destroy the
features. In whitened coordinates (Desjardins et al., NIPS 2015) a step changes the currents evenly. The network stays
as it is, so updates are averaged as usual. The host does the whitening, which the modelled cost leaves out.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn
from torch.optim import Optimizer
from torch.optim.adam import adam

from neuro_engine.kernels import native
from neuro_engine.kernels.choice import kernels_of
from neuro_engine.kernels.native.weights import put_outputs_last
from neuro_engine.kernels.native.whitened_adam import ConvUpdate, can_update, update_convs
from neuro_engine.models.pretrained.convolution import ConvertedConv2d
from neuro_engine.models.pretrained.trainable import InputMoments
from neuro_engine.replay.updates import UpdateGraph

_DAMPING = 0.1
"""Added to each variance, in units of their mean, so that directions without signal stay small."""
_BIAS_LR_FACTOR = 10.0
HEAD_LR_FACTOR = 7.0
_WARM_UP_STEPS = 4
"""The optimizer is new in each round, and its first steps know no variances."""
_BETAS, _EPSILON = (0.9, 0.99), 1e-12
_MIN_VARIANCE = 1e-6
_MOMENTS = ("exp_avg", "exp_avg_sq")


class _Basis(NamedTuple):
    """The coordinates of a convolution's input.

    Attributes:
        conv: the convolution.
        mean: (I,) of its input.
        std: the input's usual deviation.
        axes: (R, I). Without corrections, they are the whitening.
        corrections: (I, R). The whitening is then the identity plus their product with the axes.
        gain: a factor on the whitening.
    """

    conv: ConvertedConv2d
    mean: Tensor
    std: float
    axes: Tensor
    corrections: Tensor | None = None
    gain: float = 1.0

    @classmethod
    def fit(cls, conv: ConvertedConv2d, moments: InputMoments, rank: int) -> _Basis:
        variance = max(float(moments.covariance.diagonal().mean()), _MIN_VARIANCE)
        values, axes = torch.linalg.eigh(moments.covariance.double() / variance)
        gains = (values.clamp_min(0) + _DAMPING).rsqrt()
        gains /= gains.square().mean().sqrt()
        if not _saves_work(rank, len(values)):
            return cls(conv, moments.mean, variance**0.5, (axes * gains @ axes.T).float())
        gain = float(gains[:-rank].square().mean().sqrt())  # of all axes but those with the largest variances
        largest = axes[:, -rank:].float()
        corrections = largest * (gains[-rank:] / gain - 1).float()
        return cls(conv, moments.mean, variance**0.5, largest.T.contiguous(), corrections.contiguous(), gain)

    def whiten(self, rows: Tensor) -> Tensor:
        """Whiten rows (N, I), but for the gain."""
        along = rows @ self.axes.T
        return along if self.corrections is None else rows.addmm(along, self.corrections.T)


def _saves_work(rank: int, inputs: int) -> bool:
    return 0 < 2 * rank < inputs


def count_whitening_macs(convs: Iterable[ConvertedConv2d], rank: int = 0) -> int:
    """The host's multiply-adds in a step of `WhitenedAdam`. It centres and whitens each gradient and each change."""
    macs = 0
    for conv in convs:
        inputs = conv.layout.inputs
        for_each_weight = 1 + (2 * rank if _saves_work(rank, inputs) else inputs)
        macs += 2 * math.prod(conv.layout.shape) * for_each_weight
    return macs


def _can_fuse(weight: Tensor) -> bool:
    return kernels_of(weight) is native and can_update(weight)


class WhitenedAdam(Optimizer):
    """Trains converted convolutions, and other parameters with plain Adam at its own rate.

    It puts the memory of the convolutions' weights into the order in which the kernels read them.

    Args:
        convs: each convolution, with the moments of its input.
        head: the other parameters.
        lr: the learning rate of the convolutions' weights.
        weight_decay: decoupled, as in AdamW.
        head_lr_factor: the learning rate of `head`, relative to `lr`.
        rank: so many axes of each input are whitened, those of the largest variances; 0 means all.
    """

    def __init__(
        self,
        convs: Iterable[tuple[ConvertedConv2d, InputMoments]],
        head: Iterable[nn.Parameter],
        lr: float,
        weight_decay: float = 0.0,
        head_lr_factor: float = HEAD_LR_FACTOR,
        rank: int = 0,
    ) -> None:
        self._bases = [_Basis.fit(conv, moments, rank) for conv, moments in convs]
        for weight in (basis.conv.weight for basis in self._bases):
            if _can_fuse(weight):
                weight.data = put_outputs_last(weight.data)
        groups: list[dict[str, Any]] = [
            {"params": [p for basis in self._bases for p in basis.conv.parameters()]},
            {"params": list(head), "lr": lr * head_lr_factor},
        ]
        super().__init__(groups, {"lr": lr, "weight_decay": weight_decay})
        self._steps = 0
        self.graph = UpdateGraph()

    @torch.no_grad()
    def step(self, closure: Callable[[], Any] | None = None) -> Any:
        """Update the parameters that have gradients."""
        with torch.enable_grad():
            loss = closure() if closure else None
        self._steps += 1
        warm_up = min(1.0, self._steps / _WARM_UP_STEPS)
        self.graph.run(self, partial(self._update, warm_up), warm_up)
        return loss

    def _update(self, warm_up: float) -> None:
        for group in (group for group in self.param_groups if group["weight_decay"]):
            for parameter in (p for p in group["params"] if p.grad is not None):
                parameter.mul_(1 - warm_up * group["lr"] * group["weight_decay"])
        convs, head = self.param_groups
        self._update_convs(warm_up * convs["lr"])
        for parameter in head["params"]:
            if parameter.grad is not None:
                parameter.add_(self._compute_change(parameter, parameter.grad, warm_up * head["lr"]))

    def _describe_update(self, basis: _Basis, lr: float) -> ConvUpdate | None:
        """None if the convolution has no gradients."""
        weight, bias, row_scale = basis.conv.weight, basis.conv.bias, basis.conv.row_scale
        if bias is None or row_scale is None or weight.grad is None or bias.grad is None:
            return None
        states = self._find_state(weight), self._find_state(bias)
        return ConvUpdate(
            weight, bias, weight.grad, bias.grad, [state[name] for state in states for name in _MOMENTS],
            row_scale.flatten() / basis.conv.bias_unit, basis.mean, basis.axes, basis.corrections,
            rates=(lr * basis.gain, lr * _BIAS_LR_FACTOR * basis.std), step=self._steps,
        )  # fmt: skip

    def _update_convs(self, lr: float) -> None:
        fused = []
        for basis in self._bases:
            if (update := self._describe_update(basis, lr)) is None:
                continue
            if _can_fuse(update.weight):
                fused.append(update._replace(weight_grad=put_outputs_last(update.weight_grad)))
            else:
                self._update_in_torch(basis, update)
        if fused:
            update_convs(fused, _BETAS, _EPSILON)

    def _update_in_torch(self, basis: _Basis, update: ConvUpdate) -> None:
        outputs, inputs, side, _ = update.weight.shape
        of_mean = (update.bias_grad * update.to_bias).view(-1, 1, 1, 1)
        rows = torch.addcmul(update.weight_grad.movedim(1, 3), of_mean, basis.mean, value=-1)
        whitened = self._compute_change(update.weight, basis.whiten(rows.reshape(-1, inputs)), update.rates[0])
        change = basis.whiten(whitened).view(outputs, side, side, inputs)
        update.weight.add_(change.movedim(3, 1))
        # The bias takes back what the new weights add for the mean input
        shift = self._compute_change(update.bias, update.bias_grad, update.rates[1])
        update.bias.add_(update.to_bias * (shift - change.sum((1, 2)) @ basis.mean))

    def _find_state(self, parameter: Tensor) -> dict[str, Tensor]:
        state: dict[str, Tensor] = self.state[parameter]
        if not state:
            state.update(
                {name: parameter.new_zeros(parameter.shape) for name in _MOMENTS}, step=parameter.new_zeros(())
            )
        return state

    def _compute_change(self, parameter: Tensor, gradient: Tensor, lr: float) -> Tensor:
        """Adam's step for a gradient with the parameter's number of elements, in any order."""
        state = self._find_state(parameter)
        change = parameter.new_zeros(parameter.shape)
        adam(
            [change], [gradient.contiguous().view_as(change)], [state["exp_avg"]], [state["exp_avg_sq"]], [],
            [state["step"]], fused=True, amsgrad=False, beta1=_BETAS[0], beta2=_BETAS[1], lr=lr, weight_decay=0.0,
            eps=_EPSILON, maximize=False,
        )  # fmt: skip
        return change.view_as(gradient)
