"""Settings and presets of the image classification workload."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from types import MappingProxyType
from typing import Annotated, ClassVar, Literal

from neuro_engine.models.pretrained import CLIP_BACKBONE, DEFAULT_BACKBONE, DEFAULT_SPIKES, MAX_SPIKES
from workloads.backbone_constants import BINARY_RESNET, BINARY_RESNET_WEIGHTS, PHOTO_SIDE, RANDOM_WEIGHTS
from workloads.family import FamilySettings
from workloads.own_data import Layout
from workloads.pretrained.frozen import FrozenFile
from workloads.pretrained.settings import FROZEN_FILES
from workloads.readers.fit import Fit
from workloads.settings import ClassificationSettings, Count, PlainText, Range, Rounds

_MAX_STAGES = 4
_WEIGHTS_FILE = FrozenFile(
    "workloads.image_classification.binary_resnet.weights:plan_weights",
    applies=lambda source: source != RANDOM_WEIGHTS,
    predicts=False,
)


@dataclass(frozen=True, kw_only=True)
class Settings(FamilySettings, ClassificationSettings):
    """Settings for `--set workload.KEY=VALUE`. The defaults are those of the preset `small`."""

    family_list: ClassVar[str] = "workloads.image_classification.families:FAMILIES"
    takes: ClassVar[Layout] = Layout(("images",))
    """Workers may bring folders of images, one folder per class."""
    frozen_files: ClassVar[Mapping[str, FrozenFile]] = {**FROZEN_FILES, "weights": _WEIGHTS_FILE}

    family: Literal["from-scratch", "resnet18", "resnet18-counts", "pretrained", "fine-tuned"] = "from-scratch"
    """The kind of network. The preset names it, and settings such as `backbone` switch to another one."""
    rounds: Rounds = 20
    data: Literal["digits", "folder", "own"] = "digits"
    """`digits`: scikit-learn's handwritten digits. `folder`: those in `folder`. `own`: each worker's (`--data`)."""
    folder: str = ""
    """For data `folder`: a folder CLASS/FILE that exists on every machine. Each worker trains on its part."""
    tables: Literal["current", "0.4", "0.9"] = "current"
    """A stored run has its version here, and holds out only what that version held out of `folder`."""
    classes: str = ""
    """Names of the classes, separated by commas. Empty means all in `folder`, or all that the workers have."""
    size: Annotated[int, Range(8)] = 32
    """Rows and columns to which images are scaled, in pixels."""
    fit: Fit = "crop"
    """How an image becomes square. `crop` cuts off its ends, `pad` adds black bars, `stretch` distorts it."""
    steps: Count = 4
    """Number of time steps for which the network sees an image."""
    model: PlainText = "conv3"
    """The network, one of `neuro_engine.models.backbone_names()`. `conv3` has three convolutions."""
    weights: str = RANDOM_WEIGHTS
    """For the model `spiking_resnet18`: `random`, or the ReLU ResNet-18 from which it starts. That is a name on the
    Hugging Face hub, or a safetensors file on the aggregator."""
    max_spikes: Annotated[int, Range(1, MAX_SPIKES)] = 1
    """For the model `spiking_resnet18`: most spikes of a neuron. With more than 1 and `steps=1`, it trains on
    integer spikes. A chip without multipliers needs a pass for each bit of this number."""
    head: Literal["last-stage", "two-stages"] = "last-stage"
    """For the model `spiking_resnet18`: what its last layer reads. `two-stages` leaves out stage 4, and reads stages 2
    and 3. On small images that is more accurate, above all if the workers have different classes."""
    channels: Count = 32
    """For the model `conv3`: channels of the first convolution. The second has twice as many, the third three times."""
    width: Annotated[float, Range(0.01)] = 1.0
    """For all models but `conv3`: factor on the channels of all hidden layers."""
    norm: Literal["weight", "batch"] = "weight"
    """Normalisation in the convolutions: of the weights, or of the currents in a batch."""
    leak: Annotated[float, Range(0.0, 1.0)] = 0.5
    """Fraction of a membrane's potential that is left after one time step."""
    mirror: bool = True
    """`augment` shifts images. With `mirror` it also flips half of them, left to right. Digits are never mirrored."""
    distort: bool = False
    """Whether `augment` also rotates, zooms and blurs images, and changes their light."""
    local_contrast: bool = False
    """Whether brightness and contrast are normalised around each pixel, not once for the image. It removes shadows."""
    label_smoothing: Annotated[float, Range(0.0, 0.5)] = 0.0
    """Share of a training label that is spread over all classes. The loss on test images stays the plain one."""
    last_sums: bool = False
    """Whether a run without a `backbone` ends with a head refit, which fits its last layer from feature statistics.
    That helps most if the workers have different classes. The summed statistics reveal each class's number of examples
    and mean features."""
    backbone: str = ""
    """A pretrained ResNet in place of `model`: its name on the Hugging Face hub, or a safetensors file on the
    aggregator. It is converted to spikes and frozen, and a spiking head trains on its features."""
    spikes: Annotated[int, Range(1, MAX_SPIKES)] = DEFAULT_SPIKES
    """Most spikes of a neuron of the backbone in its one time step. Fewer are less accurate."""
    stages: Annotated[int, Range(1, _MAX_STAGES)] = _MAX_STAGES
    """Number of the backbone's stages that are used. The later ones are cut off."""
    train_stages: Annotated[int, Range(0, _MAX_STAGES)] = 0
    """Number of the last of these stages that are fine-tuned with the head."""
    fine_tune: bool = False
    """Whether all `stages` of the backbone train, on augmented images and with a linear head."""
    recipe: Literal["direct", "gradual", "plain"] = "direct"
    """How `fine_tune` trains. `direct` standardises and warps each image. `gradual` takes smaller steps at first, and
    warps half of the images. `plain` is `gradual` on images that keep their light and colour, and are only shifted."""
    start: Literal["ridge", "random"] = "ridge"
    """The initial head on the backbone. `ridge` fits a linear classifier from the workers' summed feature statistics.
    `random` starts from random weights, without a head refit."""

    @property
    def starts_with_sums(self) -> bool:
        """See `WorkloadTraits`."""
        return bool(self.backbone) and self.start == "ridge"

    @property
    def needs_training(self) -> bool:
        """See `WorkloadTraits`."""
        return not self.backbone or self.trained_stages > 0

    @property
    def trained_stages(self) -> int:
        """Number of the backbone's stages that train, by `train_stages` or by `fine_tune`."""
        return self.stages if self.fine_tune else self.train_stages

    @property
    def first_trained_stage(self) -> int:
        """The first stage of the backbone that is not frozen, from 1. If all are, it is the one after the last."""
        return self.stages - self.trained_stages + 1


_PRETRAINED = Settings(
    family="pretrained",
    rounds=5,
    backbone=DEFAULT_BACKBONE,
    size=PHOTO_SIDE,
    fit="stretch",
    leak=1.0,
    augment=False,
    local_epochs=3,
    lr=1e-4,
)
PRESETS: Mapping[str, Settings] = MappingProxyType(
    {
        "small": Settings(),
        "tiny": Settings(rounds=2, size=16, steps=2, channels=4, lr=1e-2),
        "pretrained": _PRETRAINED,
        "clip": replace(_PRETRAINED, backbone=CLIP_BACKBONE),
        "fine-tuned": Settings(
            family="fine-tuned",
            rounds=8,
            backbone=DEFAULT_BACKBONE,
            stages=3,
            fine_tune=True,
            recipe="plain",
            size=64,
            fit="stretch",
            mirror=False,
            batch_size=16,
            lr=1e-3,
            lr_schedule="cosine",
        ),
        "resnet18": Settings(
            family="resnet18",
            rounds=4,
            model=BINARY_RESNET,
            weights=BINARY_RESNET_WEIGHTS,
            leak=1.0,
            batch_size=32,
            lr=2e-3,
            lr_schedule="cosine",
            measure_norms=True,
        ),
        "resnet18-counts": Settings(
            family="resnet18-counts",
            rounds=4,
            model=BINARY_RESNET,
            weights=BINARY_RESNET_WEIGHTS,
            max_spikes=15,
            head="two-stages",
            steps=1,
            batch_size=192,
            lr=3e-3,
            lr_schedule="cosine",
            measure_norms=True,
            last_sums=True,
        ),
        "fedsnn-cifar10": Settings(
            rounds=100,
            data="folder",
            steps=20,
            model="vgg9",
            norm="batch",
            leak=0.95,
            optimizer="sgd",
            lr=0.1,
            lr_drops="40,60,80",
            momentum=0.95,
            batch_size=32,
            local_epochs=5,
            alpha=0.5,
            clients=10,
            per_round=2,
        ),
        "traffic-signs": Settings(
            rounds=30,
            data="folder",
            partition="group",
            fit="stretch",
            steps=2,
            model="conv3_fc",
            mirror=False,
            distort=True,
            local_contrast=True,
            batch_size=32,
            lr=4e-3,
            lr_schedule="cosine",
            weight_decay=0.05,
            label_smoothing=0.1,
            last_sums=True,
        ),
    }
)
"""`small` is the default. `tiny` is for tests: it takes seconds and learns little. `pretrained` and `clip` are for
photos, `fine-tuned` for images unlike them. `fedsnn-cifar10` is the protocol of Venkatesha et al. (2021).
`traffic-signs` is the task of the federation in arXiv:2412.05302, for GTSRB. `resnet18` is its deep network, and
`resnet18-counts` its first three stages with integer spikes."""
