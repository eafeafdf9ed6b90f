"""Greedy search or beam search for captions, with the log-probabilities of all branches."""

from __future__ import annotations

from collections.abc import Sequence

import torch
from torch import Tensor

from workloads.video_captioning.decoder import Branch, Encoded
from workloads.video_captioning.text.vocabulary import BEGIN, BLANK, END, UNKNOWN

_NEVER = -1e9


@torch.no_grad()
def search(
    branches: Sequence[Branch],
    encoded: Sequence[Encoded],
    weights: Sequence[float],
    beam: int,
    max_words: int,
    doubles: Sequence[int] = (),
) -> Tensor:
    """Find captions for B clips.

    The score of a caption is the mean over its words, with the end, of sum_n w_n log p_n. A caption that reaches the
    largest length ends there. No word or phrase is said twice in a row.

    Args:
        branches: the decoders.
        encoded: the clips, encoded by each decoder.
        weights: weight w_n of each decoder.
        beam: number of captions that the search follows at the same time. 1 is greedy search.
        max_words: largest length of a caption, with its begin and end.
        doubles: words that may be said twice in a row.

    Returns:
        (B, max_words) int64: begin, words, end, blanks.
    """
    clips = len(encoded[0].frames)
    repeated = [part.repeated(beam) for part in encoded]
    states = [branch.start(part) for branch, part in zip(branches, repeated, strict=True)]
    told = torch.full((clips * beam, max_words), BLANK, dtype=torch.long)
    told[:, 0] = BEGIN
    # All captions of a clip start the same, so only the first one counts.
    total = torch.full((clips, beam), _NEVER)
    total[:, 0] = 0.0
    over = torch.zeros(clips, beam, dtype=torch.bool)
    lengths = torch.zeros(clips, beam)
    for place in range(1, max_words):
        states, scores = _scores(branches, repeated, states, told[:, place - 1], weights)
        words = scores.shape[1]
        scores[:, [BLANK, BEGIN, UNKNOWN]] = _NEVER
        _forbid_repeats(scores, told[:, 1:place], doubles)
        if place == max_words - 1:
            scores[:, torch.arange(words) != END] = _NEVER
        scores = scores.view(clips, beam, words)
        # A finished caption gets only blanks, which do not change its score.
        scores = torch.where(over.unsqueeze(2), torch.full_like(scores, _NEVER), scores)
        scores[..., BLANK] = torch.where(over, 0.0, scores[..., BLANK])
        longer = lengths + (~over)
        summed = total.unsqueeze(2) + scores
        best = (summed / longer.unsqueeze(2)).flatten(1).topk(beam, 1).indices
        parent, word = best // words, best % words
        total = summed.flatten(1).gather(1, best)
        lengths, over = longer.gather(1, parent), over.gather(1, parent) | (word == END)
        rows = (parent + torch.arange(clips).unsqueeze(1) * beam).flatten()
        told, states = told[rows], [state[rows] for state in states]
        told[:, place] = word.flatten()
        if bool(over.all()):
            break
    chosen = (total / lengths).argmax(1) + torch.arange(clips) * beam
    return told[chosen]


def _forbid_repeats(scores: Tensor, said: Tensor, doubles: Sequence[int]) -> None:
    """Forbid, in scores (B, V), each word that would end the second of two equal phrases after the words (B, n)."""
    count = said.shape[1]
    for length in range(1, (count + 1) // 2 + 1):
        word = said[:, count - length]
        again = (said[:, count - 2 * length + 1 : count - length] == said[:, count - length + 1 :]).all(1)
        if length == 1 and doubles:
            again &= ~torch.isin(word, torch.tensor(doubles))
        scores[again, word[again]] = _NEVER


def _scores(
    branches: Sequence[Branch],
    encoded: Sequence[Encoded],
    states: Sequence[Tensor],
    words: Tensor,
    weights: Sequence[float],
) -> tuple[list[Tensor], Tensor]:
    """The next states, and the weighted log-probabilities (B, V) of the next word."""
    following, total = [], torch.zeros(())
    for branch, part, state, weight in zip(branches, encoded, states, weights, strict=True):
        after, told, _ = branch.next(part, state, words.unsqueeze(1))
        following.append(after)
        total = total + weight * told[:, 0]
    return following, total
