"""The batch norm of a converted module whose loop over time calls torch's batch norm."""

from __future__ import annotations

import torch
import torch.nn.functional as F
from torch import Tensor

from neuro_engine.built_in import mark_engine_module
from neuro_engine.engines.forward import LayerSpec
from neuro_engine.engines.normalised import run_normalised_layer
from neuro_engine.engines.operand import is_constant
from neuro_engine.engines.storage import widen
from neuro_engine.kernels import native
from neuro_engine.kernels.choice import kernels_of
from neuro_engine.layers.norms import EPSILON, BatchNorm, Norm, require_batch


@mark_engine_module
class StepBatchNorm(BatchNorm):
    """A `BatchNorm` that trains with the statistics of each time step. In evaluation both are the same.

    Attributes:
        averages_steps: True moves the running statistics once in a call, towards the mean of all steps. Otherwise they
            move once for each step.
    """

    averages_steps = False

    def forward(self, current: Tensor) -> Tensor:
        """Normalise the current (T, B, O, ...)."""
        if not self.training:
            return super().forward(current)
        require_batch(current[0, :, 0].numel(), current)
        distinct = current[:1] if is_constant(current) else current
        steps = len(distinct)
        side_by_side = distinct.transpose(0, 1).contiguous().flatten(1, 2)  # the channels of all steps
        weight, bias = (x.to(current.dtype).repeat(steps) for x in (self.weight * self.factor, self.bias))
        mean, variance = torch.zeros_like(bias), torch.zeros_like(bias)
        normal = F.batch_norm(side_by_side, mean, variance, weight, bias, training=True, momentum=1.0, eps=EPSILON)
        self._update_statistics(mean.view(steps, -1), variance.view(steps, -1), len(current))
        return normal.view(len(normal), steps, *current.shape[2:]).transpose(0, 1).expand(current.shape)

    def fire(
        self, x: Tensor, weight: Tensor, spec: LayerSpec, leak: Tensor | None, skip: Tensor | None = None
    ) -> Tensor:
        """See `Norm.fire`. The kernels are called for each step, which pays only for the maps of a convolution."""
        assert skip is None
        has_maps = x.dim() > 3 and kernels_of(x) is native
        if not (self.training and has_maps and self.can_fuse(x, weight, spec, leak)):
            return Norm.fire(self, x, weight, spec, leak)
        gamma, each_step = widen(self.weight) * self.factor, not is_constant(x)
        spikes, mean, variance = run_normalised_layer(
            x, weight, gamma, self.bias, EPSILON, spec, each_step=each_step, leak=leak
        )
        values = spikes[0, :, 0].numel()
        require_batch(values, spikes)
        self._update_statistics(mean, variance * (values / (values - 1)), len(x))
        return spikes

    @torch.no_grad()
    def _update_statistics(self, mean: Tensor, variance: Tensor, steps: int) -> None:
        """Take the statistics (T, O) of the steps, or those that all steps have."""
        if self.averages_steps:
            shares = torch.full((steps,), self.momentum / steps, dtype=torch.float64)
        else:
            shares = self.momentum * (1 - self.momentum) ** torch.arange(steps - 1, -1, -1, dtype=torch.float64)
        for running, now in ((self.running_mean, mean), (self.running_var, variance)):
            running.add_(shares.to(running) @ (now.to(running) - running).expand(steps, -1))


BATCH_NORMS = (BatchNorm, StepBatchNorm)
"""The batch norms whose evaluation is a fixed scale and shift. A user's subclass may compute anything."""
