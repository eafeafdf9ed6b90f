"""The small Real-ESRGAN (Wang et al. 2021) with signed integer spikes: a plain chain of convolutions and PReLUs.

The network computes what to add to each pixel of the input. Nothing is fitted: the conversion only chooses the value
that one spike of each channel stands for.
"""

from __future__ import annotations

from collections.abc import Mapping

import torch
from safetensors import SafetensorError
from safetensors.torch import load
from torch import Tensor

from neuro_engine.built_in import mark_workload_module
from workloads.super_resolution.integer.changed_weights import ChangedConv, Conversion
from workloads.super_resolution.integer.graph import INPUT, Channels, ConvGraph, ConvNode, GraphConv, SignedConv
from workloads.super_resolution.integer.model import IntegerUpscaler
from workloads.super_resolution.photos.latent import BLOCK, CHANNELS, MID_GREY

MAX_SPIKES = 255
MAX_WIDTH, MAX_LAYERS = 64, 64
EDGE_PADDING = 8
"""The published network takes the zeros around an image for a black frame, and shifts the colours beside it."""
_WHITE = 255
_TILE = 336


@mark_workload_module
class _ChangedSignedConv(ChangedConv, SignedConv):
    """A hidden layer."""


@mark_workload_module
class SpikingEsrgan(IntegerUpscaler):
    """See `IntegerUpscaler`. `tensors` are those of a conversion."""

    def __init__(self, tensors: Mapping[str, Tensor]) -> None:
        width = tensors["conv1.bias"].numel()
        hidden = sum(key.endswith(".slopes") for key in tensors)
        check_size(width, hidden)
        convs: dict[str, GraphConv] = {}
        read, units = Channels(INPUT, 0, 3), torch.full((3,), 1 / _WHITE)
        for name in list_layer_names(hidden):
            conv: ChangedConv
            if len(convs) < hidden:
                node = ConvNode((read,), width, 3, MAX_SPIKES, is_signed=True)
                conv = _ChangedSignedConv(node, _take(tensors, f"{name}.slopes", torch.Size((width,))))
            else:
                conv = ChangedConv(ConvNode((read,), CHANNELS, 3, 0))
            convs[name] = conv
            read, units = Channels(name, 0, width), _hold_source(conv, tensors, name, units)
        super().__init__(ConvGraph(convs, _WHITE), BLOCK, reach=len(convs), tile=_TILE)

    def forward(self, x: Tensor) -> Tensor:
        """See `IntegerUpscaler`."""
        low = x[0]
        levels = ((low + 1) * MID_GREY).round_().clamp_(0, _WHITE)
        added = self.run_graph(levels).unflatten(1, (3, BLOCK**2))
        return low.unsqueeze(2).add(added, alpha=1 / MID_GREY).flatten(1, 2)


def list_layer_names(hidden: int) -> list[str]:
    """Those of so many layers with neurons, and of the last one."""
    return [*(f"conv{number}" for number in range(1, hidden + 1)), "exit"]


def check_size(width: int, hidden: int) -> None:
    """Raise a `ValueError` unless a network can have so many channels, and so many layers with neurons."""
    if not (0 < width <= MAX_WIDTH and 0 < hidden <= MAX_LAYERS):
        raise ValueError(f"expected 1 to {MAX_LAYERS} layers of up to {MAX_WIDTH} channels, got {hidden} of {width}")


def load_esrgan(content: bytes) -> SpikingEsrgan:
    """Load a conversion, which may come from the network. Raises a `ValueError` if it is none."""
    try:
        with torch.random.fork_rng(devices=[]):
            return SpikingEsrgan(load(content))
    except (SafetensorError, KeyError) as error:
        raise ValueError(f"its file is not a converted Real-ESRGAN ({error}); name the source again") from None


def _hold_source(conv: ChangedConv, tensors: Mapping[str, Tensor], name: str, input_units: Tensor) -> Tensor:
    """Make a layer's parameters a change of the source's weights and bias. Returns the units of its outputs.

    A unit is the source's value for which one spike stands.
    """
    weight = _take(tensors, f"{name}.weight", conv.weight.shape)
    bias, units = (_take(tensors, f"{name}.{key}", conv.bias.shape) for key in ("bias", "units"))
    if not (units > 0).all():
        raise ValueError(f"{name}.units: expected positive values")
    gains = input_units.view(-1, 1, 1) / units.view(-1, 1, 1, 1)
    conv.hold_conversion(Conversion(weight * gains, bias / units, gains, 1 / units))
    return units


def _take(tensors: Mapping[str, Tensor], key: str, shape: torch.Size) -> Tensor:
    tensor = tensors[key]
    if (tensor.shape, tensor.dtype) != (shape, torch.float32) or not tensor.isfinite().all():
        raise ValueError(f"{key}: expected finite values {tuple(shape)} in float32")
    return tensor
