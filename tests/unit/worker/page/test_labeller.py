"""Labels go where the folder's layout has its classes, and no frame is lost on the way."""

import errno
import itertools
import os
from pathlib import Path

import pytest

from neurofed.errors import ConfigError, RunStateError, StorageError
from worker.page import labels
from worker.page.labels import Labeller
from workloads.data.camera.unlabelled import mark_unlabelled
from workloads.data.private.content import scan_folder
from workloads.data.private.renames import apply_renames

FRAMES = ["a.jpg", "b.jpg", "c.jpg"]


def make_labeller(folder: Path, files: str = "") -> Labeller:
    mark_unlabelled(folder / "unlabelled")
    for path in (*(folder / "unlabelled" / name for name in FRAMES), *(folder / name for name in files.split())):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(path.name)
    return Labeller(folder, lambda: None)


@pytest.mark.parametrize(
    ("files", "place"),
    [
        ("", "{}"),
        ("cat/monday/1.jpg dog/2.jpg", "{}"),
        ("train/cat/1.jpg train/dog/2.jpg test/cat/3.jpg test/dog/4.jpg", "train/{}"),
        ("set/Train/cat/1.jpg set/Train/dog/2.jpg set/val/cat/3.jpg", "set/Train/{}"),
        ("cat/train/1.jpg cat/test/2.jpg dog/train/3.jpg dog/test/4.jpg", "{}/train"),
        ("images/cat/1.jpg images/dog/2.jpg", "images/{}"),
    ],
)
def test_a_label_makes_a_training_example_in_any_layout(tmp_path: Path, files: str, place: str) -> None:
    labeller = make_labeller(tmp_path, files)
    labeller.label(["a.jpg"], "cat")
    labeller.label(["b.jpg"], "fox")
    labeller.add_class(" owl ")
    summary, listing = scan_folder(tmp_path)
    for name, label in (("a.jpg", "cat"), ("b.jpg", "fox")):
        entry = listing.entries[f"{place.format(label)}/{name}"]
        assert (entry.label, entry.split in ("", "train")) == (label, True)
    assert summary.examples == len(files.split()) + 2
    assert labeller.count_examples() == Labeller(tmp_path, bool).count_examples()
    assert labeller.count_examples().keys() == {*summary.classes, "owl"}


def test_a_folder_with_a_table_of_labels_takes_none(tmp_path: Path) -> None:
    labeller = make_labeller(tmp_path, "1.jpg 2.jpg")
    (tmp_path / "labels.csv").write_text("file,label\n1.jpg,cat\n2.jpg,dog\n")
    with pytest.raises(ConfigError, match=r"come from labels\.csv"):
        labeller.label(["a.jpg"], "cat")


def test_steps_are_undone_in_turn_and_replace_no_file(tmp_path: Path) -> None:
    labeller = make_labeller(tmp_path)
    labeller.label(["a.jpg", "a.jpg"], "cat")
    first = labeller.get_last_step().number
    labeller.discard(["b.jpg"])
    (tmp_path / "cat" / "c.jpg").write_text("another")
    with pytest.raises(StorageError, match="another file has this name"):
        labeller.label(["c.jpg"], "cat")
    with pytest.raises(RunStateError, match="no longer the last"):
        labeller.undo(first)
    labeller.undo(labeller.get_last_step().number)
    labeller.undo(first)
    assert [path.read_text() for path in labeller.list_waiting()] == FRAMES
    assert (tmp_path / "cat" / "c.jpg").read_text() == "another"


def test_an_undo_leaves_the_later_steps_of_others_alone(tmp_path: Path) -> None:
    labeller = make_labeller(tmp_path)
    labeller.label(["a.jpg", "b.jpg"], "cat", person="Ada")
    labeller.rename_class("cat", "lynx", person="Cem")
    labeller.undo(labeller.get_last_step("Cem").number, "Cem")
    labeller.relabel(["cat/b.jpg"], "dog", person="Ben")
    with pytest.raises(RunStateError, match="last step of yours"):
        labeller.undo(labeller.get_last_step("Ben").number, "Ada")
    with pytest.raises(RunStateError, match="1 of 2 files"):
        labeller.undo(labeller.get_last_step("Ada").number, "Ada")
    labeller.rename_class("dog", "fox", person="Ada")
    labeller.label(["c.jpg"], "fox", person="Ben")
    with pytest.raises(RunStateError, match="somebody else has changed the class 'fox'"):
        labeller.undo(labeller.get_last_step("Ada").number, "Ada")
    assert labeller.get_last_step("Ada") is None
    assert read_files(tmp_path).keys() == {"unlabelled/a.jpg", "fox/b.jpg", "fox/c.jpg"}


def test_each_discard_that_is_offered_can_be_undone(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(labels, "KEEP_MAX_FILES", 1)
    labeller = make_labeller(tmp_path)
    labeller.discard(FRAMES[:1])
    labeller.discard(FRAMES[1:])
    while step := labeller.get_last_step():
        labeller.undo(step.number)
    assert [path.name for path in labeller.list_waiting()] == FRAMES


def test_old_discarded_frames_are_deleted_with_their_steps(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(labels, "_MAX_DISCARDED", 1)
    monkeypatch.setattr(labels, "KEEP_MAX_FILES", 1)
    labeller = make_labeller(tmp_path)
    labeller.discard(FRAMES[:1])
    labeller.discard(FRAMES[1:])
    assert sorted(path.name for path in tmp_path.rglob("*.jpg")) == FRAMES[1:]
    labeller.undo(labeller.get_last_step().number)
    assert labeller.get_last_step() is None


def test_a_frame_that_was_replaced_while_it_was_selected_gets_its_label(tmp_path: Path) -> None:
    make_labeller(tmp_path, "unlabelled/.replaced/d.jpg").label(["a.jpg", "d.jpg"], "cat")
    assert read_files(tmp_path / "cat").keys() == {"a.jpg", "d.jpg"}


def read_files(folder: Path) -> dict[str, str]:
    return {str(path.relative_to(folder)): path.read_text() for path in folder.rglob("*.jpg")}


@pytest.mark.parametrize(
    ("files", "target"),
    [
        ("cat/1.jpg cat/2.jpg dog/1.jpg", "dog/moved-1.jpg"),
        ("cat/monday/1.jpg cat/3.jpg dog/2.jpg", "dog/monday/1.jpg"),
        ("test/cat/1.jpg test/cat/5.jpg train/cat/2.jpg train/dog/3.jpg val/cat/4.jpg", "test/dog/1.jpg"),
        ("cat/test/1.jpg cat/test/5.jpg cat/train/2.jpg dog/train/3.jpg dog/test/4.jpg", "dog/test/1.jpg"),
    ],
)
def test_corrections_keep_split_and_session_and_are_undone(tmp_path: Path, files: str, target: str) -> None:
    labeller = make_labeller(tmp_path, files)
    before, sizes = read_files(tmp_path), labeller.count_examples()
    labeller.relabel(files.split()[:1], "dog")
    assert target in labeller.list_class("dog")
    labeller.delete([target])
    labeller.rename_class("cat", "Cat")
    assert labeller.count_examples() == {"Cat": sizes["cat"] - 1, "dog": sizes["dog"]}
    labeller.add_class("owl")
    labeller.delete_class("owl")
    labeller.delete_class("Cat")
    assert labeller.count_examples() == {"dog": sizes["dog"]}
    while step := labeller.get_last_step():
        labeller.undo(step.number)
    assert read_files(tmp_path) == before


@pytest.mark.parametrize("name", ["dog", "Dog", "unlabelled", "test", "../cat", "..", ""])
def test_a_class_is_not_renamed_to_another_folder(tmp_path: Path, name: str) -> None:
    labeller = make_labeller(tmp_path, "cat/1.jpg dog/2.jpg")
    with pytest.raises(ConfigError):
        labeller.rename_class("cat", name)
    if name != "dog":
        with pytest.raises(RunStateError, match="no folder"):
            labeller.delete_class(name)
    assert labeller.count_examples() == {"cat": 1, "dog": 1}


def test_a_deleted_class_comes_back_after_a_later_step_has_left_its_folders(tmp_path: Path) -> None:
    labeller = make_labeller(tmp_path, "cat/1.jpg dog/monday/2.jpg fox/3.jpg")
    before = read_files(tmp_path)
    labeller.delete_class("cat")
    labeller.relabel(["dog/monday/2.jpg"], "cat")
    for _ in range(2):
        labeller.undo(labeller.get_last_step().number)
    assert read_files(tmp_path) == before


@pytest.mark.parametrize(
    ("renames", "model", "today"),
    [
        ("cat:lynx lynx:puma", "cat dog", "puma dog"),
        ("cat:lynx lynx:puma", "dog lynx", "dog puma"),
        ("cat:lynx", "cat dog lynx", "cat dog lynx"),
        ("cat:lynx dog:cat", "cat dog", "lynx cat"),
        ("cat:lynx dog:cat", "cat lynx", "cat lynx"),
        ("cat:lynx dog:cat lynx:dog", "cat dog", "cat dog"),
    ],
)
def test_a_model_gets_the_new_names_of_its_classes(tmp_path: Path, renames: str, model: str, today: str) -> None:
    labeller = make_labeller(tmp_path, "set/train/cat/1.jpg set/train/dog/2.jpg set/test/dog/3.jpg")
    for rename in renames.split():
        labeller.rename_class(*rename.split(":"))
    assert apply_renames(tmp_path, model.split()) == tuple(today.split())


def test_keys_stay_with_their_classes(tmp_path: Path) -> None:
    (data := tmp_path / "data").mkdir()
    labeller = Labeller(data, bool, tmp_path)
    labeller.keys.assign([labeller.add_class("closed"), labeller.add_class("open")])
    labeller.rename_class("open", "wide")
    keys = Labeller(data, bool, tmp_path).keys
    assert keys.assign(["ajar", "wide"]) == {"wide": "2", "ajar": "3"}
    assert "".join(keys.assign([*"abcdefghij", "ajar", "wide"])) == "hwideajarabcdefg"
    labeller.undo(labeller.get_last_step().number)
    assert labeller.keys.assign(["open"]) == {"open": "2"}


class PowerCut(BaseException):
    pass


class Disk:
    """Fails before its call number `calls`. It keeps of each folder what a sync of that folder has found."""

    def __init__(self, root: Path, calls: int, has_two_disks: bool, patch: pytest.MonkeyPatch) -> None:
        self._calls, self._root = calls, root
        self._synced = {folder: set(folder.iterdir()) for folder in (root, root / "unlabelled")}
        real_rename = os.rename

        def rename(source, target) -> None:
            if has_two_disks:
                raise OSError(errno.EXDEV, "other disk")
            real_rename(source, target)

        for name, call in {"rename": rename, "fsync": self._sync, "replace": os.replace, "unlink": os.unlink}.items():
            patch.setattr(os, name, lambda *arguments, call=call: self._count() or call(*arguments))

    def _count(self) -> None:
        self._calls -= 1
        if self._calls < 0:
            raise PowerCut

    def _sync(self, descriptor: int) -> None:
        if (path := Path(f"/proc/self/fd/{descriptor}").resolve()).is_dir():
            self._synced[path] = set(path.iterdir())

    def list_synced(self) -> set[str]:
        return {path.name for folder in self._synced[self._root] for path in self._synced.get(folder, ())}


@pytest.mark.slow
@pytest.mark.parametrize("has_two_disks", [False, True])
def test_a_power_cut_at_any_moment_loses_no_frame(tmp_path: Path, has_two_disks: bool) -> None:
    for calls in itertools.count():
        labeller = make_labeller(folder := tmp_path.resolve() / str(calls))
        with pytest.MonkeyPatch.context() as patch:
            disk = Disk(folder, calls, has_two_disks, patch)
            try:
                labeller.label(FRAMES[:2], "cat")
                labeller.undo(labeller.get_last_step().number)
                break
            except PowerCut:
                assert disk.list_synced() >= set(FRAMES)
        restarted = Labeller(folder, bool)
        restarted.label([path.name for path in restarted.list_waiting()], "cat")
        assert [path.read_text() for path in sorted(folder.glob("*/*.jpg"))] == FRAMES
    assert calls >= 13
