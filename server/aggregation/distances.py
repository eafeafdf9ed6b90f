"""Distances between updates, computed from their scalar products. The size of these does not depend on the model.

d_i is the change of the global model by update i, and G_ij = d_i . d_j. For a centre v = sum_i a_i d_i, the squared
distance to update i is |v - d_i|^2 = a.G.a - 2 (G a)_i + G_ii. So rules read the updates only twice: once to compute G,
and once for the weighted sum. All iterations between use only G.
"""

from __future__ import annotations

import numpy as np
import numpy.typing as npt

from server.aggregation.base import Model
from server.aggregation.update_file import CoordinateBlock, Spool

Vector = npt.NDArray[np.float64]
Matrix = npt.NDArray[np.float64]


def gram_matrix(spool: Spool) -> Matrix:
    """The scalar products G of the changes, (updates, updates)."""
    total = np.zeros((len(spool), len(spool)))
    for block in spool.blocks():
        deltas = _deltas(block)
        total += deltas @ deltas.T
    return total


def update_norms(spool: Spool) -> Vector:
    """The Euclidean norm of each change."""
    total = np.zeros(len(spool))
    for block in spool.blocks():
        total += np.square(_deltas(block)).sum(axis=1)
    return np.sqrt(total)


def combine_updates(spool: Spool, weights: Vector) -> Model:
    """The global model plus the weighted sum of the changes."""
    return spool.map_blocks(lambda block: block.base.astype(np.float64) + weights @ _deltas(block))


def squared_distances(products: Matrix) -> Matrix:
    """Squared distances between all updates. The diagonal is exactly 0."""
    squares = np.diagonal(products)
    result: Matrix = np.maximum(squares[:, None] + squares[None, :] - 2 * products, 0.0)
    np.fill_diagonal(result, 0.0)
    return result


def distances_from(weights: Vector, products: Matrix) -> Vector:
    """Distances of the updates from their weighted sum."""
    centre_products = products @ weights
    squared = weights @ centre_products - 2 * centre_products + np.diagonal(products)
    result: Vector = np.sqrt(np.maximum(squared, 0.0))
    return result


def _deltas(block: CoordinateBlock) -> Matrix:
    wide = block.rows.astype(np.float64)
    wide -= block.base.astype(np.float64)
    return wide
