"""Settings and presets of video captioning."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from types import MappingProxyType
from typing import TYPE_CHECKING, Annotated, ClassVar, Literal, TypeAlias

from neuro_engine.models import BackboneSpec
from neuro_engine.models.pretrained import CLIP_BACKBONE, DEFAULT_SPIKES, MAX_SPIKES
from workloads.backbones import choose_video_channels
from workloads.family import FamilySettings
from workloads.own_data import Layout as OwnLayout
from workloads.pretrained.frozen import FrozenFile
from workloads.pretrained.settings import FROZEN_FILES, TEXT_TOWER_FILE, VIDEO_BACKBONE
from workloads.readers.fit import Fit
from workloads.settings import Count, DatasetSettings, Epochs, NonNegative, PlainText, Range, Rounds

if TYPE_CHECKING:
    from workloads.data.captions import Words
    from workloads.video_captioning.layout import Layout

Order: TypeAlias = Literal["frames", "unordered", "forward", "backward", "bidirectional", "forward-twice"]
Reading: TypeAlias = Literal["unordered", "forward", "backward"]
_READINGS: Mapping[str, tuple[Reading, ...]] = {
    "frames": ("forward",),
    "unordered": ("unordered",),
    "forward": ("forward",),
    "backward": ("backward",),
    "bidirectional": ("forward", "backward"),
    "forward-twice": ("forward", "forward"),
}
_MIN_THINNED_FRAMES, _MIN_THINNED_EMBEDDED_FRAMES = 8, 4


@dataclass(frozen=True, kw_only=True)
class Settings(FamilySettings, DatasetSettings):
    """Settings for `--set workload.KEY=VALUE`. The defaults are those of the preset `small`."""

    family_list: ClassVar[str] = "workloads.video_captioning.families:FAMILIES"
    takes: ClassVar[OwnLayout] = OwnLayout(("clips",), by_class=False, captioned=True)
    """Workers may have clips of their own, in any folders, with captions in `captions.csv`."""
    frozen_files: ClassVar[Mapping[str, FrozenFile]] = {**FROZEN_FILES, "text_tower": TEXT_TOWER_FILE}

    family: Literal["from-scratch", "pretrained", "clip"] = "from-scratch"
    """The kind of network. The preset names it, and settings such as `backbone` switch to another one."""
    rounds: Rounds = 26
    local_epochs: Epochs = 2
    batch_size: Count = 8
    lr: NonNegative = 4e-3
    alpha: Annotated[float, Range(1e-3)] = 0.5
    partition: Literal["iid", "dirichlet", "classes", "own"] = "iid"
    """How the training clips are divided among the workers; the classes are the digits' actions. With `own`, each
    worker uses all clips of its folder."""
    data: Literal["moving", "msvd", "msr-vtt", "own"] = "moving"
    """Generated clips of moving digits, the clips and captions in `folder`, or each worker's local data (`--data`)."""
    digits: Literal["sklearn", "mnist"] = "sklearn"
    """Scans of the digits: from scikit-learn, or from MNIST in the folder that the variable NEUROFED_DATA names."""
    folder: str = ""
    """Folder of the clips and captions, in the layout of the data set."""
    vocabulary: str = ""
    """File with the federation's vocabulary. Without it, the vocabulary is that of the moving digits, or the words of
    the training captions in `folder`. With a `backbone`, workers with local captions agree on it by secure
    aggregation."""
    vocabulary_sha256: PlainText = ""
    """Digest of the federation's vocabulary, or its first characters. A worker with another vocabulary is refused."""
    min_count: Annotated[int, Range(0)] = 3
    """How often a word must occur in the training captions. 0 means five times, or less often if the workers have few
    private captions. Moving digits have a fixed vocabulary."""
    train_clips: Count = 800
    """Number of training clips in the federation; for a folder, the maximum. Workers use all clips of their own."""
    validation_clips: Count = 60
    """Number of clips on which the weights of the branches are chosen; for a folder, the maximum."""
    test_clips: Count = 180
    """Number of test clips, and of clips in the compositional split; for a folder or local data, the maximum."""
    frames: Annotated[int, Range(2)] = 8
    """Number of frames of a clip, which is the number of time steps of the network."""
    size: Annotated[int, Range(24)] = 48
    """Rows and columns of a frame, in pixels."""
    fit: Fit = "stretch"
    """How a frame of a video becomes square. `crop` cuts off its ends, `pad` adds black bars, `stretch` distorts."""
    colour: bool = False
    """Whether the network sees videos in RGB instead of grey. A network with a fixed input decides this itself."""
    seen: Annotated[int, Range(8)] = 24
    """Rows and columns of a frame as the network sees it."""
    crop: Annotated[int, Range(8)] = 16
    """Rows and columns of a crop."""
    objects: Annotated[int, Range(1, 16)] = 3
    """Number of regions K per frame."""
    regions: Literal["given", "motion"] = "given"
    """`given` uses the boxes of the data. `motion` finds regions that differ from the background. Clips of a folder
    always use `motion`."""
    order: Order = "bidirectional"
    """What the network reads: only frames, objects without a graph, one graph, both graphs, or the forward graph with
    two decoders."""
    link: Literal["chain", "anchor"] = "chain"
    """What a region is compared with: the place where its object was last seen, or the first region as in the paper."""
    weight_appearance: NonNegative = 1.0
    """Weight of appearance in the similarity of two regions."""
    weight_iou: NonNegative = 1.0
    """Weight of the overlap of two boxes."""
    weight_area: NonNegative = 1.0
    """Weight of the ratio of two areas."""
    geometry: bool = True
    """Whether the network also gets the position, size and movement of each object's box."""
    model: PlainText = "conv3"
    """The network whose backbone sees frames and crops, one of `neuro_engine.models.backbone_names()`."""
    channels: Count = 8
    """For `conv3`: channels of the first convolution. The second has twice as many, the third three times. With a
    `backbone`: neurons of the spiking layer that trains."""
    width: Annotated[float, Range(0.01)] = 1.0
    """For other models than `conv3`: factor on the channels of all layers."""
    norm: Literal["weight", "batch"] = "weight"
    """Normalisation in the backbone: of the weights, or of the currents in a batch."""
    carry_state: bool = True
    """Whether membranes keep their state from frame to frame; false sets every leak to 0."""
    leak: Annotated[float, Range(0.0, 1.0)] = 0.5
    """Fraction of a membrane's potential that is left after one frame."""
    assignment: Literal["softmax", "gru"] = "softmax"
    """How descriptors are assigned to centres: in each frame separately, or by a convolutional GRU as in the paper."""
    descriptors: Count = 24
    """Width of a descriptor."""
    centres: Count = 8
    """Number of centres of the aggregation."""
    hidden: Count = 96
    """Width of features and of the decoder's state."""
    attention: Count = 32
    """Width of the attention."""
    embedding: Count = 48
    """Width of a word's vector."""
    max_words: Annotated[int, Range(4)] = 24
    """Largest length of a caption, with its begin and end."""
    captions: Count = 3
    """Number of captions of a clip used in one epoch. If a clip has more, they are chosen at random."""
    beam: Count = 3
    """Number of captions that the search follows at the same time. 1 is greedy search."""
    clip: NonNegative = 10.0
    """Largest norm of a parameter's gradient. Longer gradients are scaled down to it. 0 does not limit them."""
    backbone: str = ""
    """A pretrained ResNet in place of `model`: its name on the Hugging Face hub, or a safetensors file on the
    aggregator. It is converted to spikes and frozen. Its maps give the regions, and the features of frames."""
    spikes: Annotated[int, Range(1, MAX_SPIKES)] = DEFAULT_SPIKES
    """Most spikes of a neuron of the backbone in its one time step. Fewer are less accurate."""
    vocabulary_size: Annotated[int, Range(1, 20_000)] = 1000
    """With a `backbone`: largest number of words on which the workers agree. The most frequent ones are kept."""
    vlad: bool = True
    """With a `backbone`: whether descriptors are aggregated by VLAD, beside their mean."""
    attend: bool = True
    """With a `backbone`: whether each word attends to frames and objects, or gets their mean."""
    movement_gain: NonNegative = 1.0
    """With a `backbone`: factor on the steps of the trajectories, which tell a clip from its reverse. With 1, as up to
    version 0.8, the objects' appearance drowns them."""
    frames_gain: NonNegative = 0.1
    """With a `text_tower`: factor on the frames and objects beside a clip's embedding. Only they show movement, but a
    large factor lets the decoder memorise the training clips."""
    word_prior: NonNegative = 5.0
    """With a `backbone`: weight in the search of the words that a ridge regression expects for the clip."""
    text_tower: str = ""
    """With CLIP as the `backbone`: the same name or file. The decoders then read CLIP's embedding of a clip, and also
    learn from those of its captions, which must be English. Only training needs the text tower."""

    @property
    def starts_with_sums(self) -> bool:
        """See `WorkloadTraits`."""
        return bool(self.backbone)

    @property
    def trained_frames(self) -> int:
        """With a `backbone`: the frames of a clip in a training step. They are every second one, if there are many."""
        many = _MIN_THINNED_EMBEDDED_FRAMES if self.text_tower else _MIN_THINNED_FRAMES
        return self.frames // 2 if self.frames >= many else self.frames

    @property
    def sums_words(self) -> bool:
        """Whether the workers agree on their vocabulary in the round of sums."""
        return bool(self.backbone) and self.data == "own" and not self.vocabulary

    def advise_on_captions(self, captions: Sequence[Sequence[Words]]) -> str:
        """For `neurofed data check`: a warning if the words of these clips would leave many of a new clip unknown."""
        from workloads.video_captioning.text.rare_words import advise_on_rare_words

        return advise_on_rare_words(captions, self.min_count) if self.sums_words else ""

    @property
    def directions(self) -> tuple[Reading, ...]:
        """The reading direction of each branch."""
        return _READINGS[self.order]

    @property
    def image_channels(self) -> int:
        """3 if the network sees RGB, and else 1."""
        return 3 if self.backbone else choose_video_channels(self.model, colour=self.colour)

    @property
    def layout(self) -> Layout:
        """The layout of a batch. Imports torch."""
        from workloads.video_captioning.layout import Layout

        objects = 0 if self.order == "frames" else self.objects
        return Layout(
            len(self.directions), self.seen, objects, self.crop, self.captions, self.max_words, self.image_channels
        )


def fit_sizes(settings: Settings, spec: BackboneSpec) -> dict[str, int]:
    """Show frames at a backbone's size. Decode them at least that large, and let a crop fill one cell of its map."""
    size = spec.input.size
    return {"seen": size, "size": max(settings.size, size), "crop": max(settings.crop, spec.stride)}


_PUBLISHED = Settings(regions="motion", frames=16, seen=48, crop=24, objects=5, rounds=30, hidden=192)
"""What the presets of the published data sets share."""
_PRETRAINED = Settings(
    family="pretrained",
    rounds=16,
    backbone=VIDEO_BACKBONE,
    data="own",
    augment=False,
    train_clips=10_000,
    validation_clips=500,
    test_clips=3000,
    size=160,
    channels=128,
    assignment="gru",
    descriptors=16,
    attention=16,
    max_words=16,
    min_count=0,
    beam=5,
    movement_gain=100.0,
    clip=0.0,
    lr=2e-2,
    lr_schedule="cosine",
)
PRESETS: Mapping[str, Settings] = MappingProxyType(
    {
        "small": Settings(),
        "tiny": Settings(
            rounds=2,
            train_clips=48,
            validation_clips=6,
            test_clips=12,
            frames=4,
            seen=16,
            crop=8,
            channels=4,
            descriptors=8,
            centres=4,
            hidden=24,
            attention=8,
            embedding=16,
            batch_size=12,
            captions=2,
            beam=1,
            local_epochs=1,
        ),
        "pretrained": _PRETRAINED,
        "clip": replace(
            _PRETRAINED,
            family="clip",
            backbone=CLIP_BACKBONE,
            text_tower=CLIP_BACKBONE,
            size=224,
            frames=6,
            fit="crop",
            rounds=6,
            local_epochs=7,
            batch_size=16,
            captions=4,
            frames_gain=0.2,
            word_prior=4.5,
            channels=32,
            hidden=128,
            lr=1.2e-2,
        ),
        "msvd": replace(_PUBLISHED, data="msvd", train_clips=1200, validation_clips=100, test_clips=670),
        "msr-vtt": replace(_PUBLISHED, data="msr-vtt", train_clips=6513, validation_clips=497, test_clips=2990),
    }
)
"""`small` is the default. `tiny` is for tests: it takes seconds and learns little. `pretrained` and `clip` are for real
videos. The last two need `folder`."""
