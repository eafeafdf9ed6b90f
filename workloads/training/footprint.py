"""How much memory a workload's settings need at least. It needs no torch, so absurd settings are refused at once.

Each estimate is a lower bound: what is refused cannot run, but what passes may still run out of memory.

A workload's settings get this check with a method `estimate_footprint`. A GPU's memory and swap are not counted.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from contextlib import suppress

from neuro_engine.models import find_backbone
from neuro_engine.models.topology import (
    BinaryBlock,
    Block,
    Conv,
    Custom,
    Layer,
    Linear,
    Pool,
    Readout,
    output_shape,
    scale_width,
)
from neurofed import units
from neurofed.errors import ConfigError
from neurofed.system.memory import available_bytes
from workloads.backbones import blame_setting
from workloads.traits import Footprint, describe_settings

BYTES_PER_LABEL = 24
"""The class of a generated example, and its index in the partition."""
_BYTES_PER_PARAMETER = 12
"""float32 in the network, in the global model and in the update."""
_BYTES_PER_ACTIVATION = 4
_FORWARD_FRACTION = 1 / 8
"""Without a backward pass, only one layer is kept at a time. The largest takes at least this part of all."""
_BYTES_PER_PROCESS = 20 << 20
_HEAD_NEURONS, _BACKBONE_BYTES_PER_PIXEL = 128, 64
_TRANSFORMER_STEM: tuple[Layer, ...] = (Conv(32), Pool(), Conv(64), Pool(), Conv(128), Pool(), *[Conv(128)] * 3)
"""The transformer has no list of layers. It is larger than these."""


def count_network(model: str, width: float, size: int, *, head: bool = True, cut: int = 0) -> tuple[int, int]:
    """The weights of a network, and the values that its layers compute for one frame of `size` rows and columns.

    The network lacks the last `cut` layers of its backbone.
    """
    with blame_setting("model"):
        spec = find_backbone(model)
    spec = dataclasses.replace(spec, layers=spec.layers[: len(spec.layers) - cut])
    layers = (*spec.layers, *spec.head) if spec.layers or spec.head else _TRANSFORMER_STEM
    layers = (*layers, Readout(2)) if head and spec.head else spec.layers or layers
    parameters, activations, channels, side = 0, size**2, 1, size
    for layer in scale_width(layers, width, spec.min_channels):
        inputs, (channels, side) = channels, output_shape([layer], channels, side)
        match layer:
            case Conv():
                parameters += layer.kernel**2 * inputs * channels
            case BinaryBlock() if side == 1:  # a classifier leaves out the taps that meet only padding
                parameters += (inputs + channels) * channels
            case Block():
                parameters += 9 * (inputs + channels) * channels
            case Linear() | Readout():
                parameters += inputs * channels
        if isinstance(layer, Conv | Block | Custom | Linear):
            activations += channels * side**2
    return parameters, activations


def estimate_image_classifier(
    model: str, width: float, size: int, steps: int, *, digits: bool, cut: int = 0
) -> Footprint:
    """The footprint of a network that sees an image for some time steps. `digits`: on scikit-learn's digits."""
    parameters, activations = count_network(model, width, size, cut=cut)
    return Footprint(parameters, steps * activations, *_count_digits(size, digits), calibration_examples=16)


def estimate_feature_classifier(size: int, steps: int, *, digits: bool) -> Footprint:
    """The same for a head of some time steps on any frozen backbone, which takes at least one image at a time."""
    data_bytes, examples = _count_digits(size, digits)
    return Footprint(0, steps * _HEAD_NEURONS, data_bytes + _BACKBONE_BYTES_PER_PIXEL * size**2, examples)


def _count_digits(size: int, used: bool) -> tuple[int, int]:
    """The memory of the digits, and the number of training examples."""
    return (1797 * 3 * size**2, 1437) if used else (0, 0)


def describe_shortage(
    settings: object, batch: int = 0, *, calibrates: bool = False, frozen: bool = False, processes: int = 1
) -> str:
    """Why settings do not fit into the memory of this machine. Empty if they may fit.

    Args:
        settings: of a workload. Without `estimate_footprint` they need only the processes.
        batch: number of examples that a process trains on at once, if `batch_size` and `micro_batch` allow it.
        calibrates: whether the network is calibrated here.
        frozen: whether early layers are not trained.
        processes: number of processes that hold the network and the data.
    """
    total = estimate_footprint(settings).train_examples

    def estimate_bytes(values: object) -> int:
        need, traits = estimate_footprint(values), describe_settings(values)
        filled = batch * need.train_examples // total if total else batch
        limits = traits.batch_size or filled, traits.micro_batch or filled
        trained = min(filled, *limits) * (_FORWARD_FRACTION if frozen else 1)
        examples = max(trained, calibrates * need.calibration_examples * _FORWARD_FRACTION)
        held_bytes = _BYTES_PER_PROCESS + need.parameters * _BYTES_PER_PARAMETER + need.data_bytes
        return processes * held_bytes + int(examples * need.activations * _BYTES_PER_ACTIVATION)

    need_bytes, free_bytes = estimate_bytes(settings), available_bytes()
    if need_bytes <= free_bytes:
        return ""
    causes = [f"workload.{name}={getattr(settings, name)}" for name in _find_causes(settings, estimate_bytes)]
    causes += [f"{processes} processes"] if processes > 1 else []
    return (
        f"{', '.join(causes) or 'the workload'}: at least {units.data(need_bytes)} of memory are needed, but "
        f"{units.data(free_bytes)} are available: choose smaller values, or allow more memory"
    )


def estimate_footprint(settings: object) -> Footprint:
    """The footprint of any workload's settings; empty if they do not state one."""
    return (describe_settings(settings).estimate_footprint or Footprint)()


def _find_causes(settings: object, estimate_bytes: Callable[[object], int]) -> list[str]:
    """The settings of which a quarter would save a fifth of the memory, those that save most first."""
    smaller = {}
    if not dataclasses.is_dataclass(settings) or isinstance(settings, type):
        return []
    for field in dataclasses.fields(settings):
        value = getattr(settings, field.name)
        if type(value) in (int, float) and value > 1:
            with suppress(ConfigError):
                quarter = type(value)(max(1, value / 4))
                smaller[field.name] = estimate_bytes(dataclasses.replace(settings, **{field.name: quarter}))
    return sorted((name for name in smaller if smaller[name] < 0.8 * estimate_bytes(settings)), key=smaller.__getitem__)
