"""Settings and presets of the image classification workload."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from types import MappingProxyType
from typing import Annotated, ClassVar, Literal

from workloads.own_data import Layout
from workloads.settings import Range


@dataclass(frozen=True, slots=True)
class Settings:
    """Settings for `--set workload.KEY=VALUE`. The defaults are those of the preset `small`."""

    takes: ClassVar[Layout] = Layout(("images",))
    """Workers may bring folders of images, one folder per class."""

    rounds: Annotated[int, Range(1)] = 20
    """Number of federated rounds, unless the run sets another."""
    data: Literal["digits", "folder", "own"] = "digits"
    """`digits`: scikit-learn's handwritten digits. `folder`: those in `folder`. `own`: each worker's (`--data`)."""
    folder: str = ""
    """For data `folder`: a folder CLASS/FILE that exists on every machine. Each worker trains on its part."""
    classes: str = ""
    """Names of the classes, separated by commas. Empty means all in `folder`, or all that the workers have."""
    size: Annotated[int, Range(8)] = 32
    """Rows and columns to which images are scaled, in pixels."""
    steps: Annotated[int, Range(1)] = 4
    """Number of time steps for which the network sees an image."""
    model: Literal["conv3", "vgg9", "vgg11", "sew_resnet18", "dvs_gesture", "nmnist", "transformer"] = "conv3"
    """The network. `conv3` has three convolutions; the others are those of `neuro_engine.models`."""
    channels: Annotated[int, Range(1)] = 32
    """For the model `conv3`: channels of the first convolution. The second has twice as many, the third three times."""
    width: Annotated[float, Range(0.01)] = 1.0
    """For the other models: factor on the channels of all hidden layers."""
    norm: Literal["weight", "batch"] = "weight"
    """Normalisation in the convolutions: of the weights, or of the currents in a batch."""
    leak: Annotated[float, Range(0.0, 1.0)] = 0.5
    """Fraction of a membrane's potential that is left after one time step."""
    augment: bool = True
    """Whether images are shifted at random in each pass."""
    mirror: bool = True
    """Whether `augment` also mirrors half of the images, left to right. Digits are never mirrored."""
    optimizer: Literal["adam", "sgd"] = "adam"
    """Adam, or stochastic gradient descent with momentum."""
    lr: Annotated[float, Range(0.0)] = 1e-3
    """Learning rate."""
    lr_drops: str = ""
    """Rounds after which the learning rate is divided by 5, separated by commas, such as `40,60`."""
    momentum: Annotated[float, Range(0.0, 1.0)] = 0.9
    """Momentum of the optimizer `sgd`."""
    batch_size: Annotated[int, Range(1)] = 20
    """Number of images in a training batch."""
    micro_batch: Annotated[int, Range(0)] = 0
    """Number of images of a batch that are in memory at once; 0 means all. Batch norms see only these."""
    precision: Literal["fp16", "fp16-stochastic", "fp32", "bf16"] = "fp16"
    """Number format in which workers train. `fp16` is that of the chip."""
    local_epochs: Annotated[int, Range(1)] = 1
    """Number of passes over its images that a worker makes in each round."""
    partition: Literal["iid", "dirichlet", "classes"] = "iid"
    """How the digits, or the images in `folder`, are divided among the workers."""
    alpha: Annotated[float, Range(1e-3)] = 0.3
    """Concentration of the Dirichlet partition. With a small value, each worker has few classes."""
    classes_per_worker: Annotated[int, Range(1)] = 2
    """Approximate number of classes of each worker in the partition `classes`."""
    clients: Annotated[int, Range(0)] = 0
    """Number of clients in `neurofed simulate`, unless the command sets another. 0 is that of `--workers`."""
    per_round: Annotated[int, Range(0)] = 0
    """Number of these clients that are selected in each round. 0 means all."""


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
    }
)
"""`small` is the default. `tiny` is for tests: it takes seconds and learns little. `fedsnn-cifar10` is the protocol of
Venkatesha et al. (2021)."""
