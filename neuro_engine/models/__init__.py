"""Networks of the literature by name, as in other libraries: `build("vgg9", classes=10)`.

They are ordinary `SpikingNetwork`s, so that counts, costs and all exports work. Call
`neuro_engine.calibration.calibrate` once before training.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial
from types import MappingProxyType

from neuro_engine.models.building import Norm, assemble
from neuro_engine.models.topology import Block, Conv, Flatten, GlobalPool, Layer, Linear, Pool, Readout, scaled
from neuro_engine.models.transformer import spiking_transformer
from neuro_engine.network import SpikingNetwork
from neuro_engine.surrogate import Surrogate

__all__ = ["MODELS", "Model", "Norm", "assemble", "build"]


@dataclass(frozen=True, slots=True)
class Model:
    """A network without its readout.

    Attributes:
        layers: the layers up to the readout; empty for the transformer, which has a builder of its own.
        channels: channels of the usual input.
        side: rows and columns of the usual input.
        paper: where the network comes from.
    """

    layers: tuple[Layer, ...]
    channels: int
    side: int
    paper: str


_VGG9 = (
    *(Conv(64), Conv(64), Pool()),
    *(Conv(128), Conv(128), Pool()),
    *(Conv(256), Conv(256), Conv(256), Pool()),
    *(Flatten(), Linear(1024)),
)
_VGG11 = (
    *(Conv(64), Pool()),
    *(Conv(128), Pool()),
    *(Conv(256), Conv(256), Pool()),
    *(Conv(512), Conv(512), Pool()),
    *(Conv(512), Conv(512), Pool()),
    Flatten(),
)
_STAGES = (Block(64), Block(64), Block(128, 2), Block(128), Block(256, 2), Block(256), Block(512, 2), Block(512))
_DVS_GESTURE = (*(Conv(128), Pool()) * 5, Flatten(), Linear(512))
_NMNIST = (*(Conv(128), Pool()) * 2, Flatten(), Linear(2048))

MODELS: Mapping[str, Model] = MappingProxyType(
    {
        "vgg9": Model(_VGG9, 3, 32, "Venkatesha et al., IEEE TSP 2021 (FedSNN)"),
        "vgg11": Model(_VGG11, 3, 32, "Simonyan and Zisserman, ICLR 2015, column A"),
        "sew_resnet18": Model((Conv(64), *_STAGES, GlobalPool(), Flatten()), 3, 32, "Fang et al., NeurIPS 2021"),
        "dvs_gesture": Model(_DVS_GESTURE, 2, 128, "Fang et al., ICCV 2021 (PLIF)"),
        "nmnist": Model(_NMNIST, 2, 34, "Fang et al., ICCV 2021 (PLIF)"),
        "transformer": Model((), 3, 32, "after Zhou et al., ICLR 2023 (Spikformer)"),
    }
)
"""All networks, by name."""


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
    """Build a network of `MODELS`.

    Args:
        name: its name.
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
    if name not in MODELS:
        raise ValueError(f"expected one of the models {', '.join(MODELS)}, got {name!r}")
    model = MODELS[name]
    layers = (*(scaled(layer, width) for layer in model.layers), Readout(classes))
    make = partial(assemble, layers) if model.layers else partial(spiking_transformer, classes=classes, width=width)
    try:
        return make(
            channels=channels or model.channels,
            side=side or model.side,
            norm=norm,
            leak=leak,
            surrogate=surrogate,
            analog_input=analog_input,
        )
    except ValueError as error:
        raise ValueError(f"{name}: {error}") from None
