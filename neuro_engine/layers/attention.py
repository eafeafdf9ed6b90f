"""Self-attention between spikes, which needs no softmax and no multiplication, and the transformer block around it."""

from __future__ import annotations

from dataclasses import replace
from typing import Any, Literal, get_args

from torch import Tensor, nn

from neuro_engine.built_in import mark_engine_module
from neuro_engine.engines.no_compile import exclude_from_compile
from neuro_engine.engines.product import run_product
from neuro_engine.layers.base import EngineLayer
from neuro_engine.layers.blocks import Chain, Residual
from neuro_engine.layers.current import Neurons
from neuro_engine.layers.norms import NormFactory, NormName
from neuro_engine.layers.spiking import SpikingConv2d
from neuro_engine.neuron import LIF
from neuro_engine.surrogate import Surrogate
from neuro_engine.synapse import LinearSynapse
from neuro_engine.trace import Engine, EngineCount, TensorClass, TensorCount

AttentionKind = Literal["spikformer", "spike-driven"]


@mark_engine_module
class MatMul(EngineLayer):
    """The matrix product of two outputs: (T, B, ..., M, K) and (T, B, ..., K, N) to values (T, B, ..., M, N).

    Args:
        analog_inputs: for each of the two: True if it is analog values, not spikes. A `Graph` sets it.
    """

    def __init__(self, analog_inputs: tuple[bool, bool] = (False, False)) -> None:
        super().__init__(LinearSynapse(), LIF(), None, analog_input=False)  # synapse and neuron never run
        self.analog_inputs = analog_inputs

    @exclude_from_compile
    def forward(self, a: Tensor, b: Tensor) -> Tensor:
        """Multiply the matrices of each time step and sample.

        Raises:
            ValueError: if the shapes do not fit.
        """
        if a.dim() < 4 or (*a.shape[:-2], a.shape[-1]) != b.shape[:-1]:
            raise ValueError(
                f"{self.name}: expected inputs (T, B, ..., M, K) and (T, B, ..., K, N), got {tuple(a.shape)} and "
                f"{tuple(b.shape)}"
            )
        product = run_product(a, b, self.analog_inputs, self.spec)
        if self.trace is not None:
            written = {TensorClass.CURRENT: TensorCount.values(product.numel(), product.numel())}
            self.trace.record(self.name, Engine.FP, EngineCount(writes=written))
        return product


@mark_engine_module
class _AttentionNeurons(Neurons):
    """Neurons whose current is a matrix product. It stays in the accumulators."""

    @exclude_from_compile
    def forward(self, spikes: Tensor, other: Tensor, values: bool) -> Tensor:  # type: ignore[override]
        """(T, B, heads, M, K) and (T, B, heads, K, N) to spikes (T, B, heads N, M, 1)."""
        current = run_product(spikes, other, (self.neuron.max_spikes > 1, values), self.spec)
        return self._fire(current.transpose(2, 3).flatten(3).unsqueeze(3).permute(0, 1, 4, 2, 3))


@mark_engine_module
class SpikingSelfAttention(nn.Module):
    """Attention between the pixels of maps (T, B, C, H, W), or between tokens (T, B, C, L). Returns such spikes.

    Three spiking layers `query`, `key` and `value` make Q, K and V, with a row for each token. The neurons `attend`
    have half the threshold of the others. The spiking layer `project` mixes the heads of their result:

    | kind | result | paper |
    |---|---|---|
    | "spikformer" | attend(scale Q (K^T V)) for each head | Zhou et al. 2023 |
    | "spike-driven" | Q AND attend(scale sum over tokens of K AND V) | Yao et al. 2023 |

    Args:
        channels: C.
        heads: groups of channels that attend by themselves. With "spike-driven" each channel does.
        kind: see above.
        scale: factor on the current of `attend`; None for 0.125 with "spikformer", and 1 with "spike-driven".
        norm: norm of the four spiking layers.
        neuron: the neurons' parameters.
        surrogate: the surrogate gradient of the spike.

    Raises:
        ValueError: if the kind is unknown, or the channels are not a multiple of the heads.
    """

    def __init__(
        self,
        channels: int,
        heads: int = 8,
        *,
        kind: AttentionKind = "spikformer",
        scale: float | None = None,
        norm: NormName | NormFactory = "weight",
        neuron: LIF | None = None,
        surrogate: Surrogate | None = None,
    ) -> None:
        super().__init__()
        if kind not in get_args(AttentionKind):
            raise ValueError(f"unknown kind={kind!r}; use one of {sorted(get_args(AttentionKind))}")
        if heads < 1 or channels % heads:
            raise ValueError(f"expected channels that are a multiple of heads={heads}, got {channels}")
        lif = neuron or LIF()
        full = kind == "spikformer"
        if scale is None:
            scale = 0.125 if full else 1.0
        gain = lif.gain * scale
        halved = replace(lif, threshold=lif.threshold / 2, reset_by=lif.reset_by and lif.reset_by / 2)

        def linear() -> SpikingConv2d:
            return SpikingConv2d(channels, channels, 1, norm=norm, neuron=lif, surrogate=surrogate)

        self.heads = heads if full else channels
        self.query, self.key, self.value = linear(), linear(), linear()
        self.key_value = MatMul((lif.max_spikes > 1,) * 2) if full else None
        self.attend = _AttentionNeurons(replace(halved, gain=gain, leak_by_channel=False), surrogate)
        self.project = linear()

    def forward(self, x: Tensor) -> Tensor:
        """Run the layers on spikes, or on sums of spikes.

        Raises:
            ValueError: if the input has the wrong shape.
        """
        maps = x.unsqueeze(3) if x.dim() == 4 else x
        q, k, v = self.query(maps), self._split_heads(self.key(maps)), self._split_heads(self.value(maps))
        if self.key_value is None:
            attended = q * self.attend(k.transpose(3, 4), v, self.attend.neuron.max_spikes > 1)
        else:
            attended = self.attend(self._split_heads(q), self.key_value(k.transpose(3, 4), v), True).reshape(maps.shape)
        output: Tensor = self.project(attended)
        return output.squeeze(3) if x.dim() == 4 else output

    def _split_heads(self, maps: Tensor) -> Tensor:
        """(T, B, C, H, W) to (T, B, heads, H W, C / heads). Channels stay neighbours in memory, also in BP."""
        tokens = maps.permute(0, 1, 3, 4, 2).flatten(2, 3)
        return tokens.reshape(*tokens.shape[:3], self.heads, -1).transpose(2, 3)

    def follow(self, values: bool) -> bool:
        outputs = [layer.follow(values) for layer in (self.query, self.key, self.value)]
        return self.project.follow(any(outputs))


@mark_engine_module
class SpikingTransformerBlock(Chain):
    """The block of Spikformer: `attention`, then an `mlp` of two layers, each with a shortcut that is added.

    It takes maps (T, B, C, H, W) or tokens (T, B, C, L), and returns sums of spikes of the same shape.

    Args:
        channels: C.
        heads: as in `SpikingSelfAttention`.
        mlp_ratio: hidden channels of the `mlp`, divided by C.
        kind: as in `SpikingSelfAttention`.
        norm: norm of all spiking layers.
        neuron: the neurons' parameters.
        surrogate: the surrogate gradient of the spike.
    """

    def __init__(
        self,
        channels: int,
        heads: int = 8,
        mlp_ratio: float = 4.0,
        *,
        kind: AttentionKind = "spikformer",
        norm: NormName | NormFactory = "weight",
        neuron: LIF | None = None,
        surrogate: Surrogate | None = None,
    ) -> None:
        options: dict[str, Any] = {"norm": norm, "neuron": neuron, "surrogate": surrogate}
        attention, hidden = SpikingSelfAttention(channels, heads, kind=kind, **options), int(channels * mlp_ratio)
        up, down = SpikingConv2d(channels, hidden, 1, **options), SpikingConv2d(hidden, channels, 1, **options)
        super().__init__({"attention": Residual(attention), "mlp": Residual({"up": up, "down": down})})

    def forward(self, x: Tensor) -> Tensor:
        """Run both parts."""
        return super().forward(x.unsqueeze(3)).squeeze(3) if x.dim() == 4 else super().forward(x)
