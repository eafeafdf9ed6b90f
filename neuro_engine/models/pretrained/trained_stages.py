"""Trains the stages of a converted ResNet with one kernel call for each direction."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import torch
from torch import Tensor, nn

from neuro_engine.kernels.native.integer import Step
from neuro_engine.kernels.native.residual import ConvTensors
from neuro_engine.models.pretrained.convolution import ConvertedConv2d
from neuro_engine.models.pretrained.spiking_resnet import round_input
from neuro_engine.models.pretrained.stages import NeedsLayersError, Wiring, suits_one_call
from neuro_engine.models.pretrained.trained_steps import TrainedConvs


def compute_place_moments(maps: Tensor) -> Tensor:
    """(..., 2 C): the means of maps (..., C, H, W) under a ramp from about -1 to 1, across and then down."""
    rows, columns = int(maps.shape[-2]), int(maps.shape[-1])
    moments = []
    for other_axis, length in ((-2, columns), (-1, rows)):
        ramp = torch.arange(1 - length, length, 2, device=maps.device).float()  # whole numbers: exact in any order
        moments.append((maps.sum(other_axis, dtype=torch.float32) * ramp).sum(-1) / (rows * columns * length))
    return torch.cat(moments, -1)


def train_stages_at_once(stages: Sequence[nn.Module], x: Tensor, *, moments: bool = False) -> Tensor | None:
    """The means of `run_stages` side by side (1, B, F), differentiable; None if the layers must run one by one.

    With `moments`, they are followed by `compute_place_moments` of the first stage's output.
    """
    if not torch.is_grad_enabled() or not suits_one_call(x):
        return None
    wiring = _TrainingWiring()
    try:
        _, blocks = wiring.add_stages(stages)
    except (NeedsLayersError, ValueError):  # the layers say better what is wrong
        return None
    means = wiring.convs.run(wiring.steps, round_input(x[0]) if wiring.rounding else x[0], blocks, moments=moments)
    return None if means is None else means[None]


class _TrainingWiring(Wiring):
    """Collects steps with trainable convolutions."""

    def __init__(self) -> None:
        super().__init__()
        self.convs = TrainedConvs()

    def sum_windows(self, source: int, divisor: int) -> int:
        raise NeedsLayersError

    def convolve(
        self, layer: Any, source: int, skip: int | None = None, factors: Tensor | None = None, *, fires: bool = True
    ) -> int:
        self.check(layer)
        if type(layer) is not ConvertedConv2d or layer.observe_input or layer.bias is None or layer.row_scale is None:
            raise NeedsLayersError
        self.convs.add(layer, ConvTensors(layer.weight, layer.row_scale, layer.bias, factors), layer.bias_unit)
        window = layer.weight.shape[2], layer.synapse.stride, layer.synapse.padding
        max_spikes = layer.neuron.max_spikes if fires else 0
        return self._append(Step(source, *window, len(layer.weight), max_spikes=max_spikes, skip=skip), None)
