"""The cycles of the rows of an array: exact for given bits, and their mean for a density.

They are checked against rows in Verilog. docs/cost-model.md says what that shows.

A row processes one unit of work after the other: words of a bitmap in FP and WG, groups of channels in BP. A unit takes
one cycle for each of its non-zeros. A unit without any takes `empty_word_cycles`: 1 if the row looks ahead and knows
that the word is empty, 2 if it does not.
"""

from __future__ import annotations

import math

import numpy as np
from numpy.typing import NDArray

WORD_BITS = 32
"""Bits in a word of spikes."""

Bits = NDArray[np.bool_]
Ints = NDArray[np.integer]


def word_counts(bits: Bits, word_bits: int = WORD_BITS) -> NDArray[np.int64]:
    """Number of set bits in each word of the bitmaps, along the last axis. The last word is padded with zeros."""
    padding = [(0, 0)] * (bits.ndim - 1) + [(0, -bits.shape[-1] % word_bits)]
    words = np.pad(bits, padding).reshape(*bits.shape[:-1], -1, word_bits)
    return np.asarray(np.count_nonzero(words, axis=-1), np.int64)


def word_cycles(counts: Ints, empty_word_cycles: int = 1) -> NDArray[np.int64]:
    """Cycles of a row for units with `counts` non-zeros each."""
    _check_queue(0, empty_word_cycles)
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
    _check_queue(queue_depth, empty_word_cycles)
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


def expected_lockstep_cycles(
    density: float, word_bits: int = WORD_BITS, rows: int = 1, queue_depth: int = 0, empty_word_cycles: int = 1
) -> float:
    """Mean cycles per word of a group of rows, in a long stream of independent bits.

    Without a queue the result is exact, from the binomial distribution. With a queue the group loses less time than in
    lock-step: cycles per word = mean + loss in lock-step / (1 + queue_depth * mean / standard deviation), where mean
    and deviation are those of the cycles of one word. This formula is chosen. It is exact for depths of 0 and infinity.
    For 2 to 64 rows and depths up to 15 it is within 5 % of `lockstep_cycles`. A simpler model, in which all rows wait
    after every queue_depth + 1 words, is an upper bound and up to 42 % too high.

    Args:
        density: probability of a set bit.
        word_bits: bits of a word.
        rows: rows of the group.
        queue_depth: number of words that a row may be ahead of the slowest row.
        empty_word_cycles: cycles of a word without set bits.
    """
    _check_queue(queue_depth, empty_word_cycles)
    if not 0 <= density <= 1:
        raise ValueError(f"expected a density from 0 to 1, got {density}")
    probability = _cycle_probabilities(density, word_bits, empty_word_cycles)
    cycles = np.arange(len(probability))
    mean = float(probability @ cycles)
    deviation = math.sqrt(float(probability @ (cycles - mean) ** 2))
    at_most = np.minimum(np.cumsum(probability), 1.0)
    lockstep = float(np.sum(1.0 - at_most**rows))  # E[max] = sum over c >= 0 of P(max > c)
    if deviation == 0:  # all words take the same time
        return mean
    return mean + (lockstep - mean) / (1 + queue_depth * mean / deviation)


def _cycle_probabilities(density: float, word_bits: int, empty_word_cycles: int) -> NDArray[np.float64]:
    """Probability that a word takes 0, 1, 2 ... cycles."""
    cycles = np.zeros(1 + max(word_bits, empty_word_cycles))
    for count in range(word_bits + 1):
        probability = math.comb(word_bits, count) * density**count * (1 - density) ** (word_bits - count)
        cycles[count or empty_word_cycles] += probability
    return cycles


def _check_queue(queue_depth: int, empty_word_cycles: int) -> None:
    if queue_depth < 0:
        raise ValueError(f"expected a queue depth of at least 0, got {queue_depth}")
    if empty_word_cycles < 1:
        raise ValueError(f"expected at least 1 cycle for an empty word, got {empty_word_cycles}")
