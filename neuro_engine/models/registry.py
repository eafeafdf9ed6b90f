"""The list of networks, for training and for the cost model. It does not need torch.

Another package adds a network with an entry point, which every process of a run finds:

    [project.entry-points."neurofed.backbones"]
    my_net = "my_package:MY_NET"
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from types import MappingProxyType

from neuro_engine.entry_points import find_entry_points
from neuro_engine.models.topology import (
    BinaryBlock,
    Block,
    Conv,
    Custom,
    Flatten,
    GlobalPool,
    Layer,
    Linear,
    Pool,
    output_shape,
)

ENTRY_POINT_GROUP = "neurofed.backbones"


@dataclass(frozen=True, slots=True)
class InputSpec:
    """The input of a network.

    A fixed input replaces the preset's `workload.size`, unless `--set` gives one. Its images are scaled by `mean` and
    `std`, and are not standardised one by one.

    Attributes:
        channels: 1 for grey, 3 for RGB, 2 for ON and OFF events.
        size: usual rows and columns, in pixels.
        mean: what is subtracted from each channel of pixels in [0, 1]. Empty leaves them as they are.
        std: what each channel is then divided by.
        fixed: whether the workloads give the network this input. Otherwise the network adapts to their data.

    Raises:
        ValueError: if a size or `std` is not positive, or `mean` and `std` do not have a value for each channel.
    """

    channels: int
    size: int
    mean: tuple[float, ...] = ()
    std: tuple[float, ...] = ()
    fixed: bool = True

    def __post_init__(self) -> None:
        if min(self.channels, self.size, *self.std) <= 0:
            raise ValueError(f"expected channels, size and std above 0, got {self.channels}, {self.size}, {self.std}")
        if (len(self.mean), len(self.std)) not in ((0, 0), (self.channels, self.channels)):
            raise ValueError(f"expected a mean and a std for {self.channels} channels, got {self.mean} and {self.std}")


@dataclass(frozen=True, slots=True)
class Weights:
    """Pretrained weights of a backbone.

    Attributes:
        path: a safetensors file with the backbone's `state_dict`.
        sha256: the file's digest, in hexadecimal. A file with another digest is refused.
        licence: the weights' licence, such as "Apache-2.0".
        source: where to get the file.
    """

    path: str | Path
    sha256: str
    licence: str
    source: str = ""


@dataclass(frozen=True, slots=True)
class BackboneSpec:
    """A network: a backbone from images to feature maps, and the head that makes it a classifier.

    Attributes:
        name: the value of `workload.model`, and the TARGET of `neurofed profile`.
        input: channels, size and scaling of its input.
        layers: the backbone, of `Conv`, `Block`, `Pool` and `Custom`.
        head: the layers between the backbone and a classifier's readout.
        weights: the backbone's pretrained weights, if it has some.
        paper: where the network comes from.
        min_channels: fewest channels of a layer, at any width.
        leaky_readout: whether the readout has the leak of the neurons. Otherwise it has no memory.

    Raises:
        ValueError: if a layer of the backbone has no feature map, or there are weights but the input is not fixed.
    """

    name: str
    input: InputSpec
    layers: tuple[Layer, ...]
    head: tuple[Layer, ...] = (GlobalPool(), Flatten())
    weights: Weights | None = None
    paper: str = ""
    min_channels: int = 2
    leaky_readout: bool = False

    def __post_init__(self) -> None:
        for layer in self.layers:
            if not isinstance(layer, Conv | Block | Pool | Custom):
                raise ValueError(f"{self.name}: expected Conv, Block, Pool or Custom in the backbone, got {layer!r}")
        if any(isinstance(layer, Custom) for layer in self.head):
            raise ValueError(f"{self.name}: the head cannot have a Custom layer; move it to the backbone")
        if self.weights and not self.input.fixed:
            raise ValueError(f"{self.name}: pretrained weights need a fixed input; remove fixed=False")

    @property
    def out_channels(self) -> int:
        """Channels of the feature map, at full width."""
        return output_shape(self.layers, self.input.channels, self.input.size)[0]

    @property
    def stride(self) -> int:
        """Pixels of the input between two neighbours in the feature map."""
        return math.prod(layer.stride if isinstance(layer, Conv | Block | Custom) else 2 for layer in self.layers)

    def map_size(self, size: int) -> int:
        """Rows and columns of the feature map, from those of the input."""
        return output_shape(self.layers, self.input.channels, size)[1]


def _stack_convs(*stages: tuple[int, ...]) -> tuple[Layer, ...]:
    """Stages of convolutions with these channels. A pool ends each stage."""
    layers: list[Layer] = []
    for stage in stages:
        layers += [*map(Conv, stage), Pool()]
    return tuple(layers)


def _stack_blocks(*depths: int, kind: type[Block] = Block) -> tuple[Layer, ...]:
    """The stages of a ResNet, with these numbers of blocks."""
    blocks = ((stage, index) for stage, depth in enumerate(depths) for index in range(depth))
    return tuple(kind(64 * 2**stage, 2 if stage and not index else 1) for stage, index in blocks)


_CIFAR, _IMAGENET = InputSpec(3, 32, fixed=False), InputSpec(3, 224, fixed=False)
_GESTURE, _NMNIST = InputSpec(2, 128, fixed=False), InputSpec(2, 34, fixed=False)
_IMAGENET_STEM = (Conv(64, 7, 2), Pool())
_VGG9 = _stack_convs((64, 64), (128, 128), (256,) * 3)
_VGG11 = _stack_convs((64,), (128,), (256,) * 2, (512,) * 2, (512,) * 2)
_VGG16 = _stack_convs((64,) * 2, (128,) * 2, (256,) * 3, (512,) * 3, (512,) * 3)
_VGG, _SEW, _PLIF = "Simonyan and Zisserman, ICLR 2015", "Fang et al., NeurIPS 2021", "Fang et al., ICCV 2021 (PLIF)"
_BINARY_RESNET18 = (*_IMAGENET_STEM, *_stack_blocks(2, 2, 2, 2, kind=BinaryBlock))
_BUILT_IN = (
    BackboneSpec("conv3", _CIFAR, _stack_convs((32,), (64,), (96,)), (Flatten(),), min_channels=1, leaky_readout=True),
    BackboneSpec("conv3_fc", _CIFAR, _stack_convs((32,), (64,), (128,)), (Flatten(), Linear(256)), leaky_readout=True),
    BackboneSpec("vgg9", _CIFAR, _VGG9, (Flatten(), Linear(1024)), paper="Venkatesha et al., IEEE TSP 2021 (FedSNN)"),
    BackboneSpec("vgg11", _CIFAR, _VGG11, (Flatten(),), paper=f"{_VGG}, column A"),
    BackboneSpec("vgg16", _CIFAR, _VGG16, (Flatten(),), paper=f"{_VGG}, column D"),
    BackboneSpec("sew_resnet18_cifar", _CIFAR, (Conv(64), *_stack_blocks(2, 2, 2, 2)), paper=_SEW),
    BackboneSpec("sew_resnet18_imagenet", _IMAGENET, (*_IMAGENET_STEM, *_stack_blocks(2, 2, 2, 2)), paper=_SEW),
    BackboneSpec("sew_resnet34", _IMAGENET, (*_IMAGENET_STEM, *_stack_blocks(3, 4, 6, 3)), paper=_SEW),
    BackboneSpec("spiking_resnet18", _IMAGENET, _BINARY_RESNET18, paper="arXiv:2412.05302"),
    BackboneSpec("dvs_gesture", _GESTURE, (Conv(128), Pool()) * 5, (Flatten(), Linear(512)), paper=_PLIF),
    BackboneSpec("nmnist_conv", _NMNIST, (Conv(128), Pool()) * 2, (Flatten(), Linear(2048)), paper=_PLIF),
    BackboneSpec("nmnist_fc", _NMNIST, (), (Flatten(), Linear(800)), paper="Wu et al., Front. Neurosci. 2018 (STBP)"),
    BackboneSpec("transformer", _CIFAR, (), (), paper="after Zhou et al., ICLR 2023 (Spikformer)"),
)
_specs = {spec.name: spec for spec in _BUILT_IN}
SHORT_NAMES: Mapping[str, str] = MappingProxyType({"sew_resnet18": "sew_resnet18_cifar", "nmnist": "nmnist_conv"})
"""What two short names mean in training. In `neurofed profile` they mean the other variant."""


def backbone_names() -> tuple[str, ...]:
    """The full names of all networks: built-in, registered, and those of installed packages."""
    return tuple(dict.fromkeys([*_specs, *sorted(find_entry_points(ENTRY_POINT_GROUP).names)]))


def register_backbone(spec: BackboneSpec) -> None:
    """Add a network for this process. A run has several processes, so it needs an entry point instead.

    Raises:
        ValueError: if another network has that name.
    """
    if spec.name in SHORT_NAMES or _specs.setdefault(spec.name, spec) != spec:
        raise ValueError(f"a network named {spec.name!r} exists already; choose another name")


def find_backbone(name: str) -> BackboneSpec:
    """Look up a network by its full or short name.

    Raises:
        ValueError: if there is no such network, or its entry point is broken.
    """
    name = SHORT_NAMES.get(name, name)
    if name not in _specs:
        register_backbone(_load_entry_point(name))
    return _specs[name]


def _load_entry_point(name: str) -> BackboneSpec:
    points = find_entry_points(ENTRY_POINT_GROUP)
    if name not in points.names:
        if "/" in name or name.endswith(".safetensors"):
            raise ValueError(f"{name!r} is a pretrained network; use the preset pretrained and its setting backbone")
        raise ValueError(f"no network named {name!r}; choose one of {', '.join(backbone_names())}")
    target = points[name].value
    try:
        spec = points[name].load()
    except (ImportError, AttributeError) as error:
        raise ValueError(f"cannot import the network {name!r} from {target}: {error}") from error
    if not isinstance(spec, BackboneSpec) or spec.name != name:
        raise ValueError(f"{target} is not a BackboneSpec named {name!r}; correct the entry point or the spec")
    return spec
