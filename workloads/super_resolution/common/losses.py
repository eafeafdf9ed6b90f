"""Losses that need no teacher. Errors are in units of v, the variance of an image's missing detail."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

import torch
import torch.nn.functional as F
from torch import Tensor

from neuro_engine.device import build_like
from workloads.super_resolution.photos.latent import RESIDUAL_VARIANCE

ERROR_FLOOR = 0.01
"""In units of v. A blank patch has almost no error, and would have an unbounded weight in a loss of the PSNR."""
_LUMA = (0.299, 0.587, 0.114)
_LUMA_SHARE = 0.75
"""The eye sees errors of luma far better than those of colour."""


def measure_luma_errors(z: Tensor, target: Tensor) -> Tensor:
    """The mean squared error of each patch in units of v, in which luma counts most."""
    error = (z - target).unflatten(1, (3, -1)).flatten(2)
    luma = (error * build_like(error, torch.tensor, _LUMA)[:, None]).sum(1)
    mixed: Tensor = error.square().mean((1, 2)).lerp(luma.square().mean(1), _LUMA_SHARE) / RESIDUAL_VARIANCE
    return mixed


def luma_psnr_loss(z: Tensor, target: Tensor) -> Tensor:
    """Falls as the patches' mean PSNR rises, by the errors of `measure_luma_errors`."""
    return torch.log1p(measure_luma_errors(z, target) / ERROR_FLOOR).mean()


@dataclass(frozen=True, slots=True)
class ReportingLoss:
    """A loss with the gradient of `objective`, whose value is the mean squared error of the pixels, with white at 1.

    The objectives are logarithms or sums of terms, whose values cannot be compared with an error on test images.
    """

    objective: Callable[..., Tensor]
    get_originals: Callable[[Tensor], Tensor]

    def __call__(self, z: Tensor, targets: Tensor, *others: Tensor) -> Tensor:
        """For the network's output in the latent."""
        objective = self.objective(z, targets, *others)
        error = F.mse_loss(z.detach().float().clamp(-1, 1) / 2, self.get_originals(targets).float() / 2)
        return objective - objective.detach() + error
