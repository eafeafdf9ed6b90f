"""A training step of a chain of layers and residual blocks as one call for each direction."""

from __future__ import annotations

import ctypes
import math
from collections.abc import Iterable, Sequence
from typing import ClassVar, NamedTuple

import torch
from torch import Tensor

from neuro_engine.kernels import buffers
from neuro_engine.kernels.native.binding import address, call, kernel, pointer
from neuro_engine.kernels.native.chain import StageKind
from neuro_engine.kernels.native.checks import check_map, check_shape
from neuro_engine.kernels.native.layer import LayerStruct, Steps
from neuro_engine.kernels.native.sequence import SequenceStruct

TENSORS = ("weight", "gain", "bias", "leak", "threshold", "recurrent", "running_mean", "running_variance")
"""What a layer may have. With a batch norm, gain and bias are gamma and beta."""
MASK = len(TENSORS)
"""The slot of a dropout's factors, which are in the order of its map."""
LEARNED = 6
"""So many of the first of these have gradients."""
NO_NORM, WEIGHT_NORM, BATCH_NORM = range(3)
NO_MAP = -1
"""The skip of a stage that has none. Map 0 is the input, and map k + 1 is the output of stage k."""
_VALUES_OF_TASK = 1 << 19
"""With fewer outputs and weights for each thread, waking it for every kernel takes as long as it saves."""


class TrainingStage(ctypes.Structure):
    """See `stage` in csrc/training.c. The window of a pool is the kernel of its geometry."""

    _fields_ = (
        *((name, ctypes.c_int64) for name in ("kind", "norm", "has_state", "each_step", "averages_steps")),
        ("layer", LayerStruct),
        ("loop", LayerStruct),
        ("sequence", SequenceStruct),
        ("scatter_limits", ctypes.c_double * 4),
        *((name, ctypes.c_float) for name in ("factor", "momentum", "epsilon")),
        ("leaks", ctypes.c_int64),
        ("places", ctypes.c_int64 * (MASK + 1)),
        *((name, ctypes.c_int64) for name in ("source", "skip", "opens_block", "opens_side_branch", "first_number")),
    )


class SynapseCounts(NamedTuple):
    """What was counted of a synapse and its neurons, by time step."""

    events: Steps
    forward_ops: Steps
    fired: Steps
    gradients: Steps
    backward_ops: Steps
    weight_ops: Steps


class ForwardPass(NamedTuple):
    """The readout's membranes or the last spikes (T, B, O), what BP and WG need, and the numbers for `read_counts`."""

    output: Tensor
    input: Tensor
    record: Tensor
    numbers: list[int]


class TrainingChain:
    """Stages from a layer to a readout or an output. Each reads the one before, except in a block or a fork.

    Args:
        stages: the stages. What their addresses point at must outlive this object.
        shapes: of the tensors that the stages' places number. Those with gradients come first.
        dtype: type in which values and weights are stored.

    Raises:
        ValueError: if the stages are no such chain.
    """

    wg_ns: ClassVar[ctypes.Array[ctypes.c_int64] | None] = None
    """A profiler may set an array of one number. Each backward pass adds the calling thread's CPU time in WG to it."""

    def __init__(self, stages: Sequence[TrainingStage], shapes: Sequence[torch.Size], dtype: torch.dtype) -> None:
        geometries = [stage.layer.forward for stage in stages]
        outputs = [max(1, s.layer.repeats) * g.n * g.oh * g.ow * g.oc for s, g in zip(stages, geometries, strict=True)]
        _check_maps(stages, outputs)
        self._stages, self._count = (TrainingStage * len(stages))(*stages), len(stages)
        self._shapes, self._dtype, self._first = list(shapes), dtype, self._stages[0].layer.forward
        self._learned = sum(place >= 0 for stage in stages for place in stage.places[:LEARNED])
        self._strides = [torch.empty(shape, device="meta").stride() for shape in shapes[: self._learned]]
        self._output_shape = stages[-1].layer.steps, geometries[-1].n // stages[-1].layer.steps, geometries[-1].oc
        self._output_dtype = torch.float32 if stages[-1].kind == StageKind.READOUT else dtype
        self._new_numbers = ctypes.c_int64 * _place_numbers(self._stages)
        self._new_addresses = ctypes.c_void_p * len(shapes)
        self._values = sum(outputs) + sum(map(math.prod, shapes))
        sizes = (ctypes.c_int64 * 2)()
        kernel("measure_training")(self._stages, self._count, sizes)
        self._record_shape, self._shared_shape = ((size,) for size in sizes)

    def forward(self, x: Tensor, tensors: Sequence[Tensor]) -> ForwardPass | None:
        """FP of the input (N, C, ...). It updates the running statistics.

        Returns None if the tensors are not contiguous float32 of the chain's shapes, or if weights are not finite.
        """
        if (addresses := self._point(tensors, len(self._shapes))) is None:
            return None
        g, x = self._first, check_map("input", x.to(self._dtype))
        check_shape("input", x.shape, g.n, g.c, g.h, g.w)
        record, shared = buffers.empty(self._record_shape, torch.uint8), buffers.empty(self._shared_shape, torch.uint8)
        out = torch.empty(self._output_shape, dtype=self._output_dtype, device="cpu")
        numbers, invalid = self._new_numbers(), ctypes.c_int32(0)
        call(
            kernel("train_forward"), self._stages, self._count, addresses,
            pointer("input", x, self._dtype), address(record), address(shared), address(out), numbers,
            ctypes.byref(invalid), tasks=self._values // _VALUES_OF_TASK,
        )  # fmt: skip
        return None if invalid.value else ForwardPass(out, x, record, numbers[:])

    def backward(
        self, grad: Tensor, done: ForwardPass, learned: Sequence[Tensor], *, counting: bool
    ) -> tuple[list[Tensor], list[int]]:
        """BP and WG: the gradients of `learned`, and all numbers of the step.

        `grad` is the gradient of the output (T, B, O), or of a readout's mean over time (B, O).
        """
        is_mean = grad.shape == self._output_shape[1:] and self._stages[-1].kind == StageKind.READOUT
        if not (is_mean or grad.shape == self._output_shape) or done.record.shape != self._record_shape:
            raise ValueError(f"gradient: expected {self._output_shape} of this chain's pass, got {tuple(grad.shape)}")
        if (addresses := self._point(learned, self._learned)) is None:
            raise ValueError(
                f"tensors: expected contiguous float32 of the shapes of the forward pass on the CPU, got "
                f"{[(x.dtype, tuple(x.shape), x.device.type) for x in learned]}"
            )
        grad, shared = grad.contiguous(), buffers.empty(self._shared_shape, torch.uint8)
        layouts = zip(self._shapes, self._strides, strict=False)
        grads = [buffers.empty_strided(shape, strides, torch.float32) for shape, strides in layouts]
        numbers = self._new_numbers()
        numbers[:] = done.numbers  # type: ignore[assignment]
        call(
            kernel("train_backward"), self._stages, self._count, addresses,
            address(done.input), address(done.record), address(shared), pointer("gradient", grad, self._output_dtype),
            is_mean, self._new_addresses(*[x.data_ptr() for x in grads]), numbers, counting, self.wg_ns,
            tasks=self._values // _VALUES_OF_TASK,
        )  # fmt: skip
        return grads, numbers[:]

    def read_counts(self, numbers: Sequence[int], stage: int, *, recurrent: bool = False) -> SynapseCounts:
        """The counts of a stage's synapse, at the steps that it has run."""
        rows, described = len(SynapseCounts._fields), self._stages[stage]
        steps = (described.loop if recurrent else described.layer).steps
        length = described.layer.steps * described.layer.repeats
        begin = described.first_number + recurrent * length * rows
        found = [tuple(numbers[start : start + length]) for start in range(begin, begin + rows * length, length)]
        return SynapseCounts(*(row[:steps] for row in found))._replace(fired=SynapseCounts(*found).fired)

    def _point(self, tensors: Sequence[Tensor], count: int) -> ctypes.Array[ctypes.c_void_p] | None:
        if [x.shape for x in tensors] != self._shapes[:count] or not all(map(is_readable, tensors)):
            return None
        return self._new_addresses(*[x.data_ptr() for x in tensors])


def _place_numbers(stages: Iterable[TrainingStage]) -> int:
    """Give each stage the place of its numbers. Returns how many there are."""
    count = 0
    for stage in stages:
        stage.first_number, synapses = count, 2 if stage.loop.steps else 1
        count += synapses * len(SynapseCounts._fields) * stage.layer.steps * stage.layer.repeats
    return count


def _check_maps(stages: Sequence[TrainingStage], outputs: list[int]) -> None:
    """Raise a ValueError unless each stage reads earlier maps of its size."""
    inputs = [g.n * g.h * g.w * g.c for g in (stage.layer.forward for stage in stages)]
    maps = [inputs[0], *outputs]
    skips = [outputs[k] - (inputs[k] if stage.kind == StageKind.CONCATENATE else 0) for k, stage in enumerate(stages)]
    fit = [
        0 <= stage.source <= k
        and maps[stage.source] == inputs[k]
        and (stage.skip == NO_MAP or (0 <= stage.skip <= k and maps[stage.skip] == skips[k]))
        for k, stage in enumerate(stages)
    ]
    if (
        not all(fit)
        or stages[0].kind not in (StageKind.LAYER, StageKind.SHORTCUT)
        or stages[-1].kind not in (StageKind.READOUT, StageKind.OUTPUT)
    ):
        raise ValueError(f"stages: expected a chain from a layer to an output, got maps of {inputs} and {outputs}")


def is_readable(x: Tensor) -> bool:
    """True if a chain can read this parameter or buffer."""
    return x.dtype is torch.float32 and x.is_cpu and x.is_contiguous()
