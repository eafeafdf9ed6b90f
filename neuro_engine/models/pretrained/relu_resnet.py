"""A pretrained ResNet in plain torch: what is converted, and the baseline of the conversion."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from pathlib import Path

import safetensors.torch
import torch
import torch.nn.functional as F
from torch import Tensor, nn

from neuro_engine.built_in import mark_engine_module
from neuro_engine.layer_names import prefix_errors
from neuro_engine.models.pretrained.attention_pool import AttentionPool
from neuro_engine.models.pretrained.header import read_header
from neuro_engine.models.pretrained.layout import ConvLayout, ResNetLayout, find_prefix, infer_layout
from neuro_engine.models.pretrained.source import Source, find_source

STEM_POOL = (3, 2, 1)
"""Kernel size, stride and padding of the maximum after the first convolution."""
_DAMAGED = "the file is damaged or incomplete; get it again"


def halve_maps(x: Tensor) -> Tensor:
    """The means of 2x2 windows in (B, C, H, W). An odd last row or column is kept, as a stride of 2 keeps it."""
    return F.avg_pool2d(x, 2, ceil_mode=True, count_include_pad=False)


@mark_engine_module
class ReluResNet(nn.Module):
    """A ResNet without its classifier: images (B, 3, H, W) to maps. `state_dict` has timm's keys.

    Args:
        layout: its shape.
        tensors: its `state_dict`. Other tensors are ignored, but for those of an attention pool.

    Attributes:
        pool: gives CLIP's embedding of the last maps; None in a plain ResNet.
    """

    def __init__(self, layout: ResNetLayout, tensors: Mapping[str, Tensor]) -> None:
        super().__init__()
        self.layout, self.pool = layout, AttentionPool(layout, tensors) if layout.embedding else None
        with torch.random.fork_rng(devices=[]):
            for conv in layout.convs():
                sizes = conv.inputs, conv.outputs, conv.kernel, conv.stride, conv.kernel // 2
                self._add(conv.name, nn.Conv2d(*sizes, bias=False))
                self._add(conv.norm_name, nn.BatchNorm2d(conv.outputs))
        self.load_state_dict(tensors, strict=False)
        for parameter in self.parameters():
            if parameter.dim() == 4:
                parameter.data = parameter.data.contiguous(memory_format=torch.channels_last)

    def _add(self, path: str, module: nn.Module) -> None:
        *parents, name = path.split(".")
        parent: nn.Module = self
        for part in parents:
            if not hasattr(parent, part):
                parent.add_module(part, nn.Module())
            parent = parent.get_submodule(part)
        parent.add_module(name, module)

    def convolve(self, conv: ConvLayout, x: Tensor) -> Tensor:
        """Apply one convolution and its batch norm."""
        return self.get_submodule(conv.norm_name)(self.get_submodule(conv.name)(x))  # type: ignore[no-any-return]

    def fold(self, conv: ConvLayout) -> tuple[Tensor, Tensor]:
        """The weights and the bias of a convolution that includes its batch norm."""
        state = self.get_submodule(conv.norm_name).state_dict()
        gain = state["weight"] * torch.rsqrt(state["running_var"] + 1e-5)
        weight = self.get_parameter(f"{conv.name}.weight").detach()
        return weight * gain.view(-1, 1, 1, 1), state["bias"] - gain * state["running_mean"]

    def maps(self, x: Tensor) -> dict[int, Tensor]:
        """The output of each stage (B, C, H', W'), by its number."""
        for conv in self.layout.stem_convs:
            x = self.convolve(conv, x).relu()
        x, outputs = halve_maps(x) if self.layout.embedding else F.max_pool2d(x, *STEM_POOL), {}
        for stage in self.layout.stages:
            for block in self.layout.blocks(stage):
                skip = x
                for conv in block.body[:-1]:
                    x = self.convolve(conv, x).relu()
                if block.pools:
                    x, skip = halve_maps(x), halve_maps(skip)
                if block.projection:
                    skip = self.convolve(block.projection, skip)
                x = (self.convolve(block.body[-1], x) + skip).relu()
            outputs[stage] = x
        return outputs

    def forward(self, x: Tensor) -> Tensor:
        """The output of the last stage."""
        return self.maps(x)[self.layout.stages[-1]]


def load_relu_network(name: str | Source) -> ReluResNet:
    """Load a ResNet by its name on the hub or from a safetensors file, in evaluation mode.

    Raises:
        ValueError: as `find_source`, or if the file is not a ResNet with finite weights.
    """
    source = name if isinstance(name, Source) else find_source(name)
    with prefix_errors(source.name):
        shapes = read_header(source.path).shapes
        layout, prefix = infer_layout(shapes), find_prefix(shapes)
        stored = read_tensors(source.path, [name for name in shapes if name.startswith(prefix)])
        tensors = {name.removeprefix(prefix): tensor for name, tensor in stored.items()}
        if not all(tensor.is_floating_point() for name, tensor in tensors.items() if not name.endswith("_tracked")):
            raise ValueError("expected weights in floating point, got a quantised network")
        network = ReluResNet(layout, tensors)
        check_finite(network.state_dict() | (network.pool.tensors if network.pool else {}))
    return network.eval()


def load_tensors(content: bytes) -> dict[str, Tensor]:
    """The tensors of a safetensors file. Raises a ValueError if it is damaged."""
    try:
        return safetensors.torch.load(content)
    except (safetensors.SafetensorError, KeyError, RuntimeError):
        raise ValueError(_DAMAGED) from None


def read_tensors(path: Path, names: Collection[str]) -> dict[str, Tensor]:
    """Some tensors of a safetensors file. The others take no memory. Raises a ValueError if it is damaged."""
    try:
        with safetensors.safe_open(path, "pt") as file:
            return {name: file.get_tensor(name) for name in names}
    except (safetensors.SafetensorError, KeyError, RuntimeError, OSError):
        raise ValueError(_DAMAGED) from None


def check_finite(tensors: Mapping[str, Tensor]) -> None:
    """Raise a ValueError if a value is NaN or infinite. Then so is the sum, which takes less memory to check."""
    if not all(tensor.sum(dtype=torch.float32).isfinite() for tensor in tensors.values()):
        raise ValueError("the weights contain NaN or infinity")
