"""A network of convolutions with integer weights as one call. See csrc/integer.c.

Frozen backbones run this way, with the same spikes and counts as in floating point. The kernel counts each image of a
batch apart, so that each file of a prediction gets its own cost.

The upscalers use Winograd's algorithm, whose sums are exact if they fit 26 bits. So their predictions round the weights
to 10 to 12 bits, and an export to ONNX gets the same weights. Weights that do not fit are multiplied directly.
"""

from __future__ import annotations

import ctypes
import math
from collections.abc import Collection, Sequence
from typing import Any, NamedTuple

import numpy as np
import numpy.typing as npt
import torch
from torch import Tensor

from neuro_engine.kernels import buffers
from neuro_engine.kernels.native.binding import VALUES, address, call, flat_pointer, kernel
from neuro_engine.kernels.native.checks import check_per_channel, check_shape, empty_maps

MAX_BYTE = 255
SIGNED_LIMIT = MAX_BYTE + 1
"""The limit of a map of signed spikes. It has as many bits as they need with their sign."""
_MAX_NARROW_INPUT = 127  # NEON multiplies signed bytes, and AVX2 adds two products in 16 bits
_MAX_SUM = 2**31 - 1
_NARROW, _PANEL_PAIRS = 0, 64  # as in csrc/integer.h
_LINE_BYTES = 64
_MAX_PARTS = 8  # as in csrc/integer_step.h
_OPERANDS = 9  # the fields of `operands` in csrc/integer_step.h
_WINOGRAD_ROWS = ((6, 0, 0), (1, 1, 1), (1, -1, 1), (1, 2, 4), (1, -2, 4), (0, 0, 6))  # as in csrc/integer_winograd.c
_MAX_WINOGRAD_INPUT = 2**15 // 100  # the transform multiplies by up to 10 along each axis


class IntegerWeights:
    """The weights of a square convolution, in the order in which the kernel reads them. They never change.

    Args:
        whole: (O, C, K, K) in int8 or int16.
        scale: what a weight of 1 stands for, in float32 (O,).
        limit: the largest magnitude of an input. Only inputs above 255 may be negative.
        dot: whether to use VNNI or NEON's dot product, if the processor has it.

    Raises:
        ValueError: if an argument has another type or shape, or a sum could exceed 32 bits.
    """

    def __init__(self, whole: Tensor, scale: Tensor, limit: int, dot: bool = False) -> None:
        is_square = whole.dim() == 4 and whole.numel() and whole.shape[2] == whole.shape[3]
        if not (is_square and whole.dtype in (torch.int8, torch.int16) and 1 <= limit < 2**15):
            raise ValueError(
                f"weights: expected (O, C, K, K) in int8 or int16 for inputs of up to 16 bits, got {whole.dtype} "
                f"{tuple(whole.shape)} for inputs up to {limit}"
            )
        outputs, inputs, side, _ = self.shape = whole.shape
        flat_pointer("scale", scale, torch.float32)
        check_per_channel("scale", scale, outputs)
        values = whole.numpy()
        if not _fit_32_bits(values, limit):
            raise ValueError(f"weights: a sum of inputs up to {limit} could exceed 32 bits")
        self.scale, self.limit, self.dot = scale.clone(), limit, dot and bool(kernel("has_integer_dot")())
        self.is_wide = whole.dtype == torch.int16 or limit > _MAX_NARROW_INPUT
        mode, dtype = 2 * self.dot + self.is_wide, np.dtype(np.int16 if self.is_wide else np.int8)
        word, block = torch.int16 if mode == _NARROW else torch.int32, kernel("integer_block")(mode)
        blocks, words = -(-outputs // block), -(-side * inputs * dtype.itemsize // word.itemsize)
        rows = np.zeros((blocks * block, side, words * word.itemsize // dtype.itemsize), dtype)
        for column in range(side):
            rows[:outputs, :, column * inputs : (column + 1) * inputs] = values[..., column].transpose(0, 2, 1)
        self._words = torch.empty(blocks, side, words, block, dtype=word, device="cpu")
        self._words.copy_(torch.from_numpy(rows).view(word).view(blocks, block, side, words).permute(0, 2, 3, 1))
        self._budgets = torch.empty(blocks * side, -(-words // _PANEL_PAIRS), dtype=torch.int64, device="cpu")
        if mode == _NARROW:
            sizes = blocks * side, words
            call(kernel("find_integer_budgets"), address(self._words), *sizes, address(self._budgets), tasks=blocks)
        suits_winograd = self.is_wide and bool(measure_winograd_range(whole, limit).max() < 1)
        self._fields = self._words.data_ptr(), self._budgets.data_ptr(), mode, suits_winograd, self.scale.data_ptr()
        self._views: tuple[npt.NDArray[Any], ...] = self._words.numpy(), self.scale.numpy()

    def unpack(self) -> npt.NDArray[Any]:
        """The whole numbers (O, C, K, K)."""
        outputs, inputs, side, _ = self.shape
        words = self._views[0].transpose(0, 3, 1, 2)
        rows = words.flatten().view(np.int16 if self.is_wide else np.int8).reshape(math.prod(words.shape[:2]), side, -1)
        return rows[:outputs, :, : side * inputs].reshape(outputs, side, side, inputs).transpose(0, 3, 1, 2)

    def to_float(self) -> Tensor:
        """The weights in float32. NumPy computes them, so that an export stores a constant."""
        return torch.from_numpy(np.multiply(self.unpack(), self._views[1].reshape(-1, 1, 1, 1), order="C"))

    def __deepcopy__(self, memo: object) -> IntegerWeights:
        return self

    def __reduce__(self) -> tuple[Any, ...]:
        """Addresses and the order of the weights hold only in this process."""
        return IntegerWeights, (torch.from_numpy(self.unpack().copy()), self.scale, self.limit, self.dot)


def _fit_32_bits(weights: npt.NDArray[Any], limit: int) -> bool:
    return bool(
        -np.iinfo(weights.dtype).min * weights[0].size * limit <= _MAX_SUM
        or np.abs(weights, dtype=np.int32).sum((1, 2, 3), dtype=np.int64).max() * limit <= _MAX_SUM
    )


def measure_winograd_range(weights: Tensor, limit: int) -> Tensor:
    """For each output of weights (O, C, K, K), the share that they need of the range of Winograd's exact sums.

    Whole weights take that faster way if all shares are below 1. They are infinite for a layer that never takes it.
    """
    outputs, inputs, side, _ = weights.shape
    if side != 3 or inputs % 2 or limit > _MAX_WINOGRAD_INPUT:
        return weights.new_full((outputs,), math.inf, dtype=torch.float32)
    taps = weights.float().reshape(outputs, inputs, 9)
    rows = taps.new_tensor(_WINOGRAD_ROWS)
    transformed = (taps @ torch.kron(rows, rows).T).abs_().amax((1, 2))
    sums = taps.abs().sum((1, 2), dtype=torch.float64)
    if limit <= MAX_BYTE:  # no input is negative, so the weights of one sign give the largest sum
        sums = (sums + taps.sum((1, 2), dtype=torch.float64).abs()) / 2
    return torch.maximum(transformed / 2**15, (sums * limit / 2**25).float())


class Step(NamedTuple):
    """A convolution, a pool, or a `gather`. Map 0 is the network's input, and map n the output of the n-th step.

    Attributes:
        source: the map that it takes.
        side: of its kernel or window.
        stride: distance between two windows.
        padding: zeros at each border.
        channels: of a convolution's output; 0 for a pool.
        is_wide: that of its weights.
        max_spikes: the current is rounded to at most so many spikes; 0 keeps the current.
        skip: a map that is added to the current: another current, or spikes times a factor for each channel.
        divisor: 0 for a maximum. With 1 or 4, a pool adds windows of 2x2, divides and rounds. An odd last row or column
            counts twice.
        parts: see `gather`.
        is_signed: whether spikes have the sign of the current, after a negative one is multiplied by its channel's
            factor. Such a step has no `skip`.
    """

    source: int
    side: int
    stride: int
    padding: int
    channels: int = 0
    is_wide: bool = False
    max_spikes: int = 0
    skip: int | None = None
    divisor: int = 0
    parts: tuple[tuple[int, int, int], ...] = ()
    is_signed: bool = False

    @classmethod
    def gather(cls, parts: Sequence[tuple[int, int, int]]) -> Step:
        """The step that concatenates spikes. Each part is a map, its first channel, and the one after its last."""
        return cls(parts[0][0], 1, 1, 0, parts=tuple(parts))


class Operands(NamedTuple):
    """The tensors of a convolution. Bias and factors are (O,) in float32."""

    weights: IntegerWeights
    bias: Tensor
    factors: Tensor | None = None


class MapFormat(NamedTuple):
    """A map's shape (N, C, H, W), and the largest magnitude in it: 0 for a current, above 255 for signed numbers."""

    shape: tuple[int, int, int, int]
    limit: int

    @property
    def bytes(self) -> int:
        """Its size in memory."""
        if not self.limit:
            value_bytes = 4
        elif self.limit <= MAX_BYTE:
            value_bytes = 1
        else:
            value_bytes = 2
        return math.prod(self.shape) * value_bytes


class IntegerResult(NamedTuple):
    """What a network computed.

    Attributes:
        maps: the spikes that were asked for (1, N, C, H, W), by the number of the map.
        sums: those that were asked for, summed over the places (1, N, C) in float32.
        counts: for each step, its inputs that are not 0, their connections to one output channel, and the neurons that
            fired. They are 0 for a pool, and the list is empty if nothing was counted.
        current: the last map (N, C, H, W) in float32, if it is a current.
        image_counts: the counts of each image, if any were counted.
    """

    maps: dict[int, Tensor]
    sums: dict[int, Tensor]
    counts: list[list[int]]
    current: Tensor | None = None
    image_counts: Sequence[list[list[int]]] = ()


class _StepStruct(ctypes.Structure):
    _fields_ = (("sizes", ctypes.c_int64 * 21), ("unit", ctypes.c_double), ("parts", ctypes.c_int64 * 3 * _MAX_PARTS))


class IntegerNetwork:
    """Steps, and the places of their maps in memory.

    Args:
        steps: in order.
        given: the input.
        unit: the value that an input of 1 stands for.

    Attributes:
        formats: of each map.

    Raises:
        ValueError: if a step does not fit its maps.
    """

    def __init__(self, steps: Sequence[Step], given: MapFormat, unit: float = 1.0) -> None:
        if min(given.shape) < 1 or not 1 <= given.limit < 2**15:
            raise ValueError(f"input: expected a map of whole numbers of up to 16 bits, got {given}")
        self.steps, self.unit, self.formats = tuple(steps), unit, [given]
        for step in steps:
            self.formats.append(self._find_format(step))
        places, self._padded_place = self._place_maps()
        self._last_place = places[-1]
        read_maps = {source for step in steps for source in self._list_read_maps(step)}
        self._structs, padded_bytes = (_StepStruct * len(steps))(), 0
        for n, (step, struct) in enumerate(zip(steps, self._structs, strict=True), 1):
            (images, c, h, w), limit = self.formats[step.source]
            _, oc, oh, ow = self.formats[n].shape
            if step.skip is None:
                skip_kind = 0
            elif self.formats[step.skip].limit:
                skip_kind = 1
            else:
                skip_kind = 2
            if step.channels:
                kind = 0
            elif step.divisor:
                kind = 2
            elif step.parts:
                kind = 3
            else:
                kind = 1
            for fields, (source, start, stop) in zip(struct.parts, self._list_parts(step), strict=False):
                pitch = self.formats[source].shape[1] * (2 if limit > MAX_BYTE else 1)
                fields[:] = places[source] + start, pitch, stop - start
            struct.sizes[:] = (
                kind, images, h, w, oc if step.parts else c, oh, ow, oc, step.side, step.stride, step.padding,
                limit > MAX_BYTE, step.is_wide, skip_kind, step.max_spikes, step.is_signed, step.divisor // 2,
                n in read_maps, places[step.source], places[step.skip or 0], places[n],
            )  # fmt: skip
            struct.unit = 1.0 if step.source else unit
            padded_bytes = max(padded_bytes, 2 * images * c * (h + 2 * step.padding) * (w + 2 * step.padding))
        self._memory_bytes = self._padded_place + padded_bytes + 2 * _PANEL_PAIRS  # a panel may pass a map's end

    def _find_format(self, step: Step) -> MapFormat:
        known = range(len(self.formats))
        most_padding = step.side - 1 if step.channels else step.side // 2  # as torch's max_pool2d
        has_window = min(step.side, step.stride) > 0 and 0 <= step.padding <= most_padding
        skips = (None, *known) if step.channels else (None,)
        if step.parts:
            if gathered := self._find_gathered_format(step):
                return gathered
        elif step.divisor:
            if (
                step.source in known
                and step.divisor in (1, 4)
                and step == Step(step.source, 2, 2, 0, divisor=step.divisor)
            ):
                (images, channels, h, w), limit = self.formats[step.source]
                made = MapFormat((images, channels, (h + 1) // 2, (w + 1) // 2), 4 * limit // step.divisor)
                if 0 < made.limit <= MAX_BYTE:
                    return made
        elif step.source in known and step.skip in skips and has_window and (step.channels or not step.max_spikes):
            (images, channels, *sides), limit = self.formats[step.source]
            h, w = ((side + 2 * step.padding - step.side) // step.stride + 1 for side in sides)
            made = MapFormat((images, step.channels or channels, h, w), step.max_spikes if step.channels else limit)
            skip = made if step.skip is None else self.formats[step.skip]
            takes_source = limit > 0 and (limit <= MAX_BYTE or step.is_wide)
            in_bytes = 0 <= made.limit <= MAX_BYTE and skip.limit <= MAX_BYTE
            if takes_source and in_bytes and min(made.shape) > 0 and skip.shape == made.shape:
                if not step.is_signed:
                    return made
                if step.max_spikes and step.skip is None:
                    return made._replace(limit=SIGNED_LIMIT)
        raise ValueError(f"step {len(known)}: {step} does not fit the maps before it")

    def _find_gathered_format(self, step: Step) -> MapFormat | None:
        is_known = all(0 <= source < len(self.formats) for source, _, _ in step.parts)
        if not is_known or step != Step.gather(step.parts) or len(step.parts) > _MAX_PARTS:
            return None
        images, _, h, w = self.formats[step.source].shape
        for source, start, stop in step.parts:
            shape, limit = self.formats[source]
            if not (shape == (images, shape[1], h, w) and 0 <= start < stop <= shape[1] and 0 < limit <= MAX_BYTE):
                return None
        channels = sum(stop - start for _, start, stop in step.parts)
        return MapFormat((images, channels, h, w), max(self.formats[source].limit for source, _, _ in step.parts))

    def _list_parts(self, step: Step) -> tuple[tuple[int, int, int], ...]:
        """A step's input, as in `Step.gather`. A convolution reads what a gather would copy for it."""
        gathered = self.steps[step.source - 1].parts if step.channels and step.source else ()
        return step.parts or gathered or ((step.source, 0, self.formats[step.source].shape[1]),)

    def _list_read_maps(self, step: Step) -> list[int]:
        skips = [] if step.skip is None else [step.skip]
        return [*skips, *(source for source, _, _ in self._list_parts(step))]

    def _place_maps(self) -> tuple[list[int], int]:
        """Each map's offset, and the end of all. A map takes the place of one that is no longer read."""
        last_reader = {}
        for n, step in enumerate(self.steps, 1):
            for read in (step.source, *self._list_read_maps(step)):
                last_reader[read] = n
        busy_until: list[int] = []
        sizes, slots = [0] * len(self.formats), []
        for n, made in enumerate(self.formats):
            slots.append(slot := next((k for k, last in enumerate(busy_until) if last < n), len(busy_until)))
            busy_until[slot : slot + 1] = [last_reader.get(n, n)]
            sizes[slot] = max(sizes[slot], (made.bytes // _LINE_BYTES + 2) * _LINE_BYTES)  # copies take whole vectors
        return [sum(sizes[:slot]) for slot in slots], sum(sizes)

    def run(
        self,
        x: Tensor,
        operands: Sequence[Operands | None],
        dtype: torch.dtype,
        maps: Collection[int],
        sums: Collection[int] = (),
        *,
        counts: bool = False,
    ) -> IntegerResult:
        """Compute all steps.

        Args:
            x: the input (N, C, H, W): whole numbers within its limit, of any type.
            operands: for each step; None for a pool or a `gather`.
            dtype: to which the current is rounded before the neurons fire, and of the maps: float16 or float32.
            maps: the maps to return.
            sums: the maps whose sums to return.
            counts: whether to count.
        """
        given, asked = self.formats[0], {*maps, *sums}
        check_shape("input", x.shape, *given.shape)
        are_bytes = all(0 < n < len(self.formats) and 0 < self.formats[n].limit <= MAX_BYTE for n in asked)
        if dtype not in VALUES or not are_bytes:
            raise ValueError(f"outputs: expected maps of spikes in float16 or float32, got {sorted(asked)} in {dtype}")
        result = IntegerResult(
            {n: empty_maps((1, *self.formats[n].shape), 2, dtype) for n in maps},
            {n: torch.zeros(1, *self.formats[n].shape[:2], dtype=torch.float32, device="cpu") for n in sums},
            [],
        )
        table = np.zeros((len(self.steps), _OPERANDS), np.uintp)
        table[:, :-2] = [self._find_addresses(*pair) for pair in zip(self.steps, operands, strict=True)]
        for column, outputs in ((-2, result.maps), (-1, result.sums)):
            for n, output in outputs.items():
                table[n - 1, column] = output.data_ptr()
        memory = buffers.empty((self._memory_bytes,), torch.uint8)
        counted = np.zeros((len(self.steps), len(x), 3), np.int64)
        first = memory[: given.bytes].view(torch.uint8 if given.limit <= MAX_BYTE else torch.int16)
        first.view(x.movedim(1, 3).shape).movedim(3, 1).copy_(x)
        call(
            kernel("run_integer_network"), self._structs, table.ctypes, len(self.steps), address(memory),
            self._padded_place, counted.ctypes if counts else None, dtype == torch.float16,
            tasks=x.numel(),
        )  # fmt: skip
        if not (last := self.formats[-1]).limit:
            images, channels, h, w = last.shape
            current = memory[self._last_place :][: last.bytes].view(torch.float32).view(images, h, w, channels)
            result = result._replace(current=current.movedim(3, 1))
        if not counts:
            return result
        return result._replace(counts=counted.sum(1).tolist(), image_counts=counted.swapaxes(0, 1).tolist())

    def _find_addresses(self, step: Step, operands: Operands | None) -> tuple[int, ...]:
        if not step.channels and operands is None:
            return (0,) * (_OPERANDS - 2)
        (_, inputs, _, _), limit = self.formats[step.source]
        has_factors = step.is_signed or (step.skip is not None and self.formats[step.skip].limit > 0)
        if operands is not None:
            weights, bias, factors = operands
            fits = (weights.shape, weights.is_wide) == ((step.channels, inputs, step.side, step.side), step.is_wide)
            if fits and limit <= weights.limit and has_factors == (factors is not None):
                by_channel = (_find_vector(x, step.channels) for x in (bias, factors))
                return *weights._fields, *by_channel
        raise ValueError(f"operands: expected those of {step} with {inputs} inputs up to {limit}, got others")


def _find_vector(x: Tensor | None, channels: int) -> int:
    if x is None:
        return 0
    if not (x.is_cpu and x.dtype == torch.float32 and x.numel() == channels and x.is_contiguous()):
        raise ValueError(f"operands: expected {channels} values in float32 on the CPU, got {x.dtype} {tuple(x.shape)}")
    return x.data_ptr()
