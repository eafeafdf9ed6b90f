"""Builds the networks of `neuro_engine.models.registry`, and loads their weights."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from pathlib import Path

import safetensors.torch
import torch
from torch import Tensor, nn

from neuro_engine.built_in import mark_engine_module
from neuro_engine.calibration import calibrate
from neuro_engine.layers import Chain
from neuro_engine.models import topology
from neuro_engine.models.building import build_modules
from neuro_engine.models.registry import BackboneSpec, InputSpec, Weights, find_backbone
from neuro_engine.models.topology import BuildOptions, Norm
from neuro_engine.models.transformer import spiking_transformer
from neuro_engine.network import SpikingNetwork
from neuro_engine.surrogate import Surrogate

_DEFAULTS = BuildOptions()
_LUMA = (0.299, 0.587, 0.114)
"""Weights of red, green and blue in grey (ITU-R BT.601)."""


@mark_engine_module
class Backbone(Chain):
    """Layers from images (T, B, C, H, W) to feature maps (T, B, C', H', W'). `build_backbone` makes one.

    Attributes:
        spec: its entry in the list of networks.
        out_channels: C', at the width with which it was built.
    """

    def __init__(self, layers: Mapping[str, nn.Module], spec: BackboneSpec, out_channels: int) -> None:
        super().__init__(layers)
        self.spec, self.out_channels = spec, out_channels

    def initialize(self, batch: Tensor) -> None:
        """Load the pretrained weights or, without them, calibrate on a batch. Errors are as in `load_pretrained`."""
        if self.spec.weights:
            self.load_pretrained()
        else:
            calibrate(self, batch)

    def load_pretrained(self) -> None:
        """Load the weights that the spec names.

        Raises:
            ValueError: if it names none, or their file is missing, has another digest or does not fit the layers.
        """
        name, weights = self.spec.name, self.spec.weights
        if weights is None:
            raise ValueError(f"the network {name!r} has no pretrained weights")
        tensors = _read_weights(weights)
        ours, theirs = ({key: tuple(t.shape) for key, t in state.items()} for state in (self.state_dict(), tensors))
        for key in {**ours, **theirs}:
            if ours.get(key) != theirs.get(key):
                raise ValueError(
                    f"{weights.path} does not fit {name!r}: {key!r} is {theirs.get(key, 'missing')} in the file and "
                    f"{ours.get(key, 'missing')} in the network; use the width and norm of the pretrained network"
                )
        self.load_state_dict(tensors)


@mark_engine_module
class Classifier(SpikingNetwork):
    """A backbone, its head and a readout in one chain: (T, B, C, H, W) to (B, classes)."""

    def __init__(self, backbone: Backbone, head: Mapping[str, nn.Module]) -> None:
        super().__init__({**dict(backbone.items()), **head})
        self._backbone = (backbone,)  # in a tuple, so that its parameters are not in `state_dict` twice

    @property
    def backbone(self) -> Backbone:
        """The layers before the head."""
        return self._backbone[0]

    def initialize(self, batch: Tensor) -> None:
        """As `Backbone.initialize`. The head is always calibrated."""
        backbone = self.backbone
        if not backbone.spec.weights:
            calibrate(self, batch)
            return
        backbone.load_pretrained()
        with torch.no_grad():
            maps = backbone.eval()(batch)  # in training mode, batch norms would lose their pretrained statistics
        backbone.train(self.training)
        calibrate(Chain({name: layer for name, layer in self.layers.items() if name not in backbone}), maps)


def build_backbone(
    name: str, *, pretrained: bool = False, in_channels: int = 0, size: int = 0, options: BuildOptions = _DEFAULTS
) -> Backbone:
    """Build the layers of a network whose output is a feature map.

    Args:
        name: one of `backbone_names()`.
        pretrained: whether to load the weights of its spec. Otherwise they are random.
        in_channels: channels of the input; 0 for those of the spec.
        size: rows and columns of the smallest input; 0 for those of the spec.
        options: width, norm and neurons.

    Raises:
        ValueError: if there is no such network, it has no feature maps, the input is too small for it, or the weights
            cannot be loaded.
    """
    spec = find_backbone(name)
    if not spec.layers:
        raise ValueError(f"the network {name!r} has no backbone with feature maps; choose a convolutional one")
    backbone, _ = _build_parts(spec, (), in_channels, size, options)
    if pretrained:
        backbone.load_pretrained()
    return backbone


def build_classifier(
    name: str, classes: int, *, in_channels: int = 0, size: int = 0, options: BuildOptions = _DEFAULTS
) -> Classifier:
    """Build a whole network with random weights. Arguments and errors are those of `build_backbone`.

    The transformer refuses a change of the options `neuron`, `reset`, `detach_reset` and `max_spikes`.
    """
    spec = find_backbone(name)
    if spec.name != "transformer":
        return Classifier(*_build_parts(spec, (*spec.head, topology.Readout(classes)), in_channels, size, options))
    for option in ("neuron", "reset", "detach_reset", "max_spikes"):
        if (value := getattr(options, option)) != getattr(_DEFAULTS, option):
            raise ValueError(f"the transformer does not take {option}={value!r}; remove it, or choose another network")
    transformer = spiking_transformer(
        classes=classes,
        channels=in_channels or spec.input.channels,
        side=size or spec.input.size,
        norm=options.norm,
        leak=options.leak,
        surrogate=options.surrogate,
        analog_input=options.analog_input,
        width=options.width,
    )
    return Classifier(Backbone({}, spec, in_channels or spec.input.channels), dict(transformer.layers.items()))


def build(
    name: str,
    *,
    classes: int,
    channels: int = 0,
    side: int = 0,
    width: float = 1.0,
    norm: Norm = "weight",
    leak: float = 0.5,
    surrogate: Surrogate | None = None,
    analog_input: bool = True,
) -> SpikingNetwork:
    """Build a network by name, with random weights.

    Where a map of `spiking_resnet18` has one pixel, the taps that meet only padding are left out. Its weights then fit
    only sizes that trim the same kernels. `build_backbone` keeps all taps.

    Args:
        name: one of `backbone_names()`.
        classes: outputs of the readout.
        channels: channels of the input; 0 for the usual ones.
        side: rows and columns of the input; 0 for the usual ones.
        width: factor on the channels of all hidden layers. 0.25 leaves a sixteenth of the parameters.
        norm: norm of the convolutions. With "batch", fully connected layers have none.
        leak: fraction of a membrane's potential that is left after one time step.
        surrogate: gradient of the spikes; None for `triangle()`.
        analog_input: whether the input is values, such as pixels, not spikes.

    Returns:
        A network from (T, B, C, H, W) to (B, classes).

    Raises:
        ValueError: if there is no network of that name, or the input is too small for it.
    """
    options = BuildOptions(width=width, norm=norm, leak=leak, surrogate=surrogate, analog_input=analog_input)
    return build_classifier(name, classes, in_channels=channels, size=side, options=options)


def prepare_input(pixels: Tensor, spec: InputSpec) -> Tensor:
    """Give grey or RGB pixels (..., C, H, W) in [0, 1] the channels and scaling of a fixed input."""
    if not spec.fixed:
        return pixels
    planes = list(pixels.unbind(-3))
    if len(planes) == 1:
        planes *= spec.channels
    elif spec.channels == 1:
        planes = [torch.stack([weight * plane for weight, plane in zip(_LUMA, planes, strict=True)]).sum(0)]
    if spec.mean:
        planes = [(plane - mean) / std for plane, mean, std in zip(planes, spec.mean, spec.std, strict=True)]
    return torch.stack(planes, -3)


def _build_parts(
    spec: BackboneSpec, head: tuple[topology.Layer, ...], in_channels: int, size: int, options: BuildOptions
) -> tuple[Backbone, dict[str, nn.Module]]:
    """The backbone, and the modules of the head by name."""
    layers, head = (topology.scale_width(part, options.width, spec.min_channels) for part in (spec.layers, head))
    in_channels, size = in_channels or spec.input.channels, size or spec.input.size
    readout_leak = options.leak if spec.leaky_readout else 0.0
    try:
        modules = list(build_modules((*layers, *head), in_channels, size, options, readout_leak).items())
    except ValueError as error:
        raise ValueError(f"{spec.name}: {error}") from None
    end = len(modules) - len(head)
    out_channels, _ = topology.output_shape(layers, in_channels, size)
    return Backbone(dict(modules[:end]), spec, out_channels), dict(modules[end:])


def _read_weights(weights: Weights) -> dict[str, Tensor]:
    advice = f"get it from {weights.source}" if weights.source else "restore the file"
    try:
        content = Path(weights.path).expanduser().read_bytes()
    except OSError as error:
        raise ValueError(f"cannot read the pretrained weights {weights.path}: {error.strerror}; {advice}") from None
    if (digest := hashlib.sha256(content).hexdigest()) != weights.sha256.lower():
        raise ValueError(f"{weights.path} has the SHA-256 {digest}, not {weights.sha256}; {advice}")
    try:
        return safetensors.torch.load(content)
    except safetensors.SafetensorError as error:
        raise ValueError(f"{weights.path} is not a safetensors file: {error}") from None
