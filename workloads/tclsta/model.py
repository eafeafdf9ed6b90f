"""The network: two spiking backbones on the core group, and heads on the host."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import dataclass
from itertools import takewhile
from typing import Literal

import torch
import torch.nn.functional as F
from torch import Tensor, nn

from neuro_engine.engines.storage import widen
from neuro_engine.layers import Chain, MaxPool2d, SpikingConv2d, follow
from neuro_engine.models import MODELS, assemble
from neuro_engine.models.topology import Block, Conv, Pool, scale_width
from neuro_engine.network import SpikingNetwork
from neuro_engine.neuron import LIF
from neuro_engine.surrogate import triangle
from workloads.tclsta.collaboration import CollaborationHead, Verdict
from workloads.tclsta.heads import StreamHeads, StreamView
from workloads.tclsta.settings import Collaboration, Neuron, Settings
from workloads.tclsta.stages import Clock, Stage

FRAME_CHANNELS, EVENT_CHANNELS = 1, 2
"""Channels of an input: first the frame, then its ON and OFF events."""
Published = Callable[[int, bool], Chain]


class RectifiedConv2d(SpikingConv2d):
    """A spiking convolution without neurons: the same parameters and current, followed by a ReLU."""

    def forward(self, x: Tensor) -> Tensor:
        """Map the input (T, B, C, H, W) to values (T, B, C', H', W'), frame by frame."""
        return F.relu(self.current(x))

    def follow(self, values: bool) -> bool:
        """See `PropagatesInputKind`. The output is values."""
        super().follow(values)
        return True


def backbone(inputs: int, channels: int, leak: float, *, analog: bool, neuron: Neuron = "lif") -> Chain:
    """Build three convolutions with pools: (T, B, I, S, S) to spikes or values (T, B, 3 C, S // 8, S // 8).

    Args:
        inputs: channels I of a frame.
        channels: channels C of the first convolution.
        leak: fraction of a membrane's potential that is left after one frame.
        analog: True if the input is values. Events are spikes and need no multiplications.
        neuron: "lif" for spiking neurons, "relu" for the same network with values.
    """
    convolution = SpikingConv2d if neuron == "lif" else RectifiedConv2d
    layers: OrderedDict[str, nn.Module] = OrderedDict()
    for n in (1, 2, 3):
        layers[f"conv{n}"] = convolution(
            inputs,
            n * channels,
            3,
            padding=1,
            neuron=LIF(leak=leak),
            surrogate=triangle(),
            analog_input=analog and n == 1,
        )
        layers[f"pool{n}"] = MaxPool2d(2)
        inputs = n * channels
    return Chain(layers)


def published_backbone(settings: Settings, leak: float, inputs: int, analog: bool) -> Chain:
    """The layers of `settings.model` whose output is a map."""
    maps = takewhile(lambda layer: isinstance(layer, Conv | Block | Pool), MODELS[settings.model].layers)
    layers = scale_width(list(maps), settings.width)
    return assemble(
        layers, channels=inputs, side=settings.size, norm=settings.norm, leak=leak, analog_input=analog
    ).layers


class Backbones(nn.Module):
    """Both backbones, each with its own channels of the input.

    Args:
        channels: channels of a backbone's first convolution.
        leak: fraction of a membrane's potential that is left after one frame.
        flow: True if the motion stream gets optical flow, not events.
        neuron: see `backbone`.
        published: builds other backbones, from the channels of their input and whether it is values.

    Attributes:
        features: channels of the output.
    """

    replayable = True

    def __init__(
        self, channels: int, leak: float, *, flow: bool, neuron: Neuron, published: Published | None = None
    ) -> None:
        super().__init__()
        self.static, self.motion = (
            published(inputs, analog) if published else backbone(inputs, channels, leak, analog=analog, neuron=neuron)
            for inputs, analog in ((FRAME_CHANNELS, True), (EVENT_CHANNELS, flow))
        )
        self.features = [len(layer.weight) for layer in self.static.modules() if isinstance(layer, SpikingConv2d)][-1]
        self._flow = flow

    def side(self, size: int) -> int:
        """Rows and columns of the output, from those of a frame."""
        for name, layer in self.static.named_modules():
            if isinstance(layer, MaxPool2d):
                size //= 2
            elif isinstance(layer, SpikingConv2d) and "shortcut" not in name:
                size = -(-size // layer.synapse.stride)
        return size

    def forward(self, x: Tensor) -> Tensor:
        """Map (T, B, 3, S, S) to spikes (2, T, B, C, H, W). Those of the static stream come first."""
        frames, events = x.split((FRAME_CHANNELS, EVENT_CHANNELS), 2)
        return torch.stack((self.static(frames.contiguous()), self.motion(events.contiguous())))

    def follow(self, values: bool) -> bool:
        """See `PropagatesInputKind`. Frames and flow are values, events are spikes. The output counts as spikes."""
        follow(self.static, True)
        follow(self.motion, self._flow)
        return False


class Heads(nn.Module):
    """All parts that the host computes.

    Args:
        static: heads of the static stream.
        motion: heads of the motion stream.
        collaboration: head that combines them.
    """

    def __init__(self, static: StreamHeads, motion: StreamHeads, collaboration: CollaborationHead) -> None:
        super().__init__()
        self.static, self.motion, self.collaboration = static, motion, collaboration

    def forward(self, maps: Tensor, stage: Stage) -> View:
        """Compute all scores from spikes (2, T, B, C, H, W). Only the parts that the stage trains get gradients."""
        trains = stage.trains_backbones
        static, motion = (
            heads(part, _pass if trains else Tensor.detach)
            for heads, part in zip((self.static, self.motion), widen(maps), strict=True)
        )
        link = _pass if stage is Stage.TOGETHER else Tensor.detach
        verdict = self.collaboration(
            (link(static.features), link(motion.features)),
            # Detached: otherwise each stream would learn to rely on the other through the fusion weights.
            (static.probability.detach(), motion.probability.detach()),
        )
        return View(static, motion, verdict)


def _pass(x: Tensor) -> Tensor:
    return x


@dataclass(frozen=True, slots=True)
class View:
    """The output of the model for a batch."""

    static: StreamView
    motion: StreamView
    verdict: Verdict

    def losses(self, stage: Stage) -> Tensor:
        """Log-probabilities (B, R, K) of the R heads that a stage trains."""
        heads: list[Tensor] = []
        for stream in (self.static, self.motion):
            heads += [stream.connection, stream.saliency] if stage.trains_backbones else []
            heads += [stream.temporal] if stage.trains_temporal else []
        heads += self.verdict.losses if stage.trains_collaboration else []
        return torch.stack(heads, 1)

    @property
    def probability(self) -> Tensor:
        """(B, K): the final score."""
        return self.verdict.probability


class TwoStreams(SpikingNetwork):
    """Both streams and the heads that combine them.

    In training the output is the log-probabilities (B, R, K) of the R heads that the current stage trains. In
    evaluation it is the logarithm (B, K) of the final score.

    Args:
        backbones: the part that runs on the core group.
        heads: the part that runs on the host.
        clock: knows the current stage.
    """

    def __init__(self, backbones: Backbones, heads: Heads, clock: Clock) -> None:
        super().__init__({"backbones": backbones})
        self.heads, self.clock = heads, clock

    def forward(self, x: Tensor) -> Tensor:
        """Run the model on the input (T, B, 3, S, S): a frame, its ON and its OFF events."""
        if not self.training:
            return self.view(x).probability.clamp_min(torch.finfo(torch.float32).tiny).log()
        stage = self.clock.stage
        return self.view(x, stage).losses(stage)

    def view(self, x: Tensor, stage: Stage = Stage.TOGETHER) -> View:
        """Compute all outputs for an input (T, B, 3, S, S). Only the parts that the stage trains get gradients."""
        with nullcontext() if stage.trains_backbones else torch.no_grad():
            maps = self.layers(x)
        view: View = self.heads(maps, stage)
        return view


def build(
    *,
    classes: int,
    channels: int,
    hidden: int,
    leak: float,
    temporal: Literal["lstm", "attention"],
    weighted_pool: bool,
    collaboration: Collaboration,
    clock: Clock,
    flow: bool = False,
    neuron: Neuron = "lif",
    published: Published | None = None,
) -> TwoStreams:
    """Build the network. It gets one frame per time step and keeps its membranes through the whole clip.

    Args:
        classes: classes K.
        channels: channels of a backbone's first convolution.
        hidden: width of the heads.
        leak: fraction of a membrane's potential that is left after one frame. With 0 no state is kept.
        temporal: see `TemporalAttention`.
        weighted_pool: see `StreamHeads`.
        collaboration: see `CollaborationHead`.
        clock: knows the current stage.
        flow: see `Backbones`.
        neuron: see `backbone`.
        published: see `Backbones`.
    """
    # The collaboration is built last, so that all its variants start with the same streams.
    backbones = Backbones(channels, leak, flow=flow, neuron=neuron, published=published)
    features = backbones.features
    static, motion = (
        StreamHeads(features, hidden, classes, temporal=temporal, weighted=weighted_pool) for _ in ("static", "motion")
    )
    heads = Heads(static, motion, CollaborationHead(collaboration, features, hidden, classes, clock))
    return TwoStreams(backbones, heads, clock)
