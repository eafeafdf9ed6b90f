"""The mean cycles of the rows of an array, for a density of bits.

The tests compare them with the exact cycles for given bits, and those with rows in Verilog.
docs/chip.md says what that shows.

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


def expected_lockstep_cycles(
    density: float, word_bits: int = WORD_BITS, rows: int = 1, queue_depth: int = 0, empty_word_cycles: int = 1
) -> float:
    """Mean cycles per word of a group of rows, in a long stream of independent bits.

    The rows share the operands of a word. A row may start word i when all have finished word i - queue_depth - 1.

    Without a queue the result is exact, from the binomial distribution. With a queue the group loses less time than in
    lock-step: cycles per word = mean + loss in lock-step / (1 + queue_depth * mean / standard deviation), where mean
    and deviation are those of the cycles of one word. This formula is chosen. It is exact for depths of 0 and infinity.
    For 2 to 64 rows and depths up to 15 it is within 5 % of the exact cycles. A simpler model, in which all rows wait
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
