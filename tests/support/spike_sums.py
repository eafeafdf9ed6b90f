"""Networks whose layers get numbers of spikes, and a count of rate x steps x operations without the meter."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import torch
import torch.nn.functional as F
from torch import nn

import neurofed
from support.own_networks import CLASSES, STEPS, Integer, Sequence

EXAMPLES = 4


class OverTime(nn.Sequential):
    """Layers for (B, ...) that get (T, B, ...)."""

    def forward(self, x):
        return super().forward(x.flatten(0, 1)).unflatten(0, x.shape[:2])


class Apply(nn.Module):
    def __init__(self, function):
        super().__init__()
        self.function = function

    def forward(self, x):
        return self.function(x)


def build_conv(inputs, outputs):
    return OverTime(nn.Conv2d(inputs, outputs, 3, padding=1), nn.BatchNorm2d(outputs))


class SewBlock(nn.Module):
    def __init__(self, channels):
        super().__init__()
        self.body = nn.Sequential(build_conv(channels, channels), Sequence())

    def forward(self, x):
        return x + self.body(x)


def build_classifier(channels):
    return OverTime(nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(channels, CLASSES))


def build_pooled_vgg(pool=lambda: nn.AvgPool2d(2), neurons=Sequence):
    layers = [build_conv(2, 8), neurons(), OverTime(pool()), build_conv(8, 16), neurons(), OverTime(pool())]
    return nn.Sequential(*layers, build_conv(16, 16), neurons(), build_classifier(16))


def build_sew(after=nn.Identity):
    return nn.Sequential(build_conv(2, 8), Sequence(), SewBlock(8), SewBlock(8), after(), build_conv(8, 4), Sequence())


def build_integer(after=nn.Identity):
    amplify = Apply(lambda x: 2 * x)
    return nn.Sequential(build_conv(2, 8), amplify, Integer(), after(), build_conv(8, 8), Integer(), after())


def draw_frames():
    return torch.rand(STEPS, EXAMPLES, 2, 14, 14)


def draw_binned_events():
    return torch.poisson(0.3 * draw_frames())


@dataclass(frozen=True)
class SpikeSum:
    """`spike` is the value of one spike in the inputs of all layers but the first."""

    build: Callable[[], nn.Module]
    draw: Callable[[], torch.Tensor] = draw_frames
    spike: float = 1.0

    def compare(self) -> tuple[Any, float, float]:
        """The meter after a prediction, and the additions and multiply-adds of one example by hooks on the layers."""
        torch.manual_seed(0)
        network, inputs, calls = self.build(), self.draw(), []
        for layer in network.modules():
            if isinstance(layer, nn.Conv2d | nn.Linear):
                layer.register_forward_hook(lambda layer, given, output: calls.append((layer, given[0], output)))
        with neurofed.meter(network) as meter, meter.batch(examples=EXAMPLES, steps=STEPS), torch.no_grad():
            network(inputs)
        additions = multiply_adds = 0.0
        for place, (layer, x, output) in enumerate(calls):
            ones = torch.ones_like(layer.weight, dtype=torch.float64)
            spikes = x.double().abs() / (self.spike if place else 1)
            if not place and self.draw is draw_frames:
                multiply_adds += output.numel() * ones[0].numel()
            elif isinstance(layer, nn.Linear):
                additions += float(F.linear(spikes, ones).sum())
            else:
                additions += float(F.conv2d(spikes, ones, None, layer.stride, layer.padding).sum())
        return meter, additions / EXAMPLES, multiply_adds / EXAMPLES


SPIKE_SUMS = {
    "average pools": SpikeSum(build_pooled_vgg),
    "overlapping pools": SpikeSum(lambda: build_pooled_vgg(lambda: nn.AvgPool2d(3, 2, 1, count_include_pad=False))),
    "pools of scaled spikes": SpikeSum(
        lambda: build_pooled_vgg(neurons=lambda: nn.Sequential(Sequence(), Apply(lambda x: 0.37 * x))), spike=0.37
    ),
    "SEW sums": SpikeSum(build_sew),
    "binned events": SpikeSum(build_sew, draw_binned_events),
    "integer spikes": SpikeSum(build_integer),
    "integer spikes over 4": SpikeSum(lambda: build_integer(lambda: Apply(lambda x: x / 4)), spike=0.25),
    "pools of integer spikes": SpikeSum(lambda: build_pooled_vgg(neurons=Integer)),
}
