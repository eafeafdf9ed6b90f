"""Settings and presets of TCLSTA."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from types import MappingProxyType
from typing import Annotated, ClassVar, Literal, TypeAlias

from neuro_engine.models.pretrained import CLIP_BACKBONE, DEFAULT_BACKBONE, DEFAULT_SPIKES, MAX_SPIKES
from neuro_engine.models.pretrained.source import XCLIP_BACKBONE
from neuro_engine.models.topology import Conv, Flatten, Layer, Pool
from workloads.backbone_constants import COLOURS as COLOURS  # noqa: PLC0414 (the folders import only the settings)
from workloads.backbone_constants import HOG as HOG  # noqa: PLC0414 (the folders import only the settings)
from workloads.family import FamilySettings
from workloads.own_data import Layout
from workloads.pretrained.frozen import FrozenFile, Recipe, split_pin
from workloads.pretrained.settings import (
    FROZEN_FILES,
    VIDEO_BACKBONE,
    plan_backbone,
)
from workloads.pretrained.xclip import is_xclip, plan_tower
from workloads.readers.fit import Fit
from workloads.settings import ClassificationSettings, Count, Epochs, NonNegative, PlainText, Range, Rounds

Family: TypeAlias = Literal["two-streams", "motion-only", "events", "pretrained", "fine-tuned", "fused", "loose"]

Collaboration: TypeAlias = Literal["fixed", "global", "per-class", "co-attention", "both"]
"""How the scores of the streams are combined: with equal weights, with one learned weight, with a learned weight per
class, by co-attention, or by co-attention and a learned weight per class."""

Temporal: TypeAlias = Literal["lstm", "attention", "mean"]
"""How the frames are combined: by attention over the outputs of an LSTM, by attention alone, or with equal weights."""

Neuron: TypeAlias = Literal["lif", "relu"]
"""What follows the convolutions of the backbones: spiking neurons, or a ReLU in the same network with values."""

Features: TypeAlias = Literal["coarse", "fine"]
"""How a clip is described beside a backbone. `coarse` is the way of version 0.3."""


@dataclass(frozen=True, kw_only=True)
class Settings(FamilySettings, ClassificationSettings):
    """Settings for `--set workload.KEY=VALUE`. The defaults are those of the preset `small`."""

    family_list: ClassVar[str] = "workloads.tclsta.families:FAMILIES"
    frozen_files: ClassVar[Mapping[str, FrozenFile]] = {
        "backbone": replace(FROZEN_FILES["backbone"], applies=lambda value: value not in ("", HOG)),
        "frozen_backbone": FrozenFile(
            "workloads.tclsta.settings:plan_frozen_backbone", ("spikes",), applies=lambda value: value not in ("", HOG)
        ),
    }

    family: Family = "two-streams"
    """The kind of network. The preset names it, and settings such as `backbone` switch to another one."""
    rounds: Rounds = 18
    local_epochs: Epochs = 2
    batch_size: Count = 10
    lr: NonNegative = 5e-3
    data: Literal[
        "actions12", "actions24", "actions42", "nmnist", "dvs-gesture", "ucf101", "hmdb51", "ucf50", "olympic", "own"
    ] = "actions12"
    """`actions12`, `actions24`, `actions42`: generated clips of moving digits with that many classes. `own`: each
    worker's local data (`--data`). All others: event recordings or video clips in `folder`."""
    classes: str = ""
    """For data `own`: names of the classes, separated by commas. Empty means all that the workers have."""
    sensor: PlainText = ""
    """For data `own`: size of the sensor, such as 640x480 (columns x rows), for recordings that do not contain it."""
    cameras: Annotated[int, Range(1, 1000)] = 1
    """For moving digits: number of cameras, which record the clips in turn. Several cameras differ from each other.
    With the partition `group`, a worker gets all clips of one camera."""
    distractors: Annotated[int, Range(0, 9)] = 0
    """For moving digits: number of small nines that cross a clip. Nines belong to no class."""
    shake: Annotated[int, Range(0)] = 0
    """For moving digits: largest shift of a frame by camera shake, in pixels."""
    noise: NonNegative = 0.0
    """For moving digits: standard deviation of additional noise. White is 1."""
    drops: Annotated[float, Range(0.0, 1.0)] = 0.0
    """For moving digits: fraction of the frames that are lost and therefore black."""
    split: Annotated[int, Range(1, 99)] = 1
    """For video clips: number of the data set's official split. For UCF50, the group that is the test set."""
    motion: Literal["events", "dis", "farneback", "tvl1"] = "events"
    """For video clips: input of the motion stream, either events as spikes or a method of optical flow."""
    cache: str = ""
    """For published clips: a folder without size limit for decoded frames and motion. Empty means the usual cache."""
    folder: str = ""
    """Folder with the data set: with `Train` and `Test` (N-MNIST) or `trials_to_train.txt` (DVS-Gesture)."""
    train_clips: Count = 1200
    """Number of training clips of the whole federation. Recordings are all used."""
    test_clips: Count = 480
    """Number of test clips. Recordings are all used."""
    frames: Annotated[int, Range(2)] = 8
    """Number of frames in a clip, and of time steps of the network."""
    size: Annotated[int, Range(16)] = 24
    """Rows and columns of a frame, in pixels."""
    fit: Fit = "stretch"
    """How a frame of a video becomes square. `crop` cuts off its ends, `pad` adds black bars, `stretch` distorts."""
    colour: bool = False
    """Whether the network sees videos in RGB instead of grey. A network with a fixed input decides this itself."""
    model: PlainText = "conv3"
    """The network whose backbone each stream has, one of `neuro_engine.models.backbone_names()`."""
    streams: Literal["both", "motion", "events"] = "both"
    """`motion`: the whole `model` classifies the motion stream alone, without the heads of TCLSTA. `events`: two
    convolutions, of `channels` and twice as many, classify recordings in `frames` steps of equal event counts."""
    width: Annotated[float, Range(0.01)] = 1.0
    """For other models than `conv3`: factor on the channels of all hidden layers."""
    norm: Literal["weight", "batch"] = "weight"
    """For other models than `conv3`: normalisation of the weights, or of the currents in a batch."""
    channels: Count = 16
    """For `conv3`: channels of the first convolution. The second has twice as many, the third three times. With a
    `backbone`: those of each stream's spiking layer."""
    hidden: Count = 64
    """Width of the heads on the host: CAM filters, LSTM and attention."""
    neuron: Neuron = "lif"
    """`lif`: spiking backbones. `relu`: the same network with values, which has no membranes."""
    carry_state: bool = True
    """Whether membranes keep their state from frame to frame. `false` sets every leak to 0."""
    leak: Annotated[float, Range(0.0, 1.0)] = 0.5
    """Fraction of a membrane's potential that is left after one frame."""
    event_threshold: Annotated[float, Range(1e-3)] = 0.2
    """Change of log-intensity between frames that makes an ON or OFF event, in nats."""
    weighted_pool: bool = True
    """Whether positions are weighted by the class-activation map, as in the paper. `false` takes their mean."""
    temporal: Temporal = "lstm"
    """Attention over the frames: over the outputs of an LSTM, or over the features in any order. `mean` has none."""
    collaboration: Collaboration = "both"
    """How the scores of the streams are combined."""
    schedule: Literal["staged", "together"] = "staged"
    """`staged`: the authors' stages, one after the other. `together`: all heads from the first round."""
    spatial_rounds: Annotated[int, Range(0)] = 8
    """Number of rounds in the first stage, which trains backbones, connection heads and class-activation maps."""
    temporal_rounds: Annotated[int, Range(0)] = 2
    """Number of rounds in the second stage, which trains only the temporal heads."""
    joint_rounds: Annotated[int, Range(0)] = 6
    """Number of rounds in the third stage, which trains both streams. All later rounds train only the collaboration."""
    joint_lr_factor: Annotated[float, Range(0.0, 1e6)] = 0.5
    """Factor on the learning rate in the third stage."""
    backbone: str = ""
    """A pretrained ResNet for the static stream, in place of `model`: its name on the Hugging Face hub, or a
    safetensors file on the aggregator. It is converted to spikes and frozen. `hog`: histograms of gradients instead."""
    spikes: Annotated[int, Range(1, MAX_SPIKES)] = DEFAULT_SPIKES
    """Most spikes of a neuron of the backbone for one frame. Fewer are less accurate."""
    start: Literal["ridge", "random"] = "ridge"
    """The initial heads on a `backbone`. `ridge` fits the linear heads and their fusion from the workers' summed
    feature statistics. `random` starts from random weights, without a head refit."""
    features: Features = "coarse"
    """With a `backbone`. `fine`: smaller cells of motion, with edges and their moments. `coarse`: as in version 0.3."""
    fine_tune: bool = False
    """Whether two stages of the `backbone` train as a motion stream. It sees the changes in `frames` intervals."""
    frozen_backbone: str = ""
    """With `fine_tune`: adds the frozen streams of the preset `pretrained`, on this backbone. They see appearance.
    `microsoft/xclip-base-patch32`, or its file with `xclip` in the name, adds X-CLIP instead, always with 63 spikes."""
    loose: bool = False
    """Whether two stages of the `backbone` train on windows of each clip, between which attention chooses."""
    span_s: Annotated[int, Range(0, 3600)] = 0
    """With `loose`: about the seconds of movement in the longest window. The shortest has a sixth. With 0, windows
    stretch with their clip, and training keeps its pauses, as in version 0.7."""

    @property
    def starts_with_sums(self) -> bool:
        """See `WorkloadTraits`."""
        return bool(self.backbone) and self.start == "ridge"

    @property
    def needs_training(self) -> bool:
        """See `WorkloadTraits`. On no real data set have rounds improved the linear heads of frozen streams."""
        return self.family != "pretrained"

    @property
    def frozen_streams(self) -> Settings:
        """The settings of the streams that `frozen_backbone` adds, unless it is X-CLIP."""
        preset = PRESETS["clip" if split_pin(self.frozen_backbone)[0] == CLIP_BACKBONE else "pretrained"]
        spikes = DEFAULT_SPIKES if self.frozen_backbone == HOG else self.spikes
        return replace(preset, backbone=self.frozen_backbone, spikes=spikes)

    @property
    def takes(self) -> Layout:
        """See `WorkloadTraits`."""
        return self.model_family.takes

    @property
    def event_layers(self) -> tuple[Layer, ...]:
        """The layers of `streams=events` before the readout."""
        return Conv(self.channels, 5, 2), Pool(), Conv(2 * self.channels, 3, 2), Flatten()


def plan_frozen_backbone(settings: Settings) -> Recipe:
    """`plan_backbone` for the setting `frozen_backbone`."""
    if is_xclip(settings.frozen_backbone):
        return plan_tower(settings, "frozen_backbone")
    return plan_backbone(settings.frozen_streams)


_ABAD = Settings(
    family="motion-only",
    rounds=10,
    frames=16,
    streams="motion",
    norm="batch",
    augment=False,
    lr=1e-3,
    batch_size=16,
    alpha=0.5,
    clients=10,
    per_round=5,
)
"""The federation of Abad et al. (ESORICS 2025), without their attacker."""
_PRETRAINED = Settings(
    family="pretrained",
    rounds=8,
    data="own",
    backbone=VIDEO_BACKBONE,
    features="fine",
    motion="dis",
    frames=12,
    size=160,
    channels=64,
    hidden=16,
    temporal="mean",
    collaboration="global",
    schedule="together",
    lr=1e-2,
    lr_schedule="cosine",
)
_FINE_TUNED = Settings(
    family="fine-tuned",
    rounds=8,
    local_epochs=3,
    data="own",
    backbone=DEFAULT_BACKBONE,
    fine_tune=True,
    frames=12,
    size=48,
    batch_size=8,
    lr=1e-3,
    lr_schedule="cosine",
)
PRESETS: Mapping[str, Settings] = MappingProxyType(
    {
        "small": Settings(),
        "tiny": Settings(
            rounds=4,
            train_clips=240,
            test_clips=48,
            frames=4,
            size=16,
            channels=4,
            hidden=8,
            lr=1e-2,
            batch_size=8,
            local_epochs=1,
            spatial_rounds=1,
            temporal_rounds=1,
            joint_rounds=1,
        ),
        "pretrained": _PRETRAINED,
        "clip": replace(_PRETRAINED, backbone=CLIP_BACKBONE, size=224),
        "fine-tuned": _FINE_TUNED,
        "fused": replace(_FINE_TUNED, family="fused", frozen_backbone=VIDEO_BACKBONE),
        "kinetics": replace(_FINE_TUNED, family="fused", frozen_backbone=XCLIP_BACKBONE),
        "loose": replace(_FINE_TUNED, family="loose", rounds=4, fine_tune=False, loose=True, span_s=10),
        "events": Settings(
            family="events",
            rounds=30,
            data="own",
            streams="events",
            size=32,
            channels=32,
            batch_size=8,
            local_epochs=6,
            lr=3e-3,
            lr_schedule="cosine",
            weight_decay=0.3,
        ),
        "actions24": Settings(data="actions24", train_clips=2400, test_clips=960),
        "actions42": Settings(
            data="actions42", train_clips=4200, test_clips=1260, distractors=1, shake=1, noise=0.02, drops=0.05
        ),
        "nmnist": Settings(data="nmnist", size=17),
        "dvs-gesture": Settings(data="dvs-gesture", size=32, frames=16),
        "ucf101": Settings(data="ucf101", size=32, frames=10, motion="dis", partition="group"),
        "fed-nmnist": replace(_ABAD, data="nmnist", model="nmnist", size=34, leak=1.0),
        "fed-dvs-gesture": replace(_ABAD, data="dvs-gesture", model="dvs_gesture", size=128),
    }
)
"""`small` is the default. `tiny` is for tests: it takes seconds and learns little. `fine-tuned` is for
gestures, `fused` for any real videos, and `loose` for clips that are longer than their action.
The last five need `folder`."""
