"""Random small networks of all that one kernel call takes."""

import random

import numpy as np
import torch
from torch import nn

from neuro_engine import layers
from neuro_engine.layers.shaping import StepDropout
from neuro_engine.layers.step_norm import StepBatchNorm
from neuro_engine.network import SpikingNetwork
from neuro_engine.neuron import LIF
from neuro_engine.surrogate import atan, sigmoid, triangle

CHANNELS = (2, 3, 6, 16, 20, 40, 70)
NEURONS = (
    LIF(),
    LIF(0.9, 0.7, 0.6, "soft"),
    LIF(reset="none"),
    LIF(reset="soft", reset_by=0.4, max_spikes=4),
    LIF(reset="soft", learn_threshold=True),
    LIF(learn_leak=True, leak_by_channel=True, decay_input=True),
    LIF(reset="soft", learn_leak=True, reset_after_leak=True),
    LIF(synapse_leak=0.4, adaptation=0.3),
)
SURROGATES = (triangle(), atan(), sigmoid())


@torch.no_grad()
def draw_chain(seed):
    """A network in evaluation mode, and an input. They are the same on each processor."""
    choose, numbers = random.Random(seed).choice, np.random.RandomState(seed)

    def draw(low, high, shape):
        return torch.tensor(numbers.uniform(low, high, shape), dtype=torch.float32)

    x = draw(
        -1, 2, (choose((1, 2, 5, 12)), choose((1, 1, 3)), choose(CHANNELS), *choose(((), (30,), (13, 11), (9, 16))))
    )
    x = choose((x, x[0].expand(x.shape), (x > 1).float()))
    parts = nn.Sequential()

    def find_features():
        return parts.eval()(x[:1, :1]).shape[2:]

    def add(kind, outputs, *window, **options):
        norm = choose(("weight", "none", "batch", "affine"))
        parts.append(kind(find_features()[0], outputs, *window, norm=norm, neuron=choose(NEURONS), **options))

    for _ in range(choose((0, 1, 2, 3, 3)) if x.dim() > 3 else 0):
        convolution = layers.SpikingConv1d if x.dim() == 4 else layers.SpikingConv2d
        window = choose(((3, 1, 1), (3, 2, 1), (2, 1, "same"), (5, 1, 2)))
        channels, *sides = find_features()
        if choose((True, False, False)):
            add(convolution, channels, *window, groups=channels, dilation=choose((1, 2)) if min(sides) > 6 else 1)
        else:
            add(convolution, choose(CHANNELS), *choose((window, window, (1, 1, 0))))
        if x.dim() == 5 and min(find_features()[1:]) > 2:
            pool = choose((layers.MaxPool2d, layers.AvgPool2d, layers.SumPool2d))
            parts.append(
                choose((pool(2), pool(2, 1), pool(3, 2, 1), layers.GlobalAvgPool2d(keepdim=True), nn.Identity()))
            )
    hidden = choose((0, 1, 2)) if parts else 2
    parts.extend([layers.Flatten(), layers.Dropout(scaled=False)])
    for _ in range(hidden):
        add(choose((layers.SpikingLinear, layers.SpikingRecurrent)), choose(CHANNELS[2:]))
    parts.append(layers.Readout(find_features()[0], 5, mean=choose((True, False))))
    for name, values in parts.state_dict().items():
        if "leak" in name:  # torch's sigmoid has other bits on another processor, but at 0 and far from it
            values.copy_(100 * (draw(0, 1, values.shape) > 0.7))
        elif values.dim() > 1:
            values.copy_(draw(-2, 2, values.shape) / values[0].numel() ** 0.5)
        else:
            values.copy_(draw(0.4, 1.3, values.shape))
    network = SpikingNetwork(dict(parts.named_children()))
    network.set_precision(choose(("fp16", "fp16", "fp32")))
    return network.eval(), x


def draw_converted(seed, norms=("batch", "step", "averaged steps", "none")):
    """Layers as conversion leaves them: with dropout, without some biases, and with a last layer that fires."""
    torch.manual_seed(seed)
    choose = random.Random(seed).choice
    sides = choose(((8, 12), (4, 8), (7, 6), (16,), (13,), (3, 2)))
    x = (torch.rand(choose((1, 3, 4)), choose((5, 9)), 2, *sides) < 0.4).float()
    x = choose((x, x.transpose(0, 1).contiguous().transpose(0, 1), x[0].expand(x.shape)))
    parts = nn.Sequential()

    @torch.no_grad()
    def find_features():
        return parts.eval()(x).shape[2:]

    def add(kind, outputs, *window):
        norm, reset = choose(norms), choose(("hard", "soft", "none"))
        neuron = LIF(0.5, choose((0.5, 1.0)), 0.2, reset, choose((True, False)), synapse_leak=choose((0, 0, 0, 0.5)))
        options = {"norm": norm if "step" not in norm else lambda channels, _: StepBatchNorm(channels)}
        layer = kind(find_features()[0], outputs, *window, neuron=neuron, surrogate=choose(SURROGATES), **options)
        if norm == "averaged steps":
            layer.norm.averages_steps = True
        if norm == "none" and choose((True, False)):
            del layer.bias
            layer.register_buffer("bias", torch.zeros(outputs), persistent=False)
        parts.append(layer)

    def add_dropout():
        parts.append(choose((layers.Dropout(0.5), StepDropout(0.25), layers.Dropout(0.0), nn.Identity())))

    for _ in range(0 if sides == (3, 2) else 2):
        add((layers.SpikingConv1d, layers.SpikingConv2d)[len(sides) - 1], choose((16, 32, 48, 5)), 3, 1, 1)
        window = min(choose((2, 2, 2, 3)), *find_features()[1:])
        row_pool = [layers.Operation("unfold", -1, window, window), layers.Operation("max", -1)]
        parts.extend(choose((row_pool if len(sides) == 1 else [layers.MaxPool2d(window)],) * 3 + ([],)))
        add_dropout()
    parts.append(layers.Flatten())
    add(layers.SpikingLinear, choose((16, 21)))
    add_dropout()
    add(layers.SpikingLinear, choose((6, 32)))
    parts.extend(choose(([], [layers.OverTime("sum")], [layers.Vote(2), layers.OverTime()])))
    return SpikingNetwork(dict(parts.named_children())).train(), x
