"""Scores of generated captions, and of simple captions made without looking at the clips, for comparison."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

import numpy as np

from workloads.video_captioning.text.meteor import meteor
from workloads.video_captioning.text.ngrams import CaptionCorpus, Words, bleu, cider, prepare_cider, rouge_l
from workloads.video_captioning.text.rules import Scene, extract_facts, parse_facts

BLEU_4, CIDER, METEOR, ROUGE_L = "bleu-4", "cider", "meteor", "rouge-l"
"""Scores from 0 to 1, CIDEr from 0 to 10. METEOR uses the matchers exact and stem. Measured."""
DETAIL = "detail"
"""`detail/bleu-N`, `detail/object`, `detail/action` and `detail/relation`. The last three are the fraction of clips for
which the caption names the actor, its action, or its relation to another object correctly. Measured."""


def score_captions(captions: CaptionCorpus, others: Sequence[Sequence[Words]] = ()) -> dict[str, float]:
    """All scores of a corpus. For `others`, see `Cider`."""
    orders = bleu(captions)
    return {
        BLEU_4: orders[3],
        CIDER: cider(captions, others),
        METEOR: meteor(captions),
        ROUGE_L: rouge_l(captions),
        **{f"{DETAIL}/bleu-{n}": value for n, value in enumerate(orders[:3], 1)},
    }


def score_facts(candidates: Sequence[Words], scenes: Sequence[Scene]) -> dict[str, float]:
    """Fractions of clips whose caption names the object, the action and the relation correctly.

    The relation counts only clips that have one. A fraction without any clip is left out.
    """
    pairs = [
        (parse_facts(candidate), extract_facts(scene)) for candidate, scene in zip(candidates, scenes, strict=True)
    ]
    related = [(stated, true) for stated, true in pairs if true.relation]
    shares = {
        "object": [stated.actor == true.actor for stated, true in pairs],
        "action": [stated.action == true.action for stated, true in pairs],
        "relation": [stated.relation == true.relation for stated, true in related],
    }
    return {f"{DETAIL}/{name}": float(np.mean(right)) for name, right in shares.items() if right}


def find_best_constant(
    candidates: Sequence[Words],
    references: Sequence[Sequence[Words]],
    limit: int = 300,
    others: Sequence[Sequence[Words]] = (),
) -> tuple[Words, dict[str, float]]:
    """The caption with the highest CIDEr if every clip gets the same one, and its scores.

    Args:
        candidates: captions to choose from.
        references: captions of each clip.
        limit: number of captions to try, the most frequent ones.
        others: see `Cider`.
    """
    frequent = [caption for caption, _ in Counter(candidates).most_common(limit)]
    scorer = prepare_cider(references, others)
    best = max(frequent, key=lambda caption: sum(scorer.scores([caption] * len(references))))
    return best, score_captions(CaptionCorpus([best] * len(references), references), others)
