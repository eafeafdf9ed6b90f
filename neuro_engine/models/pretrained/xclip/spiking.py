"""Loads a converted tower, whose file may come from the network, and runs its linear layers on the chip."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Any

import torch
import torch.nn.functional as F
from torch import Tensor, nn

from neuro_engine.built_in import mark_engine_module
from neuro_engine.kernels import reference
from neuro_engine.kernels.choice import is_exporting
from neuro_engine.kernels.integer_check import choose_instructions
from neuro_engine.kernels.native.integer import SIGNED_LIMIT, IntegerNetwork, MapFormat, Step
from neuro_engine.kernels.native.tokens import MAX_COUNT, TokenWeights
from neuro_engine.layers import EngineLayer
from neuro_engine.models.pretrained.header import Header, read_header
from neuro_engine.models.pretrained.relu_resnet import check_finite, load_tensors
from neuro_engine.models.pretrained.stages import StepRecorder
from neuro_engine.models.pretrained.xclip.host import TowerHost
from neuro_engine.models.pretrained.xclip.layout import METADATA_KEY, PATCHES, VERSION, TowerLayout
from neuro_engine.nesting import parse_json
from neuro_engine.neuron import LIF
from neuro_engine.synapse import ConvSynapse


@dataclass(frozen=True, eq=False, repr=False)
class ConvertedTower:
    """The weights of the host and of each linear layer. Those of the patches are floats, because they take pixels."""

    layout: TowerLayout
    host_tensors: Mapping[str, Tensor]
    layers: Mapping[str, TokenWeights | Tensor]


def load_tower(content: bytes) -> ConvertedTower:
    """Load a result of `convert_tower`. Sizes are checked before memory is taken.

    Raises:
        ValueError: if it is not such a file, is too large or damaged, or a weight is not finite.
    """
    layout = _read_layout(read_header(content))
    tensors = load_tensors(content)
    check_finite({name: tensor for name, tensor in tensors.items() if tensor.is_floating_point()})
    layers: dict[str, TokenWeights | Tensor] = {PATCHES: tensors.pop(f"{PATCHES}.weight").float()}
    for name in layout.list_linear_layers():
        parts = (tensors.pop(f"{name}.{part}") for part in ("weight", "centre", "gain", "scale", "bias"))
        layers[name] = TokenWeights(*parts)
    return ConvertedTower(layout, tensors, layers)


def _read_layout(header: Header) -> TowerLayout:
    try:
        version = parse_json(header.metadata[METADATA_KEY])["format"]
    except (ValueError, TypeError, KeyError):
        raise ValueError("the file has no valid description of a converted X-CLIP; convert it again") from None
    if version != VERSION:
        raise ValueError("the file of X-CLIP has a newer format; upgrade NeuroFed")
    layout = TowerLayout.infer(header.shapes)
    if {name: (header.dtypes[name], shape) for name, shape in header.shapes.items()} != layout.list_converted_tensors():
        raise ValueError("the tensors are not those of a converted X-CLIP; convert it again")
    return layout


class _ByteProduct(torch.autograd.Function):
    """ONNX's MatMulInteger. With counts below 128, its pairs of products do not saturate on any processor."""

    @staticmethod
    def forward(_: Any, counts: Tensor, weights: Tensor, offset: Tensor) -> Tensor:
        return ((counts.float() - offset) @ weights.float()).int()  # a trace needs only the shape

    @staticmethod
    def symbolic(graph: Any, counts: Any, weights: Any, offset: Any) -> Any:
        return graph.op("MatMulInteger", counts, weights, offset)


@mark_engine_module
class TokenLinear(EngineLayer):
    """A frozen linear layer from tokens (..., C) to currents. The chip runs it as a 1x1 convolution over the tokens."""

    def __init__(self, weights: TokenWeights | Tensor) -> None:
        super().__init__(ConvSynapse(1, 0), LIF(), None, analog_input=True)
        self._weights = weights
        self._unpacked: Tensor | None = None
        if isinstance(weights, TokenWeights):
            self.input_spikes = 2 * MAX_COUNT + 1  # as many bits as the counts need with their sign

    def forward(self, x: Tensor) -> Tensor:
        if is_exporting():
            return self._multiply_in_graph(x)
        tokens = x.flatten(0, -2).contiguous()
        currents, events = self._multiply(tokens)
        if self.trace is not None:
            network = _describe_product(*tokens.shape, currents.shape[1])
            record = StepRecorder(network, ((0, self.name, self.analog_input, self.input_spikes, 1),))
            record(self.trace, (events, events, 0))
        return currents.view(*x.shape[:-1], -1)

    def unpack_for_export(self) -> None:
        """Call this before a trace, which cannot follow the unpacking of the kernel's weights."""
        if isinstance(self._weights, TokenWeights):
            self._unpacked = self._weights.unpack().T.contiguous()

    def _multiply_in_graph(self, x: Tensor) -> Tensor:
        """`reference.multiply_tokens`, with a product of bytes. Float weights would take four times the space."""
        weights = self._weights
        if isinstance(weights, Tensor):
            return F.linear(x, weights)
        counts, units = reference.count_token_spikes(weights, x)
        offset = torch.tensor(MAX_COUNT + 1, dtype=torch.uint8)
        sums: Tensor = _ByteProduct.apply((counts + (MAX_COUNT + 1)).byte(), self._unpacked, offset)  # type: ignore[no-untyped-call]
        return sums.float().reshape(*x.shape[:-1], weights.outputs) * weights.scale * units + weights.bias

    def _multiply(self, tokens: Tensor) -> tuple[Tensor, int]:
        if isinstance(self._weights, Tensor):
            return F.linear(tokens, self._weights), int(tokens.count_nonzero())
        if instructions := choose_instructions():
            return self._weights.multiply(tokens, dot=instructions == "dot")
        return reference.multiply_tokens(self._weights, tokens)


@lru_cache(maxsize=64)
def _describe_product(tokens: int, inputs: int, outputs: int) -> IntegerNetwork:
    return IntegerNetwork([Step(0, 1, 1, 0, outputs, is_wide=True)], MapFormat((1, inputs, tokens, 1), SIGNED_LIMIT))


@mark_engine_module
class SpikingTower(nn.Module):
    """`TowerHost.encode` with the chip's layers. It shares the weights, has no parameters, and stays on the CPU."""

    def __init__(self, converted: ConvertedTower) -> None:
        super().__init__()
        self.converted = converted
        for name, weights in converted.layers.items():
            self.add_module(_shorten_name(name), TokenLinear(weights))

    def forward(self, clips: Tensor) -> Tensor:
        return TowerHost(self.converted.layout, self.converted.host_tensors, self._multiply).encode(clips)

    def _multiply(self, name: str, x: Tensor) -> Tensor:
        currents: Tensor = self.get_submodule(_shorten_name(name))(x)
        return currents


def _shorten_name(name: str) -> str:
    """A layer's name in traces, such as `block0_mlp_fc1`."""
    return name.removeprefix("embeddings.").replace("encoder.layers.", "block").replace(".", "_")
