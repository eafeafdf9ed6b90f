"""The exact work of one row of an array for given bits and integers: cycles, operations and sums.

`tests/rtl` has the same rows in Verilog and checks that all three are equal. The cycles are those of the cost model.
"""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from neuro_engine.cost.rows import WORD_BITS

PIPELINE_CYCLES = 3
"""Cycles of a job besides those of its units: fetch and load of the first unit, accumulation of the last operand."""

Bits = NDArray[np.bool_]
Ints = NDArray[np.integer]


def word_counts(bits: Bits, word_bits: int = WORD_BITS) -> NDArray[np.int64]:
    """Number of set bits in each word of the bitmaps, along the last axis. The last word is padded with zeros."""
    padding = [(0, 0)] * (bits.ndim - 1) + [(0, -bits.shape[-1] % word_bits)]
    words = np.pad(bits, padding).reshape(*bits.shape[:-1], -1, word_bits)
    return np.asarray(np.count_nonzero(words, axis=-1), np.int64)


def word_cycles(counts: Ints, empty_word_cycles: int = 1) -> NDArray[np.int64]:
    """Cycles of a row for units with `counts` non-zeros each."""
    return np.where(counts > 0, counts, empty_word_cycles).astype(np.int64)


def lockstep_cycles(counts: Ints, queue_depth: int = 0, empty_word_cycles: int = 1) -> NDArray[np.int64]:
    """Cycles of a group of rows that share the operands of a unit, such as the weights of a word's channels.

    The group holds the operands of `queue_depth + 1` units. A row may start unit i when all rows have finished unit
    i - queue_depth - 1. With a depth of 0 the rows run in lock-step: a unit takes as long as its slowest row. If the
    depth is at least the number of units, the group takes as long as the row with the most work. New operands arrive
    in the cycle in which the oldest are dropped, one unit per cycle, so no row waits for them.

    Args:
        counts: non-zeros, as (..., rows, units).
        queue_depth: number of units that a row may be ahead of the slowest row.
        empty_word_cycles: cycles of a unit without non-zeros.

    Returns:
        Cycles of shape (...), without those that fill and empty the pipeline.
    """
    cycles = word_cycles(counts, empty_word_cycles)
    if queue_depth == 0:
        return np.asarray(cycles.max(axis=-2).sum(axis=-1))
    row_done = np.zeros(cycles.shape[:-1], np.int64)
    all_done = np.zeros((cycles.shape[-1] + 1, *cycles.shape[:-2]), np.int64)
    for unit in range(cycles.shape[-1]):
        given_up = all_done[max(0, unit - queue_depth)]  # entry i: when all rows are done with the first i units
        row_done = np.maximum(row_done, given_up[..., None]) + cycles[..., unit]
        all_done[unit + 1] = row_done.max(axis=-1)
    return np.asarray(all_done[-1])


@dataclass(frozen=True, slots=True, eq=False)
class RowWork:
    """The work of a row, or of a group of rows, in one job.

    Attributes:
        cycles: cycles from the start of the job to its last sum, `PIPELINE_CYCLES` included.
        operations: accumulations (FP, WG) or multiply-accumulations (BP), over all lanes.
        sums: the accumulators at the end.
    """

    cycles: int
    operations: int
    sums: NDArray[np.int64]


def fp_group(
    spikes: Bits, weights: Ints, *, queue_depth: int = 0, word_bits: int = WORD_BITS, empty_word_cycles: int = 1
) -> RowWork:
    """FP of several pixels that share weights, one per row, in the cycles of `lockstep_cycles`.

    A pixel's spikes select rows of weights. Each lane accumulates one output channel.

    Args:
        spikes: bitmaps of the (rows, K) inputs.
        weights: (K, lanes).
        queue_depth: number of words that a row may be ahead of the slowest row.
        word_bits: bits of a word.
        empty_word_cycles: cycles of a word without spikes.
    """
    counts = word_counts(spikes, word_bits)
    cycles = int(lockstep_cycles(counts, queue_depth, empty_word_cycles))
    sums = spikes.astype(np.int64) @ weights.astype(np.int64)
    return RowWork(PIPELINE_CYCLES + cycles, int(counts.sum()) * weights.shape[1], sums)


def wg_row(spikes: Bits, gradient: Ints, *, word_bits: int = WORD_BITS, empty_word_cycles: int = 1) -> RowWork:
    """WG of one weight: the sum of the output's gradient over all places where the input spiked.

    The row sees the AND of two bitmaps: that of the spikes and that of the non-zero gradients. The values come from a
    list of the non-zero gradients.

    Args:
        spikes: bitmap of one input channel at (K,) pixels and time steps.
        gradient: gradient of one output channel at the same (K,).
        word_bits: bits of a word.
        empty_word_cycles: cycles of a word without a spike that meets a gradient.
    """
    matches = spikes & (gradient != 0)
    counts = word_counts(matches, word_bits)
    cycles = PIPELINE_CYCLES + int(word_cycles(counts, empty_word_cycles).sum())
    return RowWork(cycles, int(counts.sum()), np.array([gradient[matches].sum(dtype=np.int64)]))


def bp_row(
    gradient: Ints, weights: Ints, *, lanes: int, needed: Bits | None = None, empty_word_cycles: int = 1
) -> RowWork:
    """BP of one pixel: each non-zero gradient times its row of weights. Each lane computes one input channel.

    The row reads the list of non-zeros once for each group of `lanes` input channels. If an output is not needed,
    because its surrogate gradient is zero, its lane is switched off: it does no operation and its sum stays zero. A
    group without any needed output is skipped like an empty word.

    Args:
        gradient: gradient of the (K,) outputs that the pixel is connected to.
        weights: (K, channels). In the last group, lanes without a channel are switched off.
        lanes: lanes of the row.
        needed: whether the gradient of each of the (channels,) is needed. By default all are.
        empty_word_cycles: cycles of a group in which nothing is needed.
    """
    channels = weights.shape[1]
    wanted = np.ones(channels, np.bool_) if needed is None else needed
    nonzeros = int(np.count_nonzero(gradient))
    counts = nonzeros * (word_counts(wanted, lanes) > 0)
    cycles = PIPELINE_CYCLES + int(word_cycles(counts, empty_word_cycles).sum())
    sums = (gradient.astype(np.int64) @ weights.astype(np.int64)) * wanted
    return RowWork(cycles, nonzeros * int(wanted.sum()), sums)
