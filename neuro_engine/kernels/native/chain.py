"""A prediction of a plain chain of layers as one call."""

from __future__ import annotations

import ctypes
from collections.abc import Sequence
from enum import IntEnum
from functools import lru_cache
from typing import NamedTuple

import torch
from torch import Tensor

from neuro_engine.kernels.native.binding import address, call, flat_pointer, int64, kernel
from neuro_engine.kernels.native.events import Geometry
from neuro_engine.kernels.native.neuron import NeuronStruct
from neuro_engine.kernels.native.synapse import check_offsets
from neuro_engine.kernels.native.weights import row_length


class StageKind(IntEnum):
    """What a stage does."""

    LAYER = 0
    POOL = 1
    FLATTEN = 2
    READOUT = 3
    MEAN_POOL = 4
    """Only in training."""


class ChainStage(ctypes.Structure):
    """See `stage` in csrc/chain.c. The window of a pool is the kernel of its geometry."""

    _fields_ = (
        ("kind", ctypes.c_int64),
        ("geometry", Geometry),
        ("neuron", NeuronStruct),
        ("steps", ctypes.c_int64),
        ("repeats", ctypes.c_int64),
        ("limits", ctypes.c_double * 2),
    )


class KernelChain:
    """Stages that each take the output of the one before, and end with a readout.

    Raises:
        ValueError: if they do not.
    """

    def __init__(self, stages: Sequence[ChainStage], dtype: torch.dtype) -> None:
        self._stages, self._dtype = (ChainStage * len(stages))(*stages), dtype
        self._geometries = [stage.geometry for stage in self._stages]
        inputs = [g.n * g.h * g.w * g.c for g in self._geometries]
        outputs = [s.repeats * g.n * g.oh * g.ow * g.oc for s, g in zip(stages, self._geometries, strict=True)]
        if inputs[1:] != outputs[:-1] or stages[-1].kind != StageKind.READOUT:
            raise ValueError(f"stages: expected a chain that ends with a readout, got maps of {inputs} and {outputs}")
        for g in self._geometries:
            check_offsets(g)
        last, steps = self._geometries[-1], stages[-1].steps
        self._most, self._output_shape = int64(max(*inputs, *outputs)), (steps, last.n // steps, last.oc)
        first, self._repeats = self._geometries[0], stages[0].repeats > 1
        self._input_size = self._output_shape[:2], inputs[0] * stages[0].repeats
        self._count, self._tasks = int64(len(stages)), first.n * first.oh
        self._new_addresses = ctypes.c_void_p * len(stages)
        self._weighted = [
            (n, (g.kh * g.kw * g.c, row_length(g.oc)), (g.oc,))
            for n, g in enumerate(self._geometries)
            if stages[n].kind in (StageKind.LAYER, StageKind.READOUT)
        ]

    def bind(self, weights: Sequence[tuple[Tensor, Tensor | None]]) -> BoundWeights:
        """Check the weights of each layer and the readout: its rows after `arrange_weights`, and its bias."""
        all_rows, biases, alive = self._new_addresses(), self._new_addresses(), []
        for (n, rows_shape, bias_shape), (rows, bias) in zip(self._weighted, weights, strict=True):
            if rows.shape != rows_shape or (bias is not None and bias.shape != bias_shape):
                raise ValueError(f"stage {n}: expected rows {rows_shape} and a bias {bias_shape}, got other shapes")
            all_rows[n] = flat_pointer("rows", rows, self._dtype)
            alive.append(rows)
            if bias is not None:
                alive.append(bias.to(torch.float32, memory_format=torch.contiguous_format, copy=True))
                biases[n] = flat_pointer("bias", alive[-1], torch.float32)
        return BoundWeights(self, all_rows, biases, alive)

    def run(self, x: Tensor, weights: BoundWeights, *, mean: bool) -> Tensor | None:
        """The membranes of the readout (T, B, O); None if the input of a stage is denser than its limit.

        Args:
            x: the input (T, B, C, ...). If the first stage repeats its input, only the first step is read.
            weights: from this chain's `bind`.
            mean: True for the mean over time (B, O), with torch's bits.
        """
        if weights.chain is not self or not x.is_cpu or (x.shape[:2], x.numel()) != self._input_size:
            raise ValueError(f"input: expected {self._input_size[1]} values on the CPU and this chain's weights")
        if x.dtype is not torch.float32 or not _is_packed(x.shape, x.stride(), self._repeats):
            x = x.to(torch.float32).contiguous()
        at_once = mean and self._output_shape[0] <= 2  # torch adds more steps in an order of its own
        out, dense = x.new_empty(self._output_shape[1:] if at_once else self._output_shape), ctypes.c_int32(0)
        call(
            kernel("run_chain"), self._stages, self._count, weights.rows, weights.biases, address(x),
            self._dtype is torch.float16, self._most, at_once, address(out), ctypes.byref(dense), tasks=self._tasks,
        )  # fmt: skip
        if dense.value:
            return None
        return out.mean(0) if mean and not at_once else out


class BoundWeights(NamedTuple):
    """The addresses of a chain's weights, and the tensors that have them."""

    chain: KernelChain
    rows: ctypes.Array[ctypes.c_void_p]
    biases: ctypes.Array[ctypes.c_void_p]
    tensors: list[Tensor]


@lru_cache(maxsize=256)
def _is_packed(shape: torch.Size, strides: tuple[int, ...], repeats: bool) -> bool:
    """True if what is read of an input has torch's usual order, without gaps."""
    return torch.empty_strided(shape[int(repeats) :], strides[int(repeats) :], device="meta").is_contiguous()
