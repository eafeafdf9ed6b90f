"""A prediction of a plain chain of layers as one call."""

from __future__ import annotations

import ctypes
from collections.abc import Sequence
from enum import IntEnum

import torch
from torch import Tensor

from neuro_engine.kernels.native.binding import address, call, flat_pointer, int64, kernel, pointer
from neuro_engine.kernels.native.checks import check_map, check_shape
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
        self._most, self._output_shape = int64(max(outputs)), (steps, last.n // steps, last.oc)
        self._new_addresses = ctypes.c_void_p * len(stages)
        self._weighted = [
            (n, (g.kh * g.kw * g.c, row_length(g.oc)), (g.oc,))
            for n, g in enumerate(self._geometries)
            if stages[n].kind in (StageKind.LAYER, StageKind.READOUT)
        ]

    def run(self, x: Tensor, weights: Sequence[tuple[Tensor, Tensor | None]]) -> Tensor | None:
        """The membranes of the readout (T, B, O); None if the input of a stage is denser than its limit.

        Args:
            x: the input (N, C, ...).
            weights: for each layer and the readout, its weights after `arrange_weights`, and its bias.
        """
        first, count, x = self._geometries[0], len(self._stages), check_map("input", x.to(self._dtype))
        check_shape("input", x.shape, first.n, first.c, first.h, first.w)
        all_rows, biases, alive = self._new_addresses(), self._new_addresses(), []
        for (n, rows_shape, bias_shape), (rows, bias) in zip(self._weighted, weights, strict=True):
            if rows.shape != rows_shape or (bias is not None and bias.shape != bias_shape):
                raise ValueError(f"stage {n}: expected rows {rows_shape} and a bias {bias_shape}, got other shapes")
            all_rows[n] = flat_pointer("rows", rows, self._dtype)
            if bias is not None:
                alive.append(
                    bias if bias.dtype == torch.float32 and bias.is_contiguous() else bias.float().contiguous()
                )
                biases[n] = flat_pointer("bias", alive[-1], torch.float32)
        out, dense = torch.empty(self._output_shape, dtype=torch.float32, device="cpu"), ctypes.c_int32(0)
        call(
            kernel("run_chain"), self._stages, int64(count), all_rows, biases, pointer("input", x, self._dtype),
            self._dtype == torch.float16, self._most, address(out), ctypes.byref(dense), tasks=first.n * first.oh,
        )  # fmt: skip
        return None if dense.value else out
