"""The vocabulary on which workers agree by sums."""

from collections import Counter

import numpy as np
import pytest

from neurofed.errors import UpdateError
from workloads.video_captioning.text.word_sums import WordSums, read_spelling


def add_up(sums, workers, min_count):
    buckets = sums.choose_buckets(sum(sums.count_buckets(counts) for counts in workers), min_count)
    return sum(sums.fill_table(counts, set(buckets.tolist())) for counts in workers)


def test_the_totals_spell_the_frequent_words_and_no_rare_one():
    workers = [
        Counter({"dog": 1, "a": 9, "müller": 1, "猫": 3, "x" * 49: 9}),
        Counter({"dog": 1, "a": 2, "कुत्ता": 3, "y" * 48: 3}),
        Counter({"dog": 1, "secret": 2}),
    ]
    sums = WordSums(100)
    assert sums.read_table(add_up(sums, workers, 3)) == {"a": 11, "dog": 3, "猫": 3, "कुत्ता": 3, "y" * 48: 3}


@pytest.mark.slow
def test_a_large_corpus_gives_its_most_frequent_words_with_exact_counts():
    total, sums = Counter({f"w{rank}": 1 + 30_000 // rank for rank in range(1, 20_001)}), WordSums(300)
    workers = [Counter({word: (count + n) // 3 for word, count in total.items()}) for n in range(3)]
    found = sums.read_table(add_up(sums, workers, 3))
    assert all(total[word] == count for word, count in found.items())
    assert len(found) > 300, "words that share a bucket are told apart"
    assert {word for word, _ in total.most_common(250)} <= found.keys()


@pytest.mark.parametrize("change", [1, -1, 1 << 62])
def test_wrong_totals_are_refused(change):
    sums = WordSums(10)
    totals = add_up(sums, [Counter({"dog": 4, "cat": 5})], 1)
    totals[np.flatnonzero(totals)[1]] += change
    with pytest.raises(UpdateError, match="cannot be read"):
        sums.read_table(totals)


@pytest.mark.parametrize("spelling", [b"\x1b[2j", b"two words", b"<eos>", b"\xff", b"a\0b", b""])
def test_only_words_of_captions_are_read(spelling):
    assert read_spelling(spelling) == ""
