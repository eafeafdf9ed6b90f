"""A layer's input as FP and WG read it: time is part of the batch, and spikes are bits."""

from __future__ import annotations

from dataclasses import dataclass

import torch
from torch import Tensor

from neuro_engine.engines.storage import round_steps
from neuro_engine.kernels.choice import as_on_gpu, kernels_of
from neuro_engine.kernels.native import Spikes
from neuro_engine.precision import Precision
from neuro_engine.synapse import count_nonzeros

SavedTensors = tuple[Tensor | None, Tensor | None, Tensor | None]


@dataclass(frozen=True, slots=True)
class Operand:
    """An input of T steps. If all steps are the same, only the first one is stored.

    Attributes:
        shape: shape of the input (T, B, ...).
        folded_shape: shape (N, ...) of the stored input.
        total: number of non-zeros in the stored input. On a GPU, the number of all values: it multiplies all of them,
            and the host does not wait for their count.
        constant: True if all steps are the same. What is computed from the input is then computed once.
        spikes: the input as bits, if it is spikes and there are kernels.
        values: the input (N, ...) otherwise. On a GPU, FP has both, but only the bits are kept for BP and WG.
        nonzeros: number of non-zeros at each position of `values` (N, ...) int32, if kernels counted them.
    """

    shape: torch.Size
    folded_shape: torch.Size
    total: int
    constant: bool
    spikes: Spikes | None = None
    values: Tensor | None = None
    nonzeros: Tensor | None = None

    @property
    def steps(self) -> int:
        """Number of time steps that are stored."""
        return 1 if self.constant else self.shape[0]

    @property
    def events(self) -> Spikes | Tensor:
        """The input for event-driven kernels."""
        if self.spikes is not None:
            return self.spikes
        assert self.values is not None
        return self.values

    def dense(self, dtype: torch.dtype) -> Tensor:
        """The input as a dense tensor (N, ...) of type `dtype`."""
        if self.values is not None:
            return _channels_last(self.values.to(dtype))
        assert self.spikes is not None
        kernels = kernels_of(self.spikes.bits)
        assert kernels is not None
        unpacked = torch.float16 if dtype == torch.float16 else torch.float32
        return _channels_last(kernels.unpack(self.spikes, unpacked).to(dtype))

    def counts(self, groups: int) -> Tensor:
        """Number of non-zeros at each position, by group of channels: (N, G, ...) int32."""
        counted = self.nonzeros if self.spikes is None else self.spikes.counts
        if counted is not None and groups == 1:
            return counted.unsqueeze(1)
        return count_nonzeros(self.dense(torch.float32) if self.values is None else self.values, groups)

    def density(self) -> float:
        """Fraction of the input that is not zero; 0.0 if it is empty."""
        elements = self.folded_shape.numel()
        return self.total / elements if elements else 0.0

    def tensors(self) -> SavedTensors:
        """The tensors that BP and WG need."""
        if self.spikes is not None:
            return None, self.spikes.bits, self.spikes.counts
        return self.values, None, self.nonzeros

    def with_tensors(self, saved: SavedTensors) -> Operand:
        """This operand with the tensors that autograd saved."""
        values, bits, counts = saved
        if bits is not None and counts is not None:
            spikes = Spikes(bits, counts, self.folded_shape)
            return Operand(self.shape, self.folded_shape, self.total, self.constant, spikes)
        return Operand(self.shape, self.folded_shape, self.total, self.constant, None, values, counts)

    def without_tensors(self) -> Operand:
        """This operand without tensors, so that only autograd decides how long they stay in memory."""
        return Operand(self.shape, self.folded_shape, self.total, self.constant)


def _channels_last(x: Tensor) -> Tensor:
    """The same map with the strides of channels-last if it has one channel.

    Such a map is contiguous in both memory formats. oneDNN then looks at the strides, and is up to eight times slower
    with the others.
    """
    if x.dim() != 4 or x.shape[1] != 1 or not x.is_contiguous():
        return x
    h, w = x.shape[2:]
    return x.as_strided(x.shape, (h * w, 1, w, 1))


def is_constant(x: Tensor) -> bool:
    """True if there are several time steps and all are the same."""
    return x.shape[0] > 1 and x.stride(0) == 0


def read_operand(x: Tensor, precision: Precision) -> Operand:
    """Prepare a layer's input for the engines.

    Args:
        x: (T, B, ...). An input that is expanded over T counts as constant, unless it needs a gradient.
        precision: number format of stored values. float64 is not changed.

    Returns:
        The operand.
    """
    constant = is_constant(x) and not x.requires_grad
    distinct = (x[:1] if constant else x).detach()
    folded = (distinct if x.dtype == torch.float64 else round_steps(distinct, precision.storage)).flatten(0, 1)
    kernels = kernels_of(folded)
    if folded.dtype == torch.float64 or folded.dim() not in (2, 4) or kernels is None:
        total = int(torch.count_nonzero(folded)) if folded.is_cpu else folded.numel()
        return Operand(x.shape, folded.shape, total, constant, None, folded)
    spikes, counts = kernels.pack(folded)
    whole = x.shape, folded.shape, int(counts.sum()) if folded.is_cpu else folded.numel(), constant
    if spikes is None:
        return Operand(*whole, None, folded, counts)
    return Operand(*whole, spikes, folded if as_on_gpu(folded) else None)
