"""A prediction of a plain chain of layers as one call."""

from __future__ import annotations

import ctypes
from collections.abc import Sequence
from enum import IntEnum
from typing import NamedTuple

import torch
import torch.nn.functional as F
from torch import Tensor

from neuro_engine.kernels.native.binding import address, call, flat_pointer, kernel
from neuro_engine.kernels.native.events import Geometry
from neuro_engine.kernels.native.sequence import SequenceStruct
from neuro_engine.kernels.native.synapse import check_offsets
from neuro_engine.kernels.native.weights import row_length

NUMBERS_PER_STEP = 3
"""A layer counts its non-zero inputs at all steps, then its operations, then the neurons that fired."""
_BLOCK = 64  # as in csrc


class StageKind(IntEnum):
    """What a stage does."""

    LAYER = 0
    POOL = 1
    FLATTEN = 2
    READOUT = 3
    MEAN_POOL = 4
    JOIN_STEPS = 5
    SHORTCUT = 6
    """The current of a layer, which the last neurons of a residual block receive. Only in training."""
    CONCATENATE = 7
    """The features of both branches of a fork, side by side. Only in training."""
    DROPOUT = 8
    """Only in training."""
    OUTPUT = 9
    """Puts out the spikes of a last layer that fires. Only in training."""


class ChainStage(ctypes.Structure):
    """See `stage` in csrc/chain.c. The window of a pool is the kernel of its geometry."""

    _fields_ = (
        ("kind", ctypes.c_int64),
        ("geometry", Geometry),
        ("neurons", SequenceStruct),
        *((name, ctypes.c_int64) for name in ("steps", "repeats", "is_depthwise", "dilation", "divisor")),
        *((name, ctypes.POINTER(ctypes.c_int32)) for name in ("by_row", "by_column")),
        ("factor", ctypes.c_int64),
    )

    def set_fan_out(self, by_row: Tensor, by_column: Tensor, factor: int) -> None:
        """Store copies of the three numbers whose product is the operations of an event."""
        self.by_row = (ctypes.c_int32 * self.geometry.h)(*by_row.tolist())
        self.by_column = (ctypes.c_int32 * self.geometry.w)(*by_column.tolist())
        self.factor = factor


class StageTensors(NamedTuple):
    """The tensors of a layer or the readout. All but the weights are float32 (O,), and None is absent.

    Attributes:
        rows: the weights, from `arrange_weights` or `arrange_depthwise`.
        scale: a batch norm's factor on the current.
        bias: added to the current afterwards.
        leak: a learned leak.
        threshold: a learned threshold.
        recurrent: the recurrent weights, from `arrange_recurrent`.
    """

    rows: Tensor
    scale: Tensor | None
    bias: Tensor | None
    leak: Tensor | None
    threshold: Tensor | None
    recurrent: Tensor | None


def arrange_depthwise(weight: Tensor) -> Tensor:
    """Weights (C, 1, kh, kw) as float32 (taps, padded channels)."""
    return F.pad(weight.float().flatten(1).T, (0, row_length(len(weight)) - len(weight))).contiguous()


def arrange_recurrent(weight: Tensor) -> Tensor:
    """Weights (C, C) as float32 (blocks of outputs, C, 64)."""
    by_input = F.pad(weight.float().T, (0, -len(weight) % _BLOCK))
    return by_input.reshape(len(weight), -1, _BLOCK).transpose(0, 1).contiguous()


class KernelChain:
    """Stages that each take the output of the one before, and begin and end with weights.

    Raises:
        ValueError: if they do not.
    """

    def __init__(self, stages: Sequence[ChainStage], dtype: torch.dtype) -> None:
        geometries = [stage.geometry for stage in stages]
        inputs = [g.n * g.h * g.w * g.c for g in geometries]
        outputs = [max(s.repeats, 1) * g.n * g.oh * g.ow * g.oc for s, g in zip(stages, geometries, strict=True)]
        self._weighted = [stage for stage in stages if stage.kind in (StageKind.LAYER, StageKind.READOUT)]
        ends_with_weights = stages[-1].kind in (StageKind.LAYER, StageKind.READOUT)
        if inputs[1:] != outputs[:-1] or stages[0].kind != StageKind.LAYER or not ends_with_weights:
            raise ValueError(f"stages: expected a chain from a layer to a layer, got maps of {inputs} and {outputs}")
        for g in geometries:
            check_offsets(g)
        readout = stages[-1].neurons
        self._stages = (ChainStage * len(stages))(*stages)
        self._count = len(stages)
        self._dtype = dtype
        self._most_values = max(*inputs, *outputs)
        self._membranes = torch.empty(readout.steps, readout.pixels, readout.c, dtype=torch.float32, device="cpu")
        self._mean = self._membranes[0]  # torch allocates sooner by an example than by a shape
        self._repeats = stages[0].repeats > 1
        self._fires = stages[-1].kind == StageKind.LAYER
        self._input_size = (readout.steps, readout.pixels), inputs[0] * stages[0].repeats
        self._readable_form: object = None
        self._tasks = geometries[0].n * geometries[0].oh
        self._new_numbers = ctypes.c_int64 * (NUMBERS_PER_STEP * readout.steps * len(self._weighted))

    def bind(self, tensors: Sequence[StageTensors]) -> BoundWeights:
        """Check the tensors of each layer and of the readout, and take their addresses."""
        addresses = []
        for stage, given in zip(self._weighted, tensors, strict=True):
            g = stage.geometry
            inputs = 1 if stage.is_depthwise else g.c
            shapes = {"rows": (g.kh * g.kw * inputs, row_length(g.oc)), "recurrent": (-(-g.oc // _BLOCK), g.oc, _BLOCK)}
            for name, x in given._asdict().items():
                shape = shapes.get(name, (g.oc,))
                if x is not None and x.shape != shape:
                    raise ValueError(f"{name}: expected the shape {shape}, got {tuple(x.shape)}")
                dtype = self._dtype if name == "rows" and not stage.is_depthwise else torch.float32
                addresses.append(None if x is None else flat_pointer(name, x, dtype))
        return BoundWeights(self, (ctypes.c_void_p * len(addresses))(*addresses), tensors)

    def run(self, x: Tensor, weights: BoundWeights, *, mean: bool) -> tuple[Tensor, Sequence[int]]:
        """Run all stages.

        Args:
            x: the input (T, B, C, ...). If the first stage repeats its input, only the first step is read.
            weights: from this chain's `bind`.
            mean: True for the mean of a readout over time (B, O).

        Returns:
            The membranes of the readout or the last spikes (T, B, O), and `NUMBERS_PER_STEP` times T numbers for each
            stage with weights.
        """
        if weights.chain is not self or not x.is_cpu:
            raise ValueError("expected an input on the CPU, and this chain's weights")
        if mean and self._fires:
            raise ValueError("mean: expected a chain that ends with a readout")
        if (x.shape, x.stride(), x.dtype) != self._readable_form:
            x = self._make_readable(x)
        out = torch.empty_like(self._mean if mean else self._membranes)
        numbers = self._new_numbers()
        call(
            kernel("run_chain"), self._stages, self._count, weights.addresses, address(x), self._most_values, mean,
            address(out), numbers, tasks=self._tasks,
        )  # fmt: skip
        return out.to(self._dtype) if self._fires else out, numbers[:]

    def _make_readable(self, x: Tensor) -> Tensor:
        """The input in float32, in torch's usual order and without gaps. A form that needs no copy is remembered."""
        if (x.shape[:2], x.numel()) != self._input_size:
            raise ValueError(f"input: expected {self._input_size[1]} values, got the shape {tuple(x.shape)}")
        read = x[0] if self._repeats else x
        if x.dtype is torch.float32 and read.is_contiguous():
            self._readable_form = x.shape, x.stride(), x.dtype
        return read.float().contiguous()


class BoundWeights(NamedTuple):
    """The addresses of a chain's tensors, and the tensors that have them."""

    chain: KernelChain
    addresses: ctypes.Array[ctypes.c_void_p]
    tensors: Sequence[StageTensors]
