"""Folders of examples that one worker has: what is listed, what is held out, and what is read."""

from __future__ import annotations

import os
import unicodedata
import weakref

import numpy as np
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from neurofed.errors import DataError
from workloads.own_data import (
    DecodeCache,
    Example,
    FolderSummary,
    Layout,
    OwnData,
    format_class_names,
    is_held_out,
    list_examples,
    parse_class_names,
    summarize_folder,
)

IMAGES = Layout(("images",))
ANY_FOLDERS = Layout(("images",), by_class=False)


def folder_of(folder, *names):
    """A folder with these files; each has its name as its content."""
    for name in names:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(os.fsencode(name))
    return folder


def paths(folder, layout=IMAGES):
    return [example.path for example in list_examples(folder, layout)]


def sides(folder, layout=IMAGES):
    return {example.path: example.held_out for example in list_examples(folder, layout)}


def test_examples_are_listed_by_path_with_their_classes_and_sessions(tmp_path):
    folder_of(tmp_path, "dog/b.PNG", "cat/monday/a.jpg", "cat/monday/deep/c.jpg", "cat/notes.txt", "beside.png")
    assert [(one.path, one.label, one.unit) for one in list_examples(tmp_path, IMAGES)] == [
        ("cat/monday/a.jpg", "cat", "monday"),
        ("cat/monday/deep/c.jpg", "cat", "monday"),
        ("dog/b.PNG", "dog", "b"),
    ]
    assert [(one.path, one.label, one.unit) for one in list_examples(tmp_path, ANY_FOLDERS)] == [
        ("beside.png", "", "beside"),
        ("cat/monday/a.jpg", "", "cat/monday/a"),
        ("cat/monday/deep/c.jpg", "", "cat/monday/deep/c"),
        ("dog/b.PNG", "", "dog/b"),
    ]


def test_a_folder_tells_its_kind_and_the_examples_in_its_classes(tmp_path):
    folder_of(tmp_path, "cat/a.png", "cat/b.jpg", "dog/c.png", "fox/d.mp4", "beside.png", "a.mp4", "b.mp4", "c.mp4")
    assert summarize_folder(tmp_path) == FolderSummary("images", 3, ("cat", "dog"))


def test_a_folder_without_classes_tells_all_of_its_files(tmp_path):
    assert summarize_folder(tmp_path).examples == 0
    assert summarize_folder(folder_of(tmp_path, "a.mp4", "b.mp4", "c.png")) == FolderSummary("clips", 2, ())


def test_classes_have_one_name_however_a_mac_writes_them(tmp_path):
    composed, decomposed = "café", unicodedata.normalize("NFD", "café")
    folder_of(tmp_path, f"{decomposed}/a.png", f"{composed}/b.png")
    assert summarize_folder(tmp_path).classes == (composed,)
    assert {one.label for one in list_examples(tmp_path, IMAGES)} == {composed}
    assert parse_class_names(f"{decomposed}, dog") == (composed, "dog")


def test_names_that_are_not_utf8_can_be_told(tmp_path):
    folder = os.fsdecode(b"caf\xe9")
    folder_of(tmp_path, f"{folder}/{folder}.png")
    (one,) = list_examples(tmp_path, IMAGES)
    assert (one.label, one.unit) == (r"caf\xe9", r"caf\xe9")
    assert (tmp_path / one.path).read_bytes() == os.fsencode(one.path)
    assert summarize_folder(tmp_path).classes == (r"caf\xe9",)


def test_what_systems_leave_behind_and_unfinished_files_are_left_out(tmp_path):
    folder_of(
        tmp_path,
        *("cat/a.png", "cat/._a.png", "cat/.hidden/b.png", "cat/c.png.part", "cat/d.tmp", "cat/e.png.crdownload"),
        *("__MACOSX/cat/a.png", "lost+found/f.png", "@eaDir/cat/a.png", "cat/Thumbs.db"),
    )
    (tmp_path / "cat" / "empty.png").touch()
    assert paths(tmp_path) == ["cat/a.png"]


def test_links_lead_to_files_and_to_class_folders_but_not_in_circles(tmp_path):
    elsewhere = folder_of(tmp_path / "elsewhere", "fox/a.png", "b.png")
    folder = folder_of(tmp_path / "data", "cat/a.png")
    (folder / "fox").symlink_to(elsewhere / "fox")
    (folder / "cat" / "b.png").symlink_to(elsewhere / "b.png")
    (folder / "cat" / "gone.png").symlink_to(elsewhere / "gone.png")
    (folder / "cat" / "again").symlink_to(folder)
    (folder / "itself").symlink_to(folder / "itself")
    assert paths(folder) == ["cat/a.png", "cat/b.png", "fox/a.png"]


@pytest.mark.parametrize(("training", "tests"), [("train", "test"), ("Train", "Test"), ("TRAIN", "val")])
def test_the_owners_division_replaces_the_rule(tmp_path, training, tests):
    names = [f"{number}.png" for number in range(40)]
    folder_of(tmp_path, *(f"{training}/cat/{name}" for name in names), *(f"{tests}/cat/{name}" for name in names))
    folder_of(tmp_path, "README.txt", "beside.png", "Thumbs.db")
    found = list_examples(tmp_path, IMAGES)
    assert {(one.path.split("/")[0], one.label, one.held_out) for one in found} == {
        (training, "cat", False),
        (tests, "cat", True),
    }
    assert len(found) == 80
    assert summarize_folder(tmp_path) == FolderSummary("images", 80, ("cat",))


def test_of_several_folders_to_test_on_the_first_counts(tmp_path):
    folder_of(tmp_path, "train/cat/a.png", "val/cat/b.png", "test/cat/c.png")
    assert sides(tmp_path) == {"test/cat/c.png": True, "train/cat/a.png": False}


@pytest.mark.parametrize("others", [("bus/a.png", "test/a.png"), ("bus/a.png",), ("test tube/a.png",), ()])
def test_a_class_may_be_called_train(tmp_path, others):
    folder_of(tmp_path, "train/ice/a.png", *others)
    names = {one.label for one in list_examples(tmp_path, IMAGES)}
    assert names == {"train", *(other.split("/")[0] for other in others)}


@pytest.mark.slow
def test_a_tenth_of_many_names_is_held_out():
    held = [is_held_out(f"image-{number:05}") for number in range(20_000)]
    assert sum(held) / len(held) == pytest.approx(0.1, abs=0.01)


@pytest.mark.slow
def test_examples_stay_on_their_side_while_others_come_and_go(tmp_path):
    before = sides(folder_of(tmp_path, *(f"cat/{number}.png" for number in range(100))))
    assert {True, False} == set(before.values())
    folder_of(tmp_path, *(f"cat/{number}.png" for number in range(100, 1000)), "dog/new.png")
    after = sides(tmp_path)
    assert len(after) == 1001
    assert before.items() <= after.items()
    for number in range(0, 1000, 2):
        (tmp_path / f"cat/{number}.png").unlink()
    assert sides(tmp_path).items() <= after.items()


def test_a_session_is_on_one_side_as_a_whole_in_every_class(tmp_path):
    sessions = [f"session-{number}" for number in range(50)]
    folder_of(tmp_path, *(f"{label}/{session}/{n}.png" for label in "ab" for session in sessions for n in range(4)))
    by_session = {}
    for one in list_examples(tmp_path, IMAGES):
        by_session.setdefault(one.unit, set()).add(one.held_out)
    assert by_session.keys() == set(sessions)
    assert all(len(held) == 1 for held in by_session.values())
    assert {True, False} == set.union(*by_session.values())


def test_a_file_that_is_moved_to_another_class_or_converted_keeps_its_side(tmp_path):
    names = [f"image {number}" for number in range(60)]
    folder_of(tmp_path, *(f"cat/{name}.png" for name in names), *(f"dog/{name}.JPG" for name in names))
    found = sides(tmp_path)
    assert all(found[f"cat/{name}.png"] == found[f"dog/{name}.JPG"] for name in names)


def test_the_held_out_names_are_the_same_in_every_version(tmp_path):
    folder_of(tmp_path, *(f"cat/{number}.png" for number in range(30)))
    assert [one.path for one in list_examples(tmp_path, IMAGES) if one.held_out] == [
        "cat/9.png"
    ]  # SHA-256: 19581e27...


def text(path):
    """Decodes a file; the first letter of a broken one is `x`."""
    content = path.read_bytes()
    if content.startswith(b"x"):
        raise DataError(f"{path}: expected something else")
    return np.frombuffer(content, np.uint8)


class Counting:
    """Decodes as `text`, and counts how often."""

    def __init__(self):
        self.read = []

    def __call__(self, path):
        self.read.append(path.name)
        return text(path)


def test_a_file_is_decoded_once_until_it_is_changed(tmp_path):
    folder_of(tmp_path, "a")
    decoded, decode = DecodeCache(), Counting()
    assert np.shares_memory(decoded.read(tmp_path / "a", decode), decoded.read(tmp_path / "a", decode))
    assert decode.read == ["a"]
    (tmp_path / "a").write_bytes(b"changed")
    os.utime(tmp_path / "a", ns=(1, 1))
    assert decoded.read(tmp_path / "a", decode).tobytes() == b"changed"
    other = Counting()
    decoded.read(tmp_path / "a", other)
    assert (decode.read, other.read) == (["a", "a"], ["a"])


def test_what_does_not_fit_is_read_anew(tmp_path):
    folder_of(tmp_path, "a", "b", "c")
    decoded, decode = DecodeCache(limit_bytes=2), Counting()
    for _ in range(2):
        assert [decoded.read(tmp_path / name, decode).tobytes() for name in "abc"] == [b"a", b"b", b"c"]
    assert decode.read == ["a", "b", "c", "c"]
    (tmp_path / "a").write_bytes(b"")  # makes room
    for name in "acc":
        decoded.read(tmp_path / name, decode)
    assert decode.read == ["a", "b", "c", "c", "a", "c"]


def test_broken_files_are_left_out_and_told_once(tmp_path, caplog):
    folder_of(tmp_path, "cat/a.png", "cat/broken.png", "cat/gone.png")
    (tmp_path / "cat" / "broken.png").write_bytes(b"x")
    own = OwnData(tmp_path, list_examples(tmp_path, IMAGES))
    every = [*own.train, *own.test]
    (tmp_path / "cat" / "gone.png").unlink()
    for _ in range(2):
        assert [(one.path, content.tobytes()) for one, content in own.read(every, text)] == [
            ("cat/a.png", b"cat/a.png")
        ]
    assert own.unreadable == {"cat/broken.png", "cat/gone.png"}
    assert sorted(record.getMessage() for record in caplog.records) == [
        f"{tmp_path}/cat/broken.png is left out: expected something else",
        f"{tmp_path}/cat/gone.png is left out: No such file or directory",
    ]
    (tmp_path / "cat" / "broken.png").write_bytes(b"mended")
    assert len(own.read(every, text)) == 2


def test_examples_of_classes_that_the_run_does_not_have_are_counted(tmp_path):
    examples = [Example("cat/a", "cat"), Example("dog/b", "dog"), Example("dog/c", "dog", held_out=True)]
    own = OwnData(tmp_path, examples)
    assert (own.train, own.test) == (examples[:2], examples[2:])
    own.keep_classes(["cat", "fox"])
    assert (own.train, own.test, own.other_classes) == (examples[:1], [], 2)


NAMES = st.lists(st.text(st.sampled_from(' ,[]"\\aé猫\n'), max_size=5), max_size=4)


@pytest.mark.slow
@settings(derandomize=True)
@given(NAMES)
@example(["[a", "b"])
@example(["a,b"])
@example([""])
def test_names_come_back_from_their_text(names):
    assert parse_class_names(format_class_names(names)) == tuple(names)


def test_names_are_written_as_people_write_them():
    assert format_class_names(["cat", "dog"]) == "cat,dog"
    assert parse_class_names(" cat , dog,") == ("cat", "dog")


@pytest.mark.parametrize("wrong", ["[cat, dog]", '["cat", 3]', "[" * 100_000])
def test_a_text_that_is_no_list_of_names_is_refused(wrong):
    with pytest.raises(ValueError):
        parse_class_names(wrong)


def test_deleted_files_make_room(tmp_path):
    paths = [tmp_path / f"{number}.png" for number in range(3)]
    for path in paths:
        path.write_bytes(b"1")
    read = []

    def decode(path):
        read.append(path.name)
        return np.zeros(100, np.uint8)

    decoded = DecodeCache(limit_bytes=200)
    for path in paths:
        decoded.read(path, decode)
    decoded.forget_others(tmp_path, {paths[1], paths[2]})
    for _ in range(2):
        decoded.read(paths[2], decode)
        decoded.read(paths[1], decode)
    assert read == ["0.png", "1.png", "2.png", "2.png"]


def test_the_cache_keeps_values_but_no_arrays_in_the_heap(tmp_path):
    def decode(path):
        size = int(path.name)
        return np.arange(3 * size).astype(np.float32 if size % 2 else np.uint8).reshape(3, size).T

    decoded, paths = DecodeCache(), [tmp_path / str(size) for size in (0, 2, 1, 2001, 1001, 50_000, 7)]
    references = [weakref.ref(decoded.read(path, decode)) for path in paths]
    assert all(reference() is None for reference in references)
    for path in paths:
        np.testing.assert_array_equal(decoded.read(path, decode), decode(path), strict=True)
        assert decoded.read(path, decode).flags.aligned
