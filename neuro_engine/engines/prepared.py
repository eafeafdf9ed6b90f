"""Weights that are normalised, rounded and arranged once, for all calls that need no gradient.

A change is found by a hash of the weights. Torch's own version counter misses `.data`, NumPy's views and optimizers of
other libraries. The hash reads all weights, so an owner who knows that they stay uses `FixedWeights`.
"""

from __future__ import annotations

import ctypes
import weakref
from collections.abc import Callable, Hashable, Sequence
from contextvars import ContextVar
from typing import NamedTuple, Protocol, TypeVar

import xxhash
from torch import Tensor, nn

from neuro_engine.engines.storage import round_weights
from neuro_engine.kernels import native
from neuro_engine.precision import Precision
from neuro_engine.synapse import ConvTransposeSynapse, Synapse

T = TypeVar("T")


class FixedWeights:
    """The promise that weights and layers stay the same between the calls of `run`. A change needs a new object."""

    def __init__(self) -> None:
        self._hashes: dict[nn.Parameter, Hashable] = {}

    def run(self, function: Callable[..., T], *arguments: object) -> T:
        """Call a function. Networks in it do not look for changes of weights that an earlier call has seen."""
        token = _fixed_weights.set(self)
        try:
            return function(*arguments)
        finally:
            _fixed_weights.reset(token)

    def hash_once(self, x: Tensor) -> Hashable:
        """The hash of a tensor. That of a parameter is remembered."""
        if not isinstance(x, nn.Parameter):
            return _hash_values(x)
        if x not in self._hashes:
            self._hashes[x] = _hash_values(x)
        return self._hashes[x]


_fixed_weights: ContextVar[FixedWeights | None] = ContextVar("fixed_weights", default=None)


def get_fixed_weights() -> FixedWeights | None:
    """The promise under which this call runs, if any."""
    return _fixed_weights.get()


class _Layer(Protocol):
    precision: Precision

    @property
    def synapse(self) -> Synapse: ...


class PreparedWeights(NamedTuple):
    """Weights as they are stored, and as the event-driven kernels read them if those serve the synapse."""

    values: Tensor
    rows: Tensor | None


_prepared: weakref.WeakKeyDictionary[_Layer, tuple[Hashable, Tensor | None, Tensor | None]] = (
    weakref.WeakKeyDictionary()
)
"""By layer: the version of the sources, the values unless they are the first source itself, and the rows. It is no
attribute of the layer, so that copies and files of a network do not have it."""


def prepare_weights(layer: _Layer, sources: Sequence[Tensor], compute: Callable[[], Tensor]) -> PreparedWeights:
    """The prepared weights of a layer on the CPU whose precision is not stochastic.

    Args:
        layer: they are kept as long as it exists, or until `forget_weights`.
        sources: all tensors that the weights depend on.
        compute: computes the weights. It is called if a source has changed.

    Raises:
        ValueError: as `round_weights` does.
    """
    synapse, precision = layer.synapse, layer.precision
    fixed = get_fixed_weights()
    version = synapse, precision.storage, *map(fixed.hash_once if fixed else _hash_values, sources)
    kept = _prepared.get(layer)
    if kept is None or kept[0] != version:
        values, transposed = round_weights(compute(), precision), isinstance(synapse, ConvTransposeSynapse)
        rows = native.arrange_weights(values, transposed=transposed) if synapse.plain else None
        kept = _prepared[layer] = version, None if values.data_ptr() == sources[0].data_ptr() else values, rows
    return PreparedWeights(sources[0] if kept[1] is None else kept[1], kept[2])


def forget_weights(layer: _Layer) -> None:
    """Free the prepared weights of a layer, because it trains."""
    _prepared.pop(layer, None)


def _hash_values(x: Tensor) -> Hashable:
    x = x if x.is_contiguous() else x.contiguous()
    return x.shape, x.dtype, *hash_memory([view_memory(x)])


def view_memory(x: Tensor) -> ctypes.Array[ctypes.c_char]:
    """The bytes of a tensor on the CPU that has no gaps. They are valid only as long as it has this memory."""
    return (ctypes.c_char * x.nbytes).from_address(x.data_ptr())


def hash_memory(views: Sequence[ctypes.Array[ctypes.c_char]]) -> list[int]:
    """A hash of each view."""
    return list(map(xxhash.xxh3_64_intdigest, views))
