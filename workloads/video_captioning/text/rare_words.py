"""How often a word must occur to be in the vocabulary, and how many words then stay unknown."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from itertools import chain
from typing import Final

import numpy as np
from numpy.typing import ArrayLike

from workloads.data.captions import Words

USUAL_MIN_COUNT: Final = 5
_MIN_COVERAGE: Final = 0.9
"""The share of a text that its vocabulary should cover."""


def choose_min_count(uses: ArrayLike, setting: int) -> int:
    """The setting `min_count`. For 0, the highest count whose words cover most of a text with these `uses`."""
    if setting:
        return setting
    counts = np.asarray(uses)
    covering = (n for n in range(USUAL_MIN_COUNT, 1, -1) if counts[counts >= n].sum() >= _MIN_COVERAGE * counts.sum())
    return next(covering, 1)


def estimate_unknown_share(captions: Sequence[Sequence[Words]], min_count: int) -> float:
    """The share of each clip's words that the other clips do not have so often."""
    by_clip = [Counter(chain.from_iterable(own)) for own in captions]
    totals = Counter(chain.from_iterable(chain.from_iterable(captions)))
    unknown = sum(uses for own in by_clip for word, uses in own.items() if totals[word] - uses < min_count)
    return unknown / max(1, totals.total())


def advise_on_rare_words(captions: Sequence[Sequence[Words]], setting: int) -> str:
    """Empty if the vocabulary of these clips covers most words of a new one."""
    uses = list(Counter(chain.from_iterable(chain.from_iterable(captions))).values())
    min_count = choose_min_count(uses, setting)
    share = estimate_unknown_share(captions, min_count)
    if share <= 1 - _MIN_COVERAGE:
        return ""
    remedy = "add clips or captions" + (", or lower workload.min_count" if min_count > 1 else "")
    return (
        f"with these captions alone and workload.min_count={min_count}, the model knows "
        f"{sum(count >= min_count for count in uses)} words, and lacks about {100 * share:.0f} % of those in a new "
        f"clip's captions: {remedy}"
    )
