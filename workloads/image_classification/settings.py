"""Settings and presets of the image classification workload."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from types import MappingProxyType
from typing import Annotated, ClassVar, Literal

from workloads.backbones import choose_width
from workloads.data.fit import Fit
from workloads.footprint import Footprint, estimate_image_classifier
from workloads.own_data import Layout
from workloads.settings import ClassificationSettings, Count, Range, Rounds


@dataclass(frozen=True, kw_only=True)
class Settings(ClassificationSettings):
    """Settings for `--set workload.KEY=VALUE`. The defaults are those of the preset `small`."""

    takes: ClassVar[Layout] = Layout(("images",))
    """Workers may bring folders of images, one folder per class."""

    rounds: Rounds = 20
    data: Literal["digits", "folder", "own"] = "digits"
    """`digits`: scikit-learn's handwritten digits. `folder`: those in `folder`. `own`: each worker's (`--data`)."""
    folder: str = ""
    """For data `folder`: a folder CLASS/FILE that exists on every machine. Each worker trains on its part."""
    classes: str = ""
    """Names of the classes, separated by commas. Empty means all in `folder`, or all that the workers have."""
    size: Annotated[int, Range(8)] = 32
    """Rows and columns to which images are scaled, in pixels."""
    fit: Fit = "crop"
    """How an image becomes square. `crop` cuts off its ends, `pad` adds black bars, `stretch` distorts it."""
    steps: Count = 4
    """Number of time steps for which the network sees an image."""
    model: str = "conv3"
    """The network, one of `neuro_engine.models.backbone_names()`. `conv3` has three convolutions."""
    channels: Count = 32
    """For the model `conv3`: channels of the first convolution. The second has twice as many, the third three times."""
    width: Annotated[float, Range(0.01)] = 1.0
    """For the other models: factor on the channels of all hidden layers."""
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

    def estimate_footprint(self) -> Footprint:
        """See `Footprint`."""
        width = choose_width(self.model, self.channels, self.width)
        return estimate_image_classifier(self.model, width, self.size, self.steps, digits=self.data == "digits")


PRESETS: Mapping[str, Settings] = MappingProxyType(
    {
        "small": Settings(),
        "tiny": Settings(rounds=2, size=16, steps=2, channels=4, lr=1e-2),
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
            rounds=20,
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
            weight_decay=0.02,
        ),
    }
)
"""`small` is the default. `tiny` is for tests: it takes seconds and learns little. `fedsnn-cifar10` is the protocol of
Venkatesha et al. (2021). `traffic-signs` is the task of the federation in arXiv:2412.05302, for GTSRB."""
