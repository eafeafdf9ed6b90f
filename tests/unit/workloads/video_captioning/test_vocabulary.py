"""The federation's vocabulary: counts are summed, files are checked, and another one is refused."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from neurofed.errors import ConfigError, DataError
from workloads.video_captioning.__main__ import main
from workloads.video_captioning.text.vocabulary import (
    BEGIN,
    BLANK,
    END,
    UNKNOWN,
    Vocabulary,
    check_digest,
    count_words,
    load_counts,
    load_vocabulary,
    save_counts,
)

WORDS = st.text("abcdef", min_size=1, max_size=3)


def test_counts_of_all_workers_decide_which_words_are_kept():
    first, second = count_words([("a", "cat"), ("a", "dog")]), count_words([("a", "cat"), ("ox",)])
    assert Vocabulary.from_counts([first, second], min_count=2).words == ("a", "cat")
    assert Vocabulary.from_counts([first, second]).words == ("a", "cat", "dog", "ox")


@pytest.mark.slow
@given(st.lists(st.dictionaries(WORDS, st.integers(1, 9), max_size=6), min_size=1, max_size=5), st.integers(1, 5))
def test_the_order_of_the_workers_does_not_matter(counts, least):
    assert Vocabulary.from_counts(counts, least) == Vocabulary.from_counts(counts[::-1], least)


def test_encoding_by_hand():
    vocabulary = Vocabulary(("a", "cat"))
    assert len(vocabulary) == 6
    assert vocabulary.encode(("a", "dog", "cat"), 7) == [BEGIN, 4, UNKNOWN, 5, END, BLANK, BLANK]
    assert vocabulary.encode(("a", "cat", "a", "cat"), 5) == [BEGIN, 4, 5, 4, END], "what does not fit is cut off"
    assert vocabulary.encode((), 4) == [BEGIN, END, BLANK, BLANK]
    assert vocabulary.decode([BEGIN, 4, UNKNOWN, 5, END, 4]) == ("a", "cat")


@pytest.mark.slow
@given(st.lists(WORDS, min_size=1, max_size=8))
def test_known_words_come_back(words):
    vocabulary = Vocabulary.from_counts([count_words([words])])
    assert vocabulary.decode(vocabulary.encode(words, len(words) + 2)) == tuple(words)


def test_words_that_are_there_twice_or_special_are_refused():
    for words in (("a", "a"), ("<eos>",)):
        with pytest.raises(DataError, match="more than once"):
            Vocabulary(words)
    assert Vocabulary.from_counts([{"<unk>": 9, "a": 1}]).words == ("a",)


def test_files_come_back_and_changed_ones_are_refused(tmp_path):
    path = tmp_path / "vocabulary.json"
    Vocabulary(("a", "cat")).save(path)
    assert load_vocabulary(path) == Vocabulary(("a", "cat"))
    path.write_text(path.read_text(), encoding="utf-8-sig")
    assert load_vocabulary(path) == Vocabulary(("a", "cat"))
    content = json.loads(path.read_text(encoding="utf-8-sig"))
    content["words"].append("dog")
    path.write_text(json.dumps(content))
    with pytest.raises(DataError, match="the file was changed: its words do not match its digest"):
        load_vocabulary(path)
    with pytest.raises(ConfigError, match="setting 'vocabulary'"):
        load_vocabulary(tmp_path / "absent.json")


@pytest.mark.parametrize("content", ["{", "[]", '{"counts": {"a": 0}}', '{"counts": {"a": true}}', '{"counts": [1]}'])
def test_what_are_no_counts_is_refused(tmp_path, content):
    path = tmp_path / "counts.json"
    path.write_text(content)
    with pytest.raises(DataError, match=r"expected|cannot read JSON"):
        load_counts(path)


def test_counts_say_nothing_of_the_captions_order(tmp_path):
    save_counts(tmp_path / "a.json", count_words([("b", "a")]))
    save_counts(tmp_path / "b.json", count_words([("a",), ("b",)]))
    assert (tmp_path / "a.json").read_bytes() == (tmp_path / "b.json").read_bytes()


def test_another_vocabulary_is_refused_with_the_reason():
    mine, theirs = Vocabulary(("a",)), Vocabulary(("b",))
    check_digest(mine, "")
    check_digest(mine, mine.sha256)
    check_digest(mine, mine.sha256[:12].upper())
    with pytest.raises(ConfigError, match=r"the federation's vocabulary is .*, the one here is .* \(1 words\)"):
        check_digest(mine, theirs.sha256)


def test_from_captions_on_two_workers_to_one_vocabulary(tmp_path, capsys):
    for name, lines in (("one", "vid1\ta cat sits\nvid1\ta cat\n"), ("two", "vid2\tA cat, a dog!\n")):
        (tmp_path / name).mkdir()
        (tmp_path / name / "sents_train_lc_nopunc.txt").write_text(lines)
        assert main(["count", "msvd", str(tmp_path / name), str(tmp_path / f"{name}.json")]) == 0
    counts = [str(tmp_path / f"{name}.json") for name in ("one", "two")]
    assert main(["merge", *counts, "--min-count", "3", "--to", str(tmp_path / "v.json")]) == 0
    vocabulary = load_vocabulary(tmp_path / "v.json")
    assert vocabulary.words == ("a", "cat")
    assert vocabulary.sha256 in capsys.readouterr().out
    assert main(["count", "msvd", str(tmp_path), str(tmp_path / "x.json")]) == ConfigError.exit_code
    assert "has no file sents_train_lc_nopunc.txt" in capsys.readouterr().err
