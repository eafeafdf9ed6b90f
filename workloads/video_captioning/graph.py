"""The bidirectional temporal graph: which region of each frame belongs to which object, read forwards and backwards.

Nodes are the regions of a clip's frames. The similarity of two regions of different frames is a weighted mean of three
numbers from 0 to 1:

    appearance  (1 + cosine of their features) / 2
    iou         intersection over union of their boxes
    area        exp(-|a_min / a_max - 1|) of their areas

A small object can move so far between two frames that its boxes do not overlap. So links of the kind "chain" compute
the iou of boxes that are `CHAIN_BOX_SCALE` times as wide and high. They compare a region with the place where the
object was last seen, and with its mean appearance. Both differ from the paper, which compares with the first region
(links of the kind "anchor").

The forward graph begins at the first frame, the backward graph at the last one. In both, `P[k, t]` is the region of
frame t that belongs to trajectory k, with t in the order of the clip. So column 0 of the forward graph is the identity,
and so is column T - 1 of the backward graph.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

import numpy as np
from numpy.typing import NDArray

Floats = NDArray[np.float32]
Indices = NDArray[np.int64]
Direction = Literal["forward", "backward"]
Link = Literal["anchor", "chain"]
CHAIN_BOX_SCALE = 2.0
"""Factor by which links of the kind "chain" enlarge boxes before they compute the iou."""
_ABSENT_SIMILARITY = -1.0
"""Similarity to an absent region. It is lower than the similarity of any two regions."""


@dataclass(frozen=True, slots=True)
class SimilarityWeights:
    """Weight of each part of the similarity. Without features, the weight of appearance is 0."""

    appearance: float = 1.0
    iou: float = 1.0
    area: float = 1.0


def iou(a: Floats, b: Floats) -> Floats:
    """Intersection over union of boxes (..., 4), which broadcast. 0 if both are empty.

    A box is left, top, right and bottom.
    """
    low, high = np.maximum(a[..., :2], b[..., :2]), np.minimum(a[..., 2:], b[..., 2:])
    common = np.prod(np.clip(high - low, 0, None), axis=-1)
    union = area(a) + area(b) - common
    ratio: Floats = np.divide(common, union, out=np.zeros_like(common), where=union > 0)
    return ratio


def area(boxes: Floats) -> Floats:
    """Areas of boxes (..., 4). An empty box has the area 0."""
    sides: Floats = np.clip(boxes[..., 2:] - boxes[..., :2], 0, None)
    return sides[..., 0] * sides[..., 1]


def scale_boxes(boxes: Floats, factor: float) -> Floats:
    """Boxes (..., 4), made `factor` times as wide and high around the same centres."""
    middle, half = (boxes[..., :2] + boxes[..., 2:]) / 2, (boxes[..., 2:] - boxes[..., :2]) * np.float32(factor / 2)
    return np.concatenate((middle - half, middle + half), axis=-1)


def area_ratio(a: Floats, b: Floats) -> Floats:
    """exp(-|a_min / a_max - 1|) of the areas of boxes (..., 4), which broadcast. 1 if the areas are equal."""
    first, second = area(a), area(b)
    largest = np.maximum(first, second)
    ratio = np.divide(np.minimum(first, second), largest, out=np.ones_like(largest), where=largest > 0)
    score: Floats = np.exp(ratio - 1)
    return score


def assign(similarity: Floats) -> Indices:
    """Assign rows to columns of a square matrix, one to one, so that the sum of similarities is largest: (K,)."""
    from scipy.optimize import linear_sum_assignment  # type: ignore[import-untyped]

    columns: Indices = linear_sum_assignment(similarity, maximize=True)[1]
    return columns.astype(np.int64)


class _RegionPairs:
    """Similarities of all pairs of regions of a clip. The regions of all frames are numbered in one sequence."""

    def __init__(self, boxes: Floats, features: Floats, link: Link, weights: SimilarityWeights) -> None:
        self.weights = weights
        around = scale_boxes(boxes, CHAIN_BOX_SCALE if link == "chain" else 1.0)
        place = weights.iou * iou(around[:, None], around) + weights.area * area_ratio(boxes[:, None], boxes)
        self.place: Floats = place
        self.inner: Floats = features @ features.T
        """Inner products of the features. Those of sums of features follow from them."""


class _Trajectories:
    """What is known about each trajectory so far: where its object was last seen, and its mean appearance.

    Args:
        pairs: the pairs of regions of the clip.
        regions: indices (K,) of the trajectories' regions in the first frame.
        present: (K,): whether these regions are present.
        link: see `link_trajectories`.
    """

    def __init__(self, pairs: _RegionPairs, regions: Indices, present: NDArray[np.bool_], link: Link) -> None:
        self._pairs, self._link = pairs, link
        self._last, self._known = regions.copy(), present.copy()
        self._inner = pairs.inner[regions] * present[:, None]
        """Inner products of the sum of a trajectory's features with the features of every region."""
        self._squared = pairs.inner[regions, regions] * present
        """Squared lengths of these sums."""

    def similarity(self, regions: Indices, present: NDArray[np.bool_]) -> Floats:
        """Similarity (K, K) of each trajectory with each region of a frame."""
        w, pairs = self._pairs.weights, self._pairs
        total = pairs.place[self._last[:, None], regions]
        if w.appearance:
            lengths = np.sqrt(self._squared[:, None] * pairs.inner[regions, regions])
            cosine = np.divide(self._inner[:, regions], lengths, out=np.zeros_like(lengths), where=lengths > 0)
            total = total + w.appearance * (1 + cosine) / 2
        # A trajectory without an object yet gets a region that is left over. An absent region goes to a trajectory that
        # is not similar to any region.
        mean = total / (w.appearance + w.iou + w.area)
        return np.where(self._known[:, None] & present, mean, np.float32(_ABSENT_SIMILARITY))

    def update(self, regions: Indices, present: NDArray[np.bool_]) -> None:
        """Store the regions (K,) that were assigned to the trajectories."""
        updated = present & ~self._known if self._link == "anchor" else present
        inner, rows = self._pairs.inner, np.arange(len(regions))
        self._last = np.where(updated, regions, self._last)
        # Appearances are summed, so that one bad view does not lose an object.
        self._squared += updated * (2 * self._inner[rows, regions] + inner[regions, regions])
        np.maximum(self._squared, 0, out=self._squared)  # rounding can make it slightly negative
        self._inner += updated[:, None] * inner[regions]
        self._known |= present


def link_trajectories(
    boxes: Floats,
    present: NDArray[np.bool_],
    features: Floats | None = None,
    *,
    direction: Direction = "forward",
    link: Link = "chain",
    weights: SimilarityWeights = SimilarityWeights(),
) -> Indices:
    """Link the regions of a clip to trajectories, one for each object.

    Args:
        boxes: (T, K, 4) left, top, right, bottom.
        present: (T, K): whether each region is present. Absent ones only fill up the array.
        features: appearance (T, K, D), or None to ignore the appearance.
        direction: "forward" begins at the first frame, "backward" at the last one.
        link: "anchor" compares with a trajectory's first region, as in the paper. "chain" compares with the box where
            the object was last seen, and with the sum of its appearances.
        weights: weights of the similarity.

    Returns:
        (K, T): the region of each trajectory in each frame. Every column is a permutation. The column of the frame
        where the graph begins is the identity. A trajectory whose object is absent has an absent region.

    Raises:
        ValueError: if the shapes do not match.
    """
    frames, count = boxes.shape[:2]
    appearance = np.zeros((frames, count, 0), np.float32) if features is None else features
    if boxes.shape[2:] != (4,) or present.shape != (frames, count) or appearance.shape[:2] != (frames, count):
        raise ValueError(
            f"expected boxes (T, K, 4), present (T, K) and features (T, K, D), got {boxes.shape}, {present.shape} and "
            f"{appearance.shape}"
        )
    weights = SimilarityWeights(weights.appearance if appearance.shape[2] else 0.0, weights.iou, weights.area)
    pairs = _RegionPairs(boxes.reshape(-1, 4).astype(np.float32), appearance.reshape(frames * count, -1), link, weights)
    indices = np.arange(frames * count).reshape(frames, count)
    links = np.empty((count, frames), np.int64)
    first, *others = range(frames) if direction == "forward" else range(frames - 1, -1, -1)
    links[:, first] = np.arange(count)
    state = _Trajectories(pairs, indices[first], present[first], link)
    for t in others:
        chosen = assign(state.similarity(indices[t], present[t]))
        links[:, t] = chosen
        state.update(indices[t][chosen], present[t][chosen])
    return links
