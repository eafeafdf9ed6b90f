"""A matrix product (m x k) by (k x n) on an array of R x C lanes: tiles, cycles and reads, in closed form.

The dataflow says which operand stays in the lanes and which one moves through them. A tile is as large as the array:

    output stationary   ceil(m/R) ceil(n/C) tiles of k cycles, each R + C - 2 to fill and drain
    weight stationary   ceil(k/R) ceil(n/C) tiles of m cycles, each 2R + C - 2 to load, fill and drain
    input stationary    ceil(k/R) ceil(m/C) tiles of n cycles, each 2R + C - 2

This is SCALE-Sim's systolic array (Samajdar et al., ISPASS 2020). An array that broadcasts has no cycles to fill and
drain. The operand that stays takes R cycles to load.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import NamedTuple

from neuro_engine.chip.schema import Dataflow, Feed


class ProductShape(NamedTuple):
    """The sizes of a product. They may be fractions, because they can be means over batches."""

    m: float
    k: float
    n: float


@dataclass(frozen=True, slots=True)
class Tiling:
    """A product, cut into `tiles` tiles of `fill + stream` cycles.

    Attributes:
        tiles: number of tiles.
        fill: cycles in which a tile loads, fills and drains.
        stream: operands that move through a tile, one per cycle.
        group: lanes that share the moving operands but see different zeros in them.
        first: elements of the m x k operand read from their buffer, for the whole product.
        second: elements of the k x n operand read from their buffer.
        partial: partial sums written to a buffer or read from it.
    """

    tiles: int
    fill: int
    stream: float
    group: int
    first: float
    second: float
    partial: float


def tile_product(
    dataflow: Dataflow, product: ProductShape, rows: int, columns: int, feed: Feed = Feed.SYSTOLIC
) -> Tiling:
    """Cut a product into tiles for an array of `rows` x `columns` lanes."""
    m, k, n = product
    drain = rows + columns - 2 if feed is Feed.SYSTOLIC else 0
    along_m, along_k, along_n = count_pieces(m, rows), count_pieces(k, rows), count_pieces(n, columns)
    if dataflow is Dataflow.OUTPUT_STATIONARY:
        return Tiling(along_m * along_n, drain, k, balanced_lanes(m, rows), m * k * along_n, k * n * along_m, 0.0)
    partial = 2 * (along_k - 1) * m * n
    if dataflow is Dataflow.WEIGHT_STATIONARY:
        return Tiling(along_k * along_n, rows + drain, m, balanced_lanes(k, rows), m * k * along_n, k * n, partial)
    along_m = count_pieces(m, columns)
    return Tiling(along_k * along_m, rows + drain, n, balanced_lanes(m, columns), m * k, k * n * along_m, partial)


def full_tile(dataflow: Dataflow, rows: int, columns: int) -> tuple[float, float, float]:
    """`first`, `second` and `partial` of a `Tiling`, divided by its operations. All lanes work, without fill cycles."""
    if dataflow is Dataflow.OUTPUT_STATIONARY:
        return 1 / columns, 1 / rows, 0.0
    if dataflow is Dataflow.WEIGHT_STATIONARY:
        return 1 / columns, 0.0, 2 / rows
    return 0.0, 1 / columns, 2 / rows


def balanced_lanes(extent: float, lanes: int) -> int:
    """Lanes that a tile uses if `extent` is spread evenly over as few tiles as possible."""
    return count_pieces(extent, count_pieces(extent, lanes))


def count_pieces(extent: float, size: float) -> int:
    """How many pieces of at most `size` cover `extent`, at least one. 1e-9 allows for rounding errors."""
    return max(1, math.ceil(extent / size - 1e-9))
