"""Keeps the features of clips while the weights stay the same. Each step of a round of sums needs them again."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import numpy as np
import xxhash
from torch import Tensor, nn

from workloads.own_data import Array

_MAX_BYTES: Final = 32 << 20


class FeatureCache:
    """If it is full, it keeps the first clips: all steps read in the same order, so newer ones would never be found."""

    def __init__(self) -> None:
        self._weights_digest = b""
        self._features: dict[bytes, Tensor] = {}

    def use_weights(self, stages: nn.Module) -> None:
        """Forget all features, unless they are those of these weights."""
        digest = xxhash.xxh3_128()
        for tensor in stages.state_dict().values():
            digest.update(tensor.cpu().numpy().tobytes())
        if digest.digest() != self._weights_digest:
            self._weights_digest = digest.digest()
            self._features.clear()

    def find(self, view: Array, compute: Callable[[Array], Tensor]) -> Tensor:
        """The features of a view. They are computed if they are not known."""
        key = xxhash.xxh3_128_digest(np.ascontiguousarray(view).data)
        if (features := self._features.get(key)) is None:
            features = compute(view)
            if (len(self._features) + 1) * features.nbytes <= _MAX_BYTES:
                self._features[key] = features
        return features
