"""IMDN (Hui et al. 2019) with integer spikes, in the variant without attention that was NTIRE 2022's baseline.

* Its leaky ReLUs are neurons with up to 127 spikes.
* Its signed maps are up to 255 spikes around a resting count. Padding with zeros would look like a strong negative
  value. So their last channel always rests, which shows the next layer where the border is.
* The image also reaches the output through a linear layer, so spikes need not code its brightness exactly.
"""

from __future__ import annotations

from collections.abc import Mapping

import torch
import torch.nn.functional as F
from safetensors import SafetensorError
from safetensors.torch import load
from torch import Tensor

from neuro_engine.built_in import mark_workload_module
from neuro_engine.device import build_like
from workloads.super_resolution.integer.changed_weights import ChangedConv, Conversion
from workloads.super_resolution.integer.graph import INPUT, Channels, ConvGraph, ConvNode, GraphConv
from workloads.super_resolution.integer.model import IntegerUpscaler, enlarge_bicubically
from workloads.super_resolution.photos.latent import BLOCK, CHANNELS, MID_GREY, local_contrast, local_mean

INNER_SPIKES, SIGNED_SPIKES, RESTING_SPIKES = 127, 255, 128
MAX_WIDTH, MAX_BLOCKS = 64, 32
SMOOTH_CONTRAST = 0.03
"""Below this local contrast, four grey levels, the result fades to the bicubic one. Spikes would leave grain there."""
_FIRST_WIDTHS = {"entry": 32, "block1mix": 48}
"""Most channels of the first maps. They see few pixels, so they have few principal components that matter."""
_TILE = 352


def list_nodes(width: int, blocks: int) -> dict[str, ConvNode]:
    """The layers. In a block, each of three layers passes on three quarters of its channels; `mix` gets the rest."""
    image = (Channels(INPUT, 0, 3),)
    trunk = _plan_trunk("entry", width)
    nodes = {trunk.map: ConvNode(image, trunk.stop, 3, SIGNED_SPIKES)}
    quarter = width // 4
    for block in range(1, blocks + 1):
        kept = [trunk]
        passed = trunk
        for name in (f"block{block}{letter}" for letter in "abc"):
            nodes[name] = ConvNode((passed,), width, 3, INNER_SPIKES)
            kept.append(Channels(name, 0, quarter))
            passed = Channels(name, quarter, width)
        nodes[f"block{block}d"] = ConvNode((passed,), quarter, 3, SIGNED_SPIKES)
        kept.append(Channels(f"block{block}d", 0, quarter))
        trunk = _plan_trunk(f"block{block}mix", width)
        nodes[trunk.map] = ConvNode(tuple(kept), trunk.stop, 1, SIGNED_SPIKES)
    nodes["tail"] = ConvNode((trunk,), width, 3, SIGNED_SPIKES)
    nodes["direct"] = ConvNode(image, CHANNELS, 5, 0)
    nodes["exit"] = ConvNode((Channels("tail", 0, width),), CHANNELS, 3, 0, skip="direct")
    return nodes


def _plan_trunk(name: str, width: int) -> Channels:
    return Channels(name, 0, min(width, _FIRST_WIDTHS.get(name, width)))


def has_resting_channel(name: str) -> bool:
    """Whether the last channel of a map always has `RESTING_SPIKES`."""
    return name.endswith(("entry", "mix", "tail"))


@mark_workload_module
class ConvertedConv(ChangedConv):
    """Its parameters are a change of the converted weights, in units of the deviations of its inputs and outputs.

    The change acts on centred inputs. Otherwise each step would shift the output by the inputs' resting counts.
    """

    def __init__(self, name: str, node: ConvNode, tensors: Mapping[str, Tensor]) -> None:
        super().__init__(node)

        def take(key: str, like: Tensor) -> Tensor:
            tensor = tensors[f"{name}.{key}"]
            if (tensor.shape, tensor.dtype) != (like.shape, torch.float32) or not tensor.isfinite().all():
                raise ValueError(f"{name}.{key}: expected finite values {tuple(like.shape)} in float32")
            return tensor

        base = take("base_weight", self.weight), take("base_bias", self.bias)
        output_gain, input_gain = take("output_gain", self.bias), take("input_gain", self.input_mean)
        self.input_mean = take("input_mean", self.input_mean)
        gains, taps = output_gain.view(-1, 1, 1, 1) * input_gain, node.side**2
        centring = -(input_gain * self.input_mean).flatten()
        if has_resting_channel(node.sources[-1].map):  # unlike a bias, it is missing where the padding is
            gains[:, -1] = 0
            by_tap = torch.kron(centring[:, None] / RESTING_SPIKES, torch.eye(taps))
            self.hold_conversion(Conversion(*base, gains, output_gain, tap_centring=by_tap))
        else:
            self.hold_conversion(Conversion(*base, gains, output_gain, centring.repeat_interleave(taps)))


@mark_workload_module
class SpikingImdn(IntegerUpscaler):
    """See `IntegerUpscaler`. `tensors` are those of a conversion."""

    def __init__(self, tensors: Mapping[str, Tensor]) -> None:
        width = tensors["tail.base_bias"].numel()
        blocks = sum(key.endswith("mix.base_bias") for key in tensors)
        check_size(width, blocks)
        convs: dict[str, GraphConv] = {
            name: ConvertedConv(name, node, tensors) for name, node in list_nodes(width, blocks).items()
        }
        super().__init__(ConvGraph(convs, SIGNED_SPIKES), BLOCK, reach=4 * blocks + 6, tile=_TILE)

    def forward(self, x: Tensor) -> Tensor:
        """See `IntegerUpscaler`."""
        low = x[0]
        levels = ((low + 1) * MID_GREY).round_().clamp_(0, SIGNED_SPIKES)
        sharp = (self.run_graph(levels) / MID_GREY).sub_(1)
        tint = local_mean(F.conv2d(sharp, build_like(low, build_block_means)) - low)  # pairs may teach other colours
        share = (local_contrast(low - local_mean(low)) / SMOOTH_CONTRAST).clamp_max(1).square()
        return enlarge_bicubically(low + tint, BLOCK).lerp_(sharp, share)


def build_block_means() -> Tensor:
    """Filters (3, 48, 1, 1) that give the mean colour of each block."""
    return torch.eye(3).repeat_interleave(BLOCK**2, dim=1)[..., None, None] / BLOCK**2


def check_size(width: int, blocks: int) -> None:
    """Raise a `ValueError` unless a network can have so many channels and blocks."""
    if width % 4 or not (0 < width <= MAX_WIDTH and 0 < blocks <= MAX_BLOCKS):
        raise ValueError(
            f"expected 1 to {MAX_BLOCKS} blocks with a multiple of 4 channels up to {MAX_WIDTH}, got {blocks} "
            f"blocks with {width}"
        )


def load_imdn(content: bytes) -> SpikingImdn:
    """Load a conversion, which may come from the network. Raises a `ValueError` if it is none."""
    try:
        with torch.random.fork_rng(devices=[]):
            return SpikingImdn(load(content))
    except (SafetensorError, KeyError) as error:
        raise ValueError(f"its file is not a converted IMDN ({error}); name the source again") from None
