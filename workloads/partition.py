"""Divides a labelled training set over the workers of a federation.

Every example belongs to exactly one part, and no part is empty. Generators with the same seed give the same parts, so a
worker can compute its own part from the seed.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal, TypeAlias

import numpy as np
from numpy.typing import NDArray

from neurofed.options.settings import require

Indices = NDArray[np.int64]
Scheme: TypeAlias = Literal["iid", "dirichlet", "classes"]
"""Names of the methods in settings."""


def divide(
    scheme: Scheme,
    labels: Indices,
    parts: int,
    rng: np.random.Generator,
    *,
    alpha: float,
    classes: int,
    min_size: int = 1,
) -> list[Indices]:
    """Divide by `scheme`: `iid`, `dirichlet` with `alpha` and `min_size`, or `by_class` with `classes`."""
    if scheme == "iid":
        return iid(labels, parts, rng)
    if scheme == "classes":
        return by_class(labels, parts, classes, rng)
    return dirichlet(labels, parts, alpha, rng, min_size)


def iid(labels: Indices, parts: int, rng: np.random.Generator) -> list[Indices]:
    """Shuffle the examples and divide them evenly. The sizes of the parts differ by at most one.

    Args:
        labels: (N,) class of each example.
        parts: number of parts, from 1 to N.
        rng: random generator.

    Returns:
        For each part, the sorted indices of its examples.

    Raises:
        ValueError: if `parts` is not from 1 to N.
    """
    _check_parts(labels, parts)
    return [np.sort(part) for part in np.array_split(rng.permutation(len(labels)), parts)]


def dirichlet(labels: Indices, parts: int, alpha: float, rng: np.random.Generator, min_size: int = 1) -> list[Indices]:
    """Divide with label skew: the shares of each class are drawn from Dirichlet(alpha, ..., alpha).

    With a small alpha, few workers have most examples of a class. With a large alpha, each class is divided evenly. A
    part that is too small gets random examples, each from the largest part (the first of equal ones). Drawing the
    shares again might never end, and would favour splits with less skew.

    Args:
        labels: (N,) class of each example.
        parts: number of parts, from 1 to N.
        alpha: concentration, above 0.
        rng: random generator.
        min_size: least number of examples of a part, as far as there are enough for all parts.

    Returns:
        For each part, the sorted indices of its examples.

    Raises:
        ValueError: if `parts` is not from 1 to N or alpha is not above 0.
    """
    _check_parts(labels, parts)
    if not alpha > 0:
        raise ValueError(f"expected alpha above 0, got {alpha}")
    owner = np.empty(len(labels), dtype=np.int64)
    for label in np.unique(labels):
        members = rng.permutation(np.flatnonzero(labels == label))
        shares = rng.dirichlet(np.full(parts, alpha))
        cuts = np.rint(np.cumsum(shares)[:-1] * len(members)).astype(np.int64)
        for part, chunk in enumerate(np.split(members, cuts)):
            owner[chunk] = part
    _fill_small_parts(owner, parts, min(max(min_size, 1), len(labels) // parts), rng)
    return [np.flatnonzero(owner == part) for part in range(parts)]


def by_class(labels: Indices, parts: int, classes: int, rng: np.random.Generator) -> list[Indices]:
    """Give each part few classes (McMahan et al. 2017).

    The examples are sorted by class and cut into `parts * classes` shards of equal size, and each part gets `classes`
    random shards. A part has more classes than that if a shard begins in one class and ends in the next.

    Args:
        labels: (N,) class of each example.
        parts: number of parts, from 1 to N.
        classes: number of shards in each part, at least 1.
        rng: random generator.

    Returns:
        For each part, the sorted indices of its examples.

    Raises:
        ValueError: if `parts` is not from 1 to N or `classes` is below 1.
    """
    _check_parts(labels, parts)
    if classes < 1:
        raise ValueError(f"expected at least 1 class per part, got {classes}")
    shuffled = rng.permutation(len(labels))
    ordered = shuffled[np.argsort(labels[shuffled], kind="stable")]
    owner = np.empty(len(labels), dtype=np.int64)
    for shard, position in zip(np.array_split(ordered, parts * classes), rng.permutation(parts * classes), strict=True):
        owner[shard] = position % parts
    _fill_small_parts(owner, parts, 1, rng)
    return [np.flatnonzero(owner == part) for part in range(parts)]


def by_group(groups: Sequence[str], parts: int, rng: np.random.Generator) -> list[Indices]:
    """Keep each group in one part. Takes the groups in random order, and adds each to the smallest part.

    Args:
        groups: the group of each example.
        parts: number of parts.
        rng: random generator.

    Returns:
        For each part, the sorted indices of its examples.

    Raises:
        ConfigError: if there are fewer groups than parts.
    """
    members: dict[str, list[int]] = {name: [] for name in sorted(set(groups))}
    require(
        parts <= len(members),
        f"setting 'partition': 'group' allows at most {len(members)} workers, one for each group, got {parts}",
    )
    for index, group in enumerate(groups):
        members[group].append(index)
    grouped = list(members.values())
    partitions: list[list[int]] = [[] for _ in range(parts)]
    for position in rng.permutation(len(grouped)):
        min(partitions, key=len).extend(grouped[position])
    return [np.array(sorted(indices), dtype=np.int64) for indices in partitions]


def _fill_small_parts(owner: Indices, parts: int, min_size: int, rng: np.random.Generator) -> None:
    sizes = np.bincount(owner, minlength=parts)
    for part in range(parts):
        while sizes[part] < min_size:
            largest = sizes.argmax()
            owner[rng.choice(np.flatnonzero(owner == largest))] = part
            sizes[largest] -= 1
            sizes[part] += 1


def _check_parts(labels: Indices, parts: int) -> None:
    if not 1 <= parts <= len(labels):
        raise ValueError(f"expected from 1 to {len(labels)} parts, because each part needs an example, got {parts}")
