"""Captions in the languages that people write them in."""

import re
import string
import unicodedata

import numpy as np
import pytest

from workloads.data.captions import join_words, split_words


@pytest.mark.parametrize(
    ("caption", "words"),
    [
        ("A man's DOG, 2 cats!", "a man s dog 2 cats"),
        ("snake_case & co.", "snake case co"),
        ("Une crème brûlée", "une crème brûlée"),
        (unicodedata.normalize("NFD", "Une crème brûlée"), "une crème brûlée"),
        ("Ein MÄDCHEN ißt", "ein mädchen ißt"),
        ("Кошка спит.", "кошка спит"),
        ("एक आदमी हिन्दी में गाता है।", "एक आदमी हिन्दी में गाता है"),
        ("مرد می\u200cدود", "مرد می\u200cدود"),
        ("한 남자가 달린다", "한 남자가 달린다"),
        ("一个男人在骑马。", "一 个 男 人 在 骑 马"),
        ("男がiPhoneを2台持つ", "男 が iphone を 2 台 持 つ"),
        ("ที่นี่", "ที่ นี่"),
        ("i ❤️ you 👨\u200d👩\u200d👧", "i you"),
        ("...", ""),
    ],
)
def test_words_keep_the_letters_of_every_language(caption, words):
    assert split_words(caption) == tuple(words.split())


def test_captions_without_accents_have_the_words_that_stored_vocabularies_hold():
    rng = np.random.default_rng(3)
    for _ in range(200):
        caption = "".join(rng.choice(list(string.printable), 40))
        plain = tuple(re.findall("[a-z0-9]+", caption.lower()))
        assert split_words(caption) == plain
        assert split_words(f"{caption} é") == (*plain, "é")


@pytest.mark.parametrize("text", ["a man runs", "一个男人在骑马", "ที่นี่", "男が iphone を 2 台持つ"])
def test_a_told_caption_has_spaces_where_its_script_has_them(text):
    assert join_words(split_words(text)) == text
