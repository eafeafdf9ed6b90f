"""The metrics, by hand and by their properties."""

import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from workloads.video_captioning.text.meteor import align, meteor, stem
from workloads.video_captioning.text.ngrams import (
    CaptionCorpus,
    Cider,
    bleu,
    cider,
    common_subsequence,
    count_ngrams,
    rouge_l,
)
from workloads.video_captioning.text.scores import find_best_constant, score_captions

CAPTION = st.lists(
    st.sampled_from(["a", "man", "cat", "is", "playing", "plays", "the", "dog"]), min_size=1, max_size=7
).map(tuple)
REFERENCES = st.lists(st.lists(CAPTION, min_size=1, max_size=3), min_size=2, max_size=4)


def w(text):
    return tuple(text.split())


def test_ngrams():
    assert count_ngrams(w("a b a b"), 2) == {("a", "b"): 2, ("b", "a"): 1}
    assert not count_ngrams(w("a"), 2)


def test_bleu_by_hand():
    # 1-grams 4 of 5 with "the" clipped at 2, 2-grams 2 of 4, and the closest reference has 5 words: no penalty.
    captions = CaptionCorpus([w("the cat the the mat")], [[w("the cat on the mat"), w("a cat")]])
    one, two, three, four = bleu(captions)
    assert one == pytest.approx(4 / 5)
    assert two == pytest.approx(math.sqrt(4 / 5 * 2 / 4))
    assert three == four == 0


def test_bleu_takes_the_shorter_of_two_lengths_that_are_as_close():
    assert bleu(CaptionCorpus([w("a b c")], [[w("a b"), w("a b c d")]]))[0] == 1.0
    assert bleu(CaptionCorpus([w("a b c")], [[w("a b c d")]]))[0] == pytest.approx(math.exp(1 - 4 / 3))


def test_rouge_by_hand():
    assert common_subsequence(w("a b c d"), w("b x d")) == 2
    precision, recall = 2 / 4, 2 / 3
    expected = (1 + 1.44) * precision * recall / (recall + 1.44 * precision)
    assert rouge_l(CaptionCorpus([w("a b c d")], [[w("b x d")]])) == pytest.approx(expected)


def test_cider_by_hand():
    # Two clips, captions of one word: weights log 2, one order of four counts, and lengths are equal.
    references = [[w("cat")], [w("dog")]]
    assert Cider(references).scores([w("cat"), w("cat")]) == pytest.approx([10 / 4, 0])
    # "a" is in every clip and weighs nothing; of "a cat", the pair of words counts as well.
    assert Cider([[w("a cat")], [w("a dog")]]).scores([w("a cat"), w("a")]) == pytest.approx([10 / 2, 0])


def test_cider_punishes_length_by_a_gaussian_of_deviation_six():
    references = [[w("cat")], [w("dog")]]
    assert Cider(references).scores([w("cat x"), w("dog")])[0] == pytest.approx(
        2.5 * math.log(2) / math.hypot(math.log(2), math.log(2)) * math.exp(-1 / 72)
    )


def test_meteor_aligns_stems_and_counts_chunks():
    match = align(w("the dogs played"), w("played the dog"))
    assert (match.words, match.chunks) == (3, 2)
    assert match.weight == pytest.approx(1 + 0.6 + 1)
    assert stem("playing") == stem("plays") == "play"


def test_meteor_prefers_fewer_chunks_among_alignments_of_the_same_weight():
    match = align(w("a b a"), w("a c a b a"))
    assert (match.words, match.chunks) == (3, 1)


def test_meteor_by_hand():
    precision, recall = 2 / 3, 2 / 4
    mean = precision * recall / (0.85 * precision + 0.15 * recall)
    assert meteor(CaptionCorpus([w("a b x")], [[w("a b c d")]])) == pytest.approx(mean * (1 - 0.6 * (1 / 2) ** 0.2))


@pytest.mark.slow
@given(REFERENCES)
def test_a_reference_itself_scores_the_most(references):
    captions = CaptionCorpus([captions[0] for captions in references], references)
    assert rouge_l(captions) == pytest.approx(1)
    assert bleu(captions)[0] == pytest.approx(1)
    assert 0 <= cider(captions) <= 10 + 1e-9


@pytest.mark.slow
@given(REFERENCES, st.data())
def test_scores_are_in_their_ranges_also_of_empty_captions(references, data):
    told = [data.draw(st.one_of(CAPTION, st.just(()))) for _ in references]
    captions = CaptionCorpus(told, references)
    assert all(0 <= score <= 1 + 1e-9 for score in (*bleu(captions), rouge_l(captions), meteor(captions)))
    assert 0 <= cider(captions) <= 10 + 1e-9


def test_clips_without_references_are_refused():
    with pytest.raises(ValueError, match="expected at least one caption, and references for each"):
        CaptionCorpus([w("a")], [[]])
    with pytest.raises(ValueError, match="expected at least one caption, and references for each"):
        CaptionCorpus([], [])


def test_the_best_constant_is_that_of_the_most_cider():
    references = [[w("a cat runs")], [w("a cat runs")], [w("a dog sits")]]
    taught = [w("a dog sits"), w("a cat runs"), w("a cat runs")]
    assert find_best_constant(taught, references)[0] == w("a cat runs")


def test_captions_of_other_videos_score_zero():
    others = score_captions(CaptionCorpus([w("z q"), w("x y")], [[w("x y")], [w("z q")]]))
    assert others["cider"] == others["bleu-4"] == 0
