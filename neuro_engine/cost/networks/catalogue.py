"""The shapes of the networks of `neuro_engine.models`, and the cases that are often used to compare chips.

A case's description says what was chosen where its publication leaves it open (time steps, the classifier for CIFAR
images). Residual blocks add the spikes after the neurons, as `neuro_engine.layers.Residual` does. The cases
`spiking_*` are those of arXiv:2412.05302, whose blocks add before the neurons. Every layer of a shape has neurons, so
their projections are counted with neurons that they do not have. The addition of an identity shortcut is not counted.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from typing import NamedTuple

from neuro_engine.cost.networks.shape import NetworkShape, suggest_names
from neuro_engine.geometry import Geometry
from neuro_engine.models.registry import SHORT_NAMES, BackboneSpec, InputSpec, backbone_names, find_backbone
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
    Readout,
    output_shape,
)

CLASSES, STEPS = 10, 4
"""Classes and time steps of a network that is not a case of the catalogue."""
_EVENT_CHANNELS, _EVENT_STEPS = 2, 16
_IMAGENET = InputSpec(3, 224)


class _Case(NamedTuple):
    """A network with the norm and the classes of a publication. Without classes it has no readout.

    With `repeats_input`, the first layer computes an image's current again at every time step.
    """

    spec: BackboneSpec
    norm: str
    classes: int
    description: str
    source: str
    repeats_input: bool = False


def _bottleneck_resnet(depths: Sequence[int]) -> BackboneSpec:
    blocks = [
        BinaryBlock(256 * 2**stage, 2 if stage and not index else 1, bottleneck=True)
        for stage, depth in enumerate(depths)
        for index in range(depth)
    ]
    return BackboneSpec("spiking_resnet", _IMAGENET, (Conv(64, 7, 2), Pool(), *blocks))


_VGG = "quoted: convolutions of Simonyan and Zisserman, ICLR 2015, table 1, column {}, at 32x32 with one classifier"
_RESNET = "quoted: He et al., CVPR 2016, table 1; spikes added as Fang et al., NeurIPS 2021 (SEW, ADD)"
_SPIKING = "Spiking {} at {} shapes, {} classes, the image repeated for T=4"
_SPIKING_RESNET = "quoted: He et al., CVPR 2016, table 1; chosen: a block's stride is in its 3x3 convolution"
_SEW = "SEW-ResNet-{} at ImageNet shapes, 1000 classes, T=4"
_CASES = {
    "vgg11": _Case(find_backbone("vgg11"), "batch", 10, "VGG11 at CIFAR shapes, 10 classes, T=4", _VGG.format("A")),
    "vgg16": _Case(find_backbone("vgg16"), "batch", 10, "VGG16 at CIFAR shapes, 10 classes, T=4", _VGG.format("D")),
    "resnet18": _Case(
        find_backbone("sew_resnet18_cifar"), "batch", 10,
        "ResNet-18 at CIFAR shapes (3x3 stem without pooling), 10 classes, T=4", _RESNET,
    ),
    "sew_resnet18": _Case(find_backbone("sew_resnet18_imagenet"), "batch", 1000, _SEW.format(18), _RESNET),
    "sew_resnet34": _Case(find_backbone("sew_resnet34"), "batch", 1000, _SEW.format(34), _RESNET),
    "dvs_gesture": _Case(
        find_backbone("dvs_gesture"), "batch", 110, "5 conv128 + 2 fc at 128x128, event frames, T=16",
        "quoted: Fang et al., ICCV 2021 (PLIF), DVS128 Gesture network, as in SpikingJelly's DVSGestureNet",
    ),
    "sr": _Case(  # the last layer fires; the step from spikes to pixels is left out
        BackboneSpec("sr", InputSpec(3, 48), (Conv(64),) * 8, ()), "weight", 0,
        "8 conv64 at 48x48, a super-resolution body, T=4", "chosen: a body of our own",
    ),
    "nmnist": _Case(
        find_backbone("nmnist_fc"), "weight", 10, "2312-800-10 fully connected, event frames, T=16",
        "quoted: sizes of Wu et al., Frontiers in Neuroscience 2018 (STBP), N-MNIST; chosen: T=16",
    ),
    "spiking_resnet18": _Case(
        find_backbone("spiking_resnet18"), "batch", 1000,
        _SPIKING.format("ResNet-18", "ImageNet", 1000), _SPIKING_RESNET, repeats_input=True,
    ),
    "spiking_resnet50": _Case(
        _bottleneck_resnet((3, 4, 6, 3)), "batch", 1000,
        _SPIKING.format("ResNet-50", "ImageNet", 1000), _SPIKING_RESNET, repeats_input=True,
    ),
    "spiking_vgg16": _Case(
        replace(find_backbone("vgg16"), input=_IMAGENET, head=(Flatten(), Linear(4096), Linear(4096))), "batch", 1000,
        _SPIKING.format("VGG-16", "ImageNet", 1000), "quoted: Simonyan and Zisserman, ICLR 2015, table 1, column D",
        repeats_input=True,
    ),
    "spiking_vgg9": _Case(
        find_backbone("vgg9"), "batch", 10, _SPIKING.format("VGG-9", "CIFAR", 10),
        "chosen: the VGG-9 of Venkatesha et al., IEEE TSP 2021", repeats_input=True,
    ),
}  # fmt: skip
_FULL_NAMES = {_CASES[name].spec.name: name for name in SHORT_NAMES}


class NeedsTraceError(ValueError):
    """A network is not described as data. Run it, and use `NetworkShape.of_trace`."""


def available() -> tuple[str, ...]:
    """The names of the catalogue's cases."""
    return tuple(_CASES)


def network(name: str, *, norm: str | None = None) -> NetworkShape:
    """Look up the shape of a network by its name.

    Args:
        name: one of `available()`, or of `neuro_engine.models.backbone_names()`.
        norm: a norm that replaces the usual one, see `neuro_engine.layers.norms`.

    Raises:
        NeedsTraceError: for the transformer, and for a network with `Custom` layers.
        ValueError: if the network or the norm is unknown.
    """
    if (case := _CASES.get(_FULL_NAMES.get(name, name))) is not None:
        layers = (*case.spec.layers, *case.spec.head, *([Readout(case.classes)] if case.classes else []))
        shape = _derive_shape(name, case.spec.input, layers, _name_as_published(layers), case.repeats_input)
        note = f" ({case.spec.name}; workload.model={name} is {SHORT_NAMES[name]})" if name in SHORT_NAMES else ""
        shape = replace(shape, norm=case.norm, description=case.description + note, source=case.source)
    elif name in backbone_names():
        spec = find_backbone(name)
        layers = (*spec.layers, *spec.head, Readout(CLASSES))
        if len(layers) == 1 or any(isinstance(layer, Custom) for layer in layers):
            raise NeedsTraceError(f"the network {name!r} is not described as data; take its shape from a trace")
        shape = describe_shape(_derive_shape(name, spec.input, layers, _name_as_trained(layers)), spec)
    else:
        raise ValueError(f"no network named {name!r}{suggest_names(name, dict.fromkeys([*_CASES, *backbone_names()]))}")
    return shape if norm is None else replace(shape, norm=norm)


def match_trained_names(name: str) -> dict[str, str]:
    """For a case of the catalogue, its layers' names by those that they have in a run. Empty for other networks."""
    if (case := _CASES.get(_FULL_NAMES.get(name, name))) is None:
        return {}
    layers = (*case.spec.layers, *case.spec.head, *([Readout(case.classes)] if case.classes else []))
    trained = _derive_shape(name, case.spec.input, layers, _name_as_trained(layers))
    return dict(zip(trained.layers, network(name).layers, strict=True))


def describe_shape(shape: NetworkShape, spec: BackboneSpec) -> NetworkShape:
    """Give the shape of a trainable network its description and source."""
    size, steps = spec.input.size, next(iter(shape.layers.values())).steps
    description = f"workload.model={spec.name} at {spec.input.channels}x{size}x{size}, {CLASSES} classes, T={steps}"
    return replace(shape, description=description, source="counted: the network that the workloads train")


class _FeatureMap(NamedTuple):
    """The input of a layer: its shape, the layers whose outputs it adds, and whether it is values, not spikes."""

    channels: int
    side: int
    sources: tuple[str, ...] = ()
    analog: bool = True


class _LayerNames(NamedTuple):
    """Names of the layers with weights, in order, and the suffixes of the three convolutions in a block."""

    layers: list[str]
    in_block: tuple[str, str, str]


def _derive_shape(
    name: str, spec: InputSpec, layers: Sequence[Layer], names: _LayerNames, repeats_input: bool = False
) -> NetworkShape:
    """Follow the input through the layers. An image is the same at all time steps, and event frames are not."""
    events = spec.channels == _EVENT_CHANNELS
    geometries: dict[str, Geometry] = {}
    analog_layers: set[str] = set()

    def add(x: _FeatureMap, layer_name: str, conv: Conv) -> _FeatureMap:
        _, side = output_shape([conv], x.channels, x.side)
        geometries[layer_name] = Geometry(
            x.channels, conv.channels, (x.side,) * 2, (side,) * 2, (conv.kernel,) * 2,
            steps=_EVENT_STEPS if events else STEPS, static=not (events or repeats_input or x.sources),
            sources=x.sources,
        )  # fmt: skip
        if x.analog:
            analog_layers.add(layer_name)
        return _FeatureMap(conv.channels, side, (layer_name,), analog=False)

    x, remaining = _FeatureMap(spec.channels, spec.size), iter(names.layers)
    for layer in layers:
        match layer:
            case Conv():
                x = add(x, next(remaining), layer)
            case Linear(features) | Readout(features):
                x = add(x, next(remaining), Conv(features, kernel=1))
            case BinaryBlock(channels, stride):
                block, body = next(remaining), x
                for index, conv in enumerate(layer.body, 1):
                    body = add(body, f"{block}.conv{index}", conv)
                if stride > 1 or x.channels != channels:
                    shortcut = add(x, f"{block}.shortcut", Conv(channels, 1, stride))
                    body = body._replace(sources=body.sources + shortcut.sources)
                x = body
            case Block(channels, stride):
                block = next(remaining)
                first, second, projection = (f"{block}.{suffix}" for suffix in names.in_block)
                body = add(add(x, first, Conv(channels, stride=stride)), second, Conv(channels))
                same_shape = stride == 1 and x.channels == channels
                shortcut = x if same_shape else add(x, projection, Conv(channels, 1, stride))
                x = _FeatureMap(channels, body.side, body.sources + shortcut.sources)
            case _:
                shape = output_shape([layer], x.channels, x.side)
                x = _FeatureMap(*shape, x.sources, x.analog or isinstance(layer, GlobalPool))
    readouts = x.sources if isinstance(layers[-1], Readout) else ()
    return NetworkShape(name, geometries, values=frozenset(analog_layers), readouts=frozenset(readouts))


def _name_as_trained(layers: Sequence[Layer]) -> _LayerNames:
    """The names of `neuro_engine.models.assemble`, so that the sparsity in a run's report fits."""
    kinds = [kind.__name__.lower() for layer in layers for kind in (Conv, Block, Linear) if isinstance(layer, kind)]
    names = [f"{kind}{kinds[: index + 1].count(kind)}" for index, kind in enumerate(kinds)]
    return _LayerNames([*names, "readout"], ("body.conv1", "body.conv2", "shortcut.conv"))


def _name_as_published(layers: Sequence[Layer]) -> _LayerNames:
    """The names in the catalogue's cases: `conv1` or `stem`, `stage1.block1`, and `fc` or `fc1`."""
    kinds = Counter(map(type, layers))
    names: list[str] = []
    stage, block, linear = 1, 0, 0
    for layer in layers:
        match layer:
            case Conv():
                names.append("stem" if kinds[Block] or kinds[BinaryBlock] else f"conv{len(names) + 1}")
            case Block():
                stage, block = (stage + 1, 1) if layer.stride > 1 else (stage, block + 1)
                names.append(f"stage{stage}.block{block}")
            case Linear() | Readout():
                linear += 1
                names.append(f"fc{linear}" if kinds[Linear] else "fc")
    return _LayerNames(names, ("conv1", "conv2", "shortcut"))
