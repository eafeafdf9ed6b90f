"""The networks whose speed is measured, each with a batch. All have the default norm and surrogate gradient."""

from __future__ import annotations

import math
import random
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any

import torch
from torch import Tensor, nn

from benchmarks.support.snn.nets import NETS, batch
from neuro_engine import layers
from neuro_engine.calibration import calibrate
from neuro_engine.models import assemble, build_classifier
from neuro_engine.network import SpikingNetwork
from neuro_engine.neuron import LIF, alif
from neuro_engine.surrogate import atan, rectangle, triangle
from workloads import registry
from workloads.data.distortion import normalize_contrast
from workloads.image_classification.datasets import generate_calibration_images
from workloads.tclsta.data.datasets import GeneratedClips
from workloads.tclsta.settings import Settings as ClipSettings

_BUSY_RATE = 0.2
_SEVERAL_SPIKES_RATE = 0.42
"""Spikes of a neuron in a step. About 30 % of the neurons then fire."""


@dataclass(frozen=True, slots=True)
class SpeedCase:
    """A calibrated network, inputs (T, B, ...) and class numbers (B,)."""

    network: SpikingNetwork
    inputs: Tensor
    targets: Tensor


def _make_case(network: SpikingNetwork | Mapping[str, nn.Module], inputs: Tensor, rate: float = 0.1) -> SpeedCase:
    network = network if isinstance(network, SpikingNetwork) else SpikingNetwork(network)
    calibrate(network, inputs[:, :4], rate)
    with torch.no_grad():
        classes = network(inputs[:, :2]).shape[1]
    return SpeedCase(network, inputs, torch.randint(classes, inputs.shape[1:2]))


def _draw_spikes(*shape: int, rate: float = 0.1) -> Tensor:
    return (torch.rand(shape) < rate).float()


def _build_default() -> SpeedCase:
    """What `neurofed run` trains, with the first batch of a worker."""
    workload = registry.load("video-classification")
    task = workload.prepare(workload.settings("small", {}), 0)
    network, first = task.build_model(), next(iter(task.train_batches(0, 2, 1, 0)))
    task.calibrate(network)
    return SpeedCase(network, first.inputs, first.targets)


def _build_events() -> SpeedCase:
    """The preset `events`, with the events of generated clips."""
    workload = registry.load("tclsta")
    settings = workload.settings("events", {"classes": ",".join("abcdefghijk")})
    task: Any = workload.prepare(settings, 0)
    network = task.build_model()
    task.calibrate(network)
    clips = GeneratedClips(ClipSettings(frames=settings.frames, size=settings.size), 1, "calibration")
    events = torch.stack([torch.as_tensor(clip[:, -2:]) for clip, _ in clips.read(range(settings.batch_size))])
    return SpeedCase(network, task.encode(events), torch.arange(settings.batch_size))


def _build_vgg() -> SpeedCase:
    net = NETS[0]
    return _make_case(assemble(net.layers, channels=net.channels, side=net.side), batch(net)[0])


def _build_image_classifier(model: str, classes: int, steps: int) -> SpeedCase:
    pixels = torch.from_numpy(generate_calibration_images(0, 32)[:32]).movedim(3, 1).contiguous().float()
    return _make_case(build_classifier(model, classes), normalize_contrast(pixels).expand(steps, *pixels.shape))


def _build_mlp() -> SpeedCase:
    hidden = {"linear1": layers.SpikingLinear(784, 512), "linear2": layers.SpikingLinear(512, 256)}
    return _make_case({**hidden, "readout": layers.Readout(256, 10)}, _draw_spikes(25, 64, 784))


def _build_recurrent() -> SpeedCase:
    parts = {"recurrent": layers.SpikingRecurrent(700, 256, neuron=LIF(leak=0.9)), "readout": layers.Readout(256, 20)}
    return _make_case(parts, _draw_spikes(100, 32, 700, rate=0.05))


def _build_two_recurrent() -> SpeedCase:
    parts = {
        "recurrent1": layers.SpikingRecurrent(140, 128, neuron=alif()),
        "recurrent2": layers.SpikingRecurrent(128, 128, neuron=LIF(leak=0.9)),
        "readout": layers.Readout(128, 20),
    }
    return _make_case(parts, _draw_spikes(50, 32, 140, rate=_BUSY_RATE), _BUSY_RATE)


def _build_lenet() -> SpeedCase:
    parts = {
        "conv1": layers.SpikingConv2d(1, 6, 5, padding=2, analog_input=True),
        "pool1": layers.AvgPool2d(2),
        "conv2": layers.SpikingConv2d(6, 16, 5),
        "pool2": layers.AvgPool2d(2),
        "flatten": layers.Flatten(),
        "linear1": layers.SpikingLinear(400, 120),
        "linear2": layers.SpikingLinear(120, 84),
        "readout": layers.Readout(84, 10),
    }
    return _make_case(parts, torch.randn(32, 1, 28, 28).expand(4, -1, -1, -1, -1), _BUSY_RATE)


def _build_depthwise() -> SpeedCase:
    parts: dict[str, nn.Module] = {"stem": layers.SpikingConv2d(3, 32, 3, 1, 1, analog_input=True)}
    for n, (inputs, outputs, stride) in enumerate(((32, 64, 1), (64, 128, 2), (128, 128, 2)), 1):
        parts[f"depthwise{n}"] = layers.SpikingConv2d(inputs, inputs, 3, stride, 1, groups=inputs)
        parts[f"pointwise{n}"] = layers.SpikingConv2d(inputs, outputs, 1)
    parts |= {"mean": layers.GlobalAvgPool2d(), "readout": layers.Readout(128, 10)}
    return _make_case(parts, torch.randn(32, 3, 32, 32).expand(4, -1, -1, -1, -1), _BUSY_RATE)


def _build_conv1d() -> SpeedCase:
    parts = {
        "conv1": layers.SpikingConv1d(9, 32, 5, 1, 2, analog_input=True),
        "conv2": layers.SpikingConv1d(32, 64, 5, 2, 2),
        "conv3": layers.SpikingConv1d(64, 128, 5, 2, 2),
        "flatten": layers.Flatten(),
        "readout": layers.Readout(128 * 32, 6),
    }
    return _make_case(parts, torch.randn(8, 32, 9, 128))


def _build_several_spikes(max_spikes: int, steps: int, channels: int, side: int) -> SpeedCase:
    neuron = LIF(reset="soft", max_spikes=max_spikes)
    convs = {f"conv{n}": layers.SpikingConv2d(channels, channels, 3, 1, 1, neuron=neuron) for n in (1, 2, 3)}
    parts = {**convs, "mean": layers.GlobalAvgPool2d(), "flatten": layers.Flatten()}
    shape = steps, 4, channels, side, side
    inputs = _draw_spikes(*shape, rate=0.3) * torch.randint(1, 3, shape)
    convs["conv1"].analog_input = True
    return _make_case({**parts, "readout": layers.Readout(channels, 10)}, inputs, _SEVERAL_SPIKES_RATE)


_BUILDERS: Mapping[str, Callable[[], SpeedCase]] = {
    "default": _build_default,
    "conv3": partial(_build_image_classifier, "conv3", 10, 4),
    "VGG-like": _build_vgg,
    "traffic-signs": partial(_build_image_classifier, "conv3_fc", 43, 2),
    "events": _build_events,
    "MLP": _build_mlp,
    "recurrent": _build_recurrent,
    "two recurrent layers": _build_two_recurrent,
    "LeNet": _build_lenet,
    "depthwise": _build_depthwise,
    "1-D convolutions": _build_conv1d,
    "max_spikes 4": partial(_build_several_spikes, 4, 1, 64, 56),
    "max_spikes 8": partial(_build_several_spikes, 8, 2, 256, 14),
}


def build_case(name: str) -> SpeedCase:
    """Build a network by its name, the same at every call."""
    torch.manual_seed(0)
    return _BUILDERS[name]()


_NEURONS = (
    LIF(),
    LIF(leak=0.9, reset="soft"),
    LIF(detach_reset=False),
    LIF(reset="soft", max_spikes=4),
    LIF(learn_threshold=True),
    LIF(learn_leak=True),
    LIF(synapse_leak=0.5),
    alif(),
)


def draw_case(seed: int) -> SpeedCase:
    """A random network: up to three convolutions in one or two dimensions, then up to two fully connected layers."""
    torch.manual_seed(seed)
    draw = random.Random(seed)  # noqa: S311 - no secret
    axes, steps, size = draw.choice((0, 1, 2, 2)), draw.choice((2, 4, 8, 16)), draw.choice((8, 16, 32))
    features = ((draw.choice((100, 400)),), (draw.choice((3, 12)), 96), (draw.choice((2, 3)), 24, 24))[axes]
    analog = draw.random() < 0.5
    inputs = torch.randn(steps, size, *features) if analog else _draw_spikes(steps, size, *features)
    parts: dict[str, nn.Module] = {}

    def draw_options() -> dict[str, Any]:
        return {
            "norm": draw.choice(("weight", "weight", "batch", "none")),
            "neuron": draw.choice(_NEURONS),
            "surrogate": draw.choice((triangle(), triangle(), rectangle(), atan())),
            "analog_input": analog and not parts,
        }

    def find_shape() -> torch.Size:
        with torch.no_grad():
            return nn.Sequential(*parts.values())(inputs[:, :2]).shape[2:]  # type: ignore[no-any-return]

    for n in range(draw.randint(1, 3) if axes else 0):
        conv, kernel = (layers.SpikingConv1d, layers.SpikingConv2d)[axes - 1], draw.choice((3, 3, 5))
        window = kernel, draw.choice((1, 1, 2)), kernel // 2
        parts[f"conv{n}"] = conv(find_shape()[0], draw.choice((16, 24, 32, 64, 96)), *window, **draw_options())
        if axes == 2 and find_shape()[1] > 3 and (pool := draw.choice((layers.MaxPool2d, layers.AvgPool2d, None))):
            parts[f"pool{n}"] = pool(2)
    hidden = [draw.choice((layers.SpikingLinear, layers.SpikingRecurrent)) for _ in range(draw.randint(not axes, 2))]
    if axes:
        parts["flatten"] = layers.Flatten()
    for n, linear in enumerate(hidden):
        parts[f"linear{n}"] = linear(math.prod(find_shape()), draw.choice((64, 128, 200, 512)), **draw_options())
    return _make_case({**parts, "readout": layers.Readout(math.prod(find_shape()), 10)}, inputs)
