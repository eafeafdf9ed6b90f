"""Linear algebra for many tiny problems. Libraries solve one after the other; here each step runs over all of them."""

from __future__ import annotations

import numpy as np

from workloads.interpolation.patches import Floats


def gram_matrices(vectors: Floats) -> Floats:
    """The upper triangles (n, n, C) of the products of vectors (M, n, C) with each other. The rest is zero."""
    _, count, problems = vectors.shape
    gram = np.zeros((count, count, problems), np.float32)
    for row in range(count):
        np.einsum("pc,pkc->kc", vectors[:, row], vectors[:, row:], out=gram[row, row:])
    return gram


def combine(vectors: Floats, coefficients: Floats) -> Floats:
    """The sums (M, C) of vectors (M, n, C) times their coefficients (n, C)."""
    sums: Floats = np.einsum("pkc,kc->pc", vectors, coefficients)
    return sums


class Cholesky:
    """The factors A = R^T R of positive semidefinite matrices.

    If A is a Gram matrix, the columns of R are its vectors' coordinates in their Gram-Schmidt basis. A vector that
    depends on the earlier ones adds no axis: its row of R is zero, and so is its part of each solution.

    Args:
        matrices: upper triangles (n, n, C). They are overwritten.
        least_pivots: (n, C) or (C,). A vector counts as dependent if its new part has at most this squared length.

    Attributes:
        upper: R, (n, n, C).
    """

    def __init__(self, matrices: Floats, least_pivots: Floats) -> None:
        self.upper = matrices
        self._inverse_diagonal = np.empty(matrices.shape[1:], np.float32)
        for i, least in enumerate(np.broadcast_to(least_pivots, matrices.shape[1:])):
            row, inverse = matrices[i, i:], self._inverse_diagonal[i]
            row -= np.einsum("kc,kjc->jc", matrices[:i, i], matrices[:i, i:])
            np.divide(row[0] > least, np.sqrt(np.maximum(row[0], least)), out=inverse)
            row *= inverse

    def substitute_forward(self, right_sides: Floats) -> Floats:
        """Solve R^T y = b, for b of shape (n, C)."""
        y = np.empty_like(right_sides)
        for i, inverse in enumerate(self._inverse_diagonal):
            y[i] = (right_sides[i] - np.einsum("kc,kc->c", self.upper[:i, i], y[:i])) * inverse
        return y

    def substitute_back(self, right_sides: Floats) -> Floats:
        """Solve R x = y, for y of shape (n, C)."""
        x = np.empty_like(right_sides)
        for i, inverse in reversed(list(enumerate(self._inverse_diagonal))):
            x[i] = (right_sides[i] - np.einsum("kc,kc->c", self.upper[i, i + 1 :], x[i + 1 :])) * inverse
        return x
