"""The network: two spiking backbones on the core group, and heads on the host."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import nullcontext
from dataclasses import dataclass, replace
from typing import cast

import torch
from torch import Tensor, nn

from neuro_engine.built_in import mark_workload_module
from neuro_engine.calibration import calibrate
from neuro_engine.engines.storage import widen
from neuro_engine.layers import follow
from neuro_engine.models import BuildOptions, Norm, build_backbone, prepare_input
from neuro_engine.network import SpikingNetwork
from workloads.backbones import DEFAULT_MODEL, choose_video_channels, choose_width
from workloads.tclsta.settings import Collaboration, Neuron, Temporal
from workloads.tclsta.two_streams.collaboration import CollaborationHead, CollaborationOutput
from workloads.tclsta.two_streams.heads import StreamHeads, StreamOutput
from workloads.tclsta.two_streams.stages import Stage, StageClock

MOTION_CHANNELS = 2
"""An input has F + 2 channels: a grey or RGB frame, then its ON and OFF events or its optical flow."""


def split_streams(x: Tensor) -> tuple[Tensor, Tensor]:
    """Split an input (..., F + 2, S, S) into frames and motion."""
    return x[..., :-MOTION_CHANNELS, :, :].contiguous(), x[..., -MOTION_CHANNELS:, :, :].contiguous()


@mark_workload_module
class Backbones(nn.Module):
    """Both backbones, each with its own channels of the input. Pretrained weights are for the static stream.

    Args:
        model: name of the network whose backbone both streams have.
        size: rows and columns of a frame; 0 for the network's usual ones.
        options: width, norm and neurons.
        flow: True if the motion stream gets optical flow. Events are spikes and need no multiplications.
        colour: True if the static stream takes RGB.
    """

    def __init__(self, model: str, size: int, options: BuildOptions, *, flow: bool, colour: bool = False) -> None:
        super().__init__()
        self._channels = choose_video_channels(model, colour=colour)
        self.static, self.motion = (
            build_backbone(model, in_channels=channels, size=size, options=replace(options, analog_input=analog))
            for channels, analog in ((self._channels, True), (MOTION_CHANNELS, flow))
        )
        self._flow = flow

    def forward(self, x: Tensor) -> Tensor:
        """Map (T, B, F + 2, S, S) to spikes (2, T, B, C, H, W). Those of the static stream come first."""
        frames, motion = split_streams(x)
        return torch.stack((self.static(self._prepare_frames(frames)), self.motion(motion)))

    def initialize(self, x: Tensor) -> None:
        """Load pretrained weights, and calibrate all other layers on an input."""
        frames, motion = split_streams(x)
        self.static.initialize(self._prepare_frames(frames))
        calibrate(self.motion, motion)

    def follow(self, values: bool) -> bool:
        """See `PropagatesInputKind`. Frames and flow are values, events are spikes. The output counts as spikes."""
        follow(self.static, True)
        follow(self.motion, self._flow)
        return False

    def _prepare_frames(self, frames: Tensor) -> Tensor:
        frames = prepare_input(frames, self.static.spec.input)
        is_grey = frames.shape[-3] < self._channels  # generated clips are
        return torch.cat([frames] * self._channels, -3) if is_grey else frames


@mark_workload_module
class Heads(nn.Module):
    """All parts that the host computes.

    Args:
        static: heads of the static stream.
        motion: heads of the motion stream.
        collaboration: head that combines them.
    """

    def __init__(self, static: StreamHeads, motion: StreamHeads, collaboration: CollaborationHead) -> None:
        super().__init__()
        self.static = static
        self.motion = motion
        self.collaboration = collaboration

    def forward(self, maps: Iterable[Tensor], stage: Stage) -> ModelOutput:
        """Compute all scores from both streams' spikes (T, B, C, H, W). Only what the stage trains gets gradients."""
        trains = stage.trains_backbones
        static, motion = (
            heads(widen(part), _identity if trains else Tensor.detach)
            for heads, part in zip((self.static, self.motion), maps, strict=True)
        )
        link = _identity if stage is Stage.TOGETHER else Tensor.detach
        fused = self.collaboration(
            (link(static.features), link(motion.features)),
            # Detached: otherwise each stream would learn to rely on the other through the fusion weights.
            (static.probability.detach(), motion.probability.detach()),
        )
        return ModelOutput(static, motion, fused)


def _identity(x: Tensor) -> Tensor:
    return x


@dataclass(frozen=True, slots=True)
class ModelOutput:
    """The output of the model for a batch."""

    static: StreamOutput
    motion: StreamOutput
    fused: CollaborationOutput

    def trained_log_probabilities(self, stage: Stage) -> Tensor:
        """Log-probabilities (B, R, K) of the R heads that a stage trains."""
        heads: list[Tensor] = []
        for stream in (self.static, self.motion):
            heads += [stream.connection, stream.saliency] if stage.trains_backbones else []
            heads += [stream.temporal] if stage.trains_temporal else []
        heads += self.fused.log_probabilities if stage.trains_collaboration else []
        return torch.stack(heads, 1)

    @property
    def probability(self) -> Tensor:
        """(B, K): the final score."""
        return self.fused.probability


@mark_workload_module
class TwoStreams(SpikingNetwork):
    """Both streams and the heads that combine them.

    In training the output is the log-probabilities (B, R, K) of the R heads that the current stage trains. In
    evaluation it is the logarithm (B, K) of the final score.

    Args:
        backbones: the part that runs on the core group.
        heads: the part that runs on the host.
        clock: knows the current stage.
    """

    def __init__(self, backbones: nn.Module, heads: Heads, clock: StageClock) -> None:
        super().__init__({"backbones": backbones})
        self.heads = heads
        self.clock = clock

    @property
    def backbones(self) -> Backbones:
        """The part that runs on the core group."""
        return cast(Backbones, self.layers["backbones"])

    @property
    def static_weight(self) -> Tensor | None:
        """The static stream's share in the fusion, (K,) or (1,). None if there is no fusion."""
        fusion = self.heads.collaboration.fusion
        return None if fusion is None else fusion.static_weight

    def create_blank_maps(self, frames: int, size: int) -> list[Tensor]:
        """Zeros in place of the spikes that the heads get from each stream, for one clip."""
        backbone = self.backbones.static
        side = backbone.spec.map_size(size)
        return 2 * [torch.zeros(frames, 1, backbone.out_channels, side, side)]

    def forward(self, x: Tensor) -> Tensor:
        """Run the model on the input (T, B, F + 2, S, S): frames and their motion."""
        if not self.training:
            return self.compute_outputs(x).probability.clamp_min(torch.finfo(torch.float32).tiny).log()
        stage = self.clock.stage
        return self.compute_outputs(x, stage).trained_log_probabilities(stage)

    def compute_outputs(self, x: Tensor, stage: Stage = Stage.TOGETHER) -> ModelOutput:
        """Compute all outputs for an input (T, B, F + 2, S, S). Only the parts that the stage trains get gradients."""
        with nullcontext() if stage.trains_backbones else torch.no_grad():
            maps = self.layers(x)
        outputs: ModelOutput = self.heads(maps, stage)
        return outputs


def build(
    *,
    classes: int,
    channels: int,
    hidden: int,
    leak: float,
    temporal: Temporal,
    weighted_pool: bool,
    collaboration: Collaboration,
    clock: StageClock,
    flow: bool = False,
    colour: bool = False,
    neuron: Neuron = "lif",
    model: str = DEFAULT_MODEL,
    size: int = 0,
    width: float = 1.0,
    norm: Norm = "weight",
) -> TwoStreams:
    """Build the network. It gets one frame per time step and keeps its membranes through the whole clip.

    Args:
        classes: classes K.
        channels: for `conv3`, channels of the first convolution.
        hidden: width of the heads.
        leak: fraction of a membrane's potential that is left after one frame. With 0 no state is kept.
        temporal: see `TemporalAttention`.
        weighted_pool: see `StreamHeads`.
        collaboration: see `CollaborationHead`.
        clock: knows the current stage.
        flow: see `Backbones`.
        colour: see `Backbones`.
        neuron: "lif" for spiking neurons, "relu" for the same network with values.
        model: see `Backbones`.
        size: see `Backbones`.
        width: for other models than `conv3`, factor on the channels.
        norm: norm of the convolutions.
    """
    options = BuildOptions(width=choose_width(model, channels, width), norm=norm, leak=leak, neuron=neuron)
    backbones = Backbones(model, size, options, flow=flow, colour=colour)
    heads = build_heads(
        backbones.static.out_channels,
        hidden,
        classes,
        temporal=temporal,
        weighted_pool=weighted_pool,
        collaboration=collaboration,
        clock=clock,
    )
    return TwoStreams(backbones, heads, clock)


def build_heads(
    features: int,
    hidden: int,
    classes: int,
    *,
    temporal: Temporal,
    weighted_pool: bool,
    collaboration: Collaboration,
    clock: StageClock,
) -> Heads:
    """Build the heads for maps of so many features. The other arguments are those of `build`."""
    # The collaboration is built last, so that all its variants start with the same streams.
    static, motion = (
        StreamHeads(features, hidden, classes, temporal=temporal, weighted=weighted_pool) for _ in ("static", "motion")
    )
    return Heads(static, motion, CollaborationHead(collaboration, features, hidden, classes, clock))
