"""A folder divided over workers that each have one of their own."""

from __future__ import annotations

import csv
import errno
from collections import Counter
from pathlib import Path

import pytest

from neurofed.errors import ConfigError, StorageError
from workloads.data.private.caption_rows import CAPTION
from workloads.data.private.split import partition_folder, write_partition
from workloads.data.tables import FILE, read_table
from workloads.own_data import Layout, list_examples

WORKERS = ("worker-0", "worker-1", "worker-2")


def filled(folder, names):
    for name in names:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(name)
    return folder


def split(folder, target, scheme="iid", seed=0, alpha=0.3, classes=1, workers=WORKERS):
    division = partition_folder(folder, workers, scheme, seed, alpha=alpha, classes=classes)
    return division, write_partition(division, target, lambda: None)


def files(folder):
    """The content of each file that is not hidden, by its path."""
    return {path.relative_to(folder).as_posix(): path.read_text() for path in folder.rglob("[!.]*") if path.is_file()}


@pytest.fixture
def photos(tmp_path):
    return filled(tmp_path / "photos", [f"{label}/{number}.png" for label in ("cat", "dog") for number in range(30)])


@pytest.mark.parametrize("scheme", ["iid", "dirichlet", "classes"])
def test_each_example_goes_to_one_worker_and_the_source_stays(photos, tmp_path, scheme):
    before = files(photos)
    division, copied = split(photos, tmp_path / "parts", scheme)
    parts = [files(tmp_path / "parts" / worker) for worker in WORKERS]
    assert all(parts)
    assert sorted(item for part in parts for item in part.items()) == sorted(before.items())
    assert files(photos) == before
    assert copied == 0
    assert (photos / "cat" / "0.png").stat().st_nlink == 2
    counted = [{label: n for label, n in part.items() if n} for part in division.classes().values()]
    assert counted == [Counter(path.split("/")[0] for path in part) for part in parts]


@pytest.mark.slow
def test_equal_seeds_divide_alike(photos, tmp_path):
    for name, seed in (("a", 1), ("b", 1), ("c", 2)):
        split(photos, tmp_path / name, "dirichlet", seed)
    assert files(tmp_path / "a") == files(tmp_path / "b") != files(tmp_path / "c")


def test_sessions_stay_together(tmp_path):
    names = [f"{label}/day {day}/{n}.png" for label in ("cat", "dog") for day in range(9) for n in range(4)]
    split(filled(tmp_path / "photos", names), tmp_path / "parts")
    days = [{name.split("/")[1] for name in files(tmp_path / "parts" / worker)} for worker in WORKERS]
    assert sum(map(len, days)) == 9
    seen = [Counter(name.rpartition("/")[0] for name in files(tmp_path / "parts" / worker)) for worker in WORKERS]
    assert sum(map(len, seen)) == 18
    assert all(count == 4 for part in seen for count in part.values())


def test_equal_names_are_one_group_unless_the_owner_says_that_they_are_unrelated(tmp_path):
    folder = filled(tmp_path / "photos", [f"{label}/take{n % 2}/{n}.png" for label in "abc" for n in range(4)])
    with pytest.raises(ConfigError, match=r'has only 2 to divide.*`sessions = "per-class"`'):
        split(folder, tmp_path / "parts")
    division, _ = split(folder, tmp_path / "two", "classes", workers=WORKERS[:2])
    assert "2 of 2 groups have several classes" in division.warnings[0]
    (folder / "neurofed-data.toml").write_text('sessions = "per-class"')
    split(folder, tmp_path / "parts")
    units = [{one.unit for one in list_examples(tmp_path / "parts" / name, Layout(("images",)))} for name in WORKERS]
    assert sum(map(len, units)) == len(set().union(*units)) == 6


def test_copies_and_groups_in_both_training_and_test_are_named(tmp_path):
    folder = filled(tmp_path / "photos", [f"train/cat/p{n}/a.png" for n in range(4)] + ["test/cat/p1/b.png"])
    (folder / "test/cat/copy.png").write_text("train/cat/p2/a.png")
    copies, groups = split(folder, tmp_path / "parts")[0].warnings
    assert "both trained and tested on (1), such as 'p1'" in groups
    assert copies == "left out: copies of training examples (1): test/cat/copy.png"
    assert list(files(tmp_path / "parts/test")) == ["cat/p1/b.png"]


def test_each_worker_gets_its_share_of_each_kind_and_stray_kinds_make_no_class(photos, tmp_path):
    filled(photos, ["cache/features.npy", *(f"{label}/v{n}.mp4" for label in ("cat", "dog") for n in range(3))])
    split(photos, tmp_path / "parts")
    for worker in WORKERS:
        assert Counter(name[-3:] for name in files(tmp_path / "parts" / worker)) == {"png": 20, "mp4": 2}


def test_a_part_is_not_guessed_again_but_its_owner_may_divide_it(photos, tmp_path):
    split(photos, tmp_path / "parts")
    part = filled(tmp_path / "parts/worker-0", [f"cat/{track}_{n}.ppm" for track in range(9) for n in range(9)])
    assert all(one.unit == Path(one.path).stem for one in list_examples(part, Layout(("images",))))
    for label, side in (("cat", "train"), ("dog", "test")):
        (part / side).mkdir()
        (part / label).rename(part / side / label)
    assert {one[1:3] for one in list_examples(part, Layout(("images",)))} == {("cat", False), ("dog", True)}


def test_the_owners_test_goes_to_no_worker(tmp_path):
    names = [f"{base}/cat/{number}.png" for base in ("Train", "Test") for number in range(9)]
    split(filled(tmp_path / "photos", names), tmp_path / "parts")
    assert files(tmp_path / "parts" / "test").keys() == {f"cat/{number}.png" for number in range(9)}
    of_workers = [name for worker in WORKERS for name in files(tmp_path / "parts" / worker).items()]
    assert sorted(of_workers) == [(f"cat/{number}.png", f"Train/cat/{number}.png") for number in range(9)]
    assert {one.label for one in list_examples(tmp_path / "parts" / "worker-0", Layout(("images",)))} == {"cat"}


def test_the_owners_validation_split_gets_its_own_folder(tmp_path):
    names = [f"{base}/cat/{number}.png" for base in ("train", "valid", "test") for number in range(9)]
    split(filled(tmp_path / "photos", names), tmp_path / "parts")
    assert files(tmp_path / "parts" / "val") == {f"cat/{n}.png": f"valid/cat/{n}.png" for n in range(9)}
    assert len(files(tmp_path / "parts")) == len(names)


@pytest.mark.parametrize("base", ["", "train/"])
def test_a_part_gets_only_its_own_captions_and_clips_keep_the_paths_in_them(tmp_path, base):
    clips = [f"{base}day {number % 3}/{number}.mp4" for number in range(9)]
    captions = {clip: f'Zoë says "hi", and waves; in {clip}' for clip in [*clips, *(["test/a.mp4"] if base else [])]}
    folder = filled(tmp_path / "clips", captions)
    with (folder / "captions.csv").open("w", encoding="utf-16", newline="") as table:
        csv.writer(table, delimiter=";").writerows([*captions.items(), ("gone.mp4", "a clip of no part")])
    split(folder, tmp_path / "parts")
    for part in (tmp_path / "parts").iterdir():
        rows = read_table(part / "captions.csv", (FILE, CAPTION), "captions").rows
        own = {clip: caption for clip, caption in captions.items() if (part / clip).exists()}
        assert {row["file"]: row["caption"] for row in rows} == own
    parts = [files(tmp_path / "parts" / worker) for worker in WORKERS]
    assert sorted(name for part in parts for name in part if name != "captions.csv") == sorted(clips)
    if base:
        assert files(tmp_path / "parts" / "test").keys() == {"captions.csv", "test/a.mp4"}


def test_a_folder_without_classes_is_divided_too(tmp_path):
    split(filled(tmp_path / "photos", [f"{number}.png" for number in range(9)]), tmp_path / "parts")
    assert [len(files(tmp_path / "parts" / worker)) for worker in WORKERS] == [3, 3, 3]


def test_links_become_the_files_that_they_lead_to(photos, tmp_path):
    filled(tmp_path, ["elsewhere.png"])
    (photos / "dog" / "link.png").symlink_to(tmp_path / "elsewhere.png")
    split(photos, tmp_path / "parts")
    (found,) = (tmp_path / "parts").glob("*/dog/link.png")
    assert not found.is_symlink()
    assert found.samefile(tmp_path / "elsewhere.png")


def refuse_links(self, target):
    raise OSError(errno.EXDEV, "Invalid cross-device link")


def test_where_links_are_impossible_there_are_copies(photos, tmp_path, monkeypatch):
    monkeypatch.setattr(Path, "hardlink_to", refuse_links)
    _, copied = split(photos, tmp_path / "parts")
    assert copied == 60
    assert sum(len(files(tmp_path / "parts" / worker)) for worker in WORKERS) == 60
    assert (photos / "cat" / "0.png").stat().st_nlink == 1


def test_a_target_with_something_in_it_or_in_the_folder_itself_is_refused(photos, tmp_path):
    before = files(tmp_path)
    for target in (photos, photos / "parts", photos / "cat" / "0.png", tmp_path):
        with pytest.raises(ConfigError):
            split(photos, target)
    assert files(tmp_path) == before


@pytest.mark.slow
def test_what_was_written_before_an_error_is_removed(photos, tmp_path):
    division = partition_folder(photos, WORKERS, "iid", 0, alpha=1, classes=1)
    (tmp_path / "parts").mkdir()

    def fail():
        if len(list(tmp_path.glob(".*/**/*.png"))) == 40:
            raise StorageError("full")

    with pytest.raises(StorageError):
        write_partition(division, tmp_path / "parts", fail)
    assert [*(tmp_path / "parts").iterdir(), *tmp_path.glob(".*")] == []
    assert len(files(photos)) == 60


@pytest.mark.parametrize(
    ("names", "told"), [([], "no examples to divide"), (["cat/1.png", "cat/2.png"], "only 2 to divide")]
)
def test_too_few_examples_are_told(tmp_path, names, told):
    (tmp_path / "photos").mkdir()
    with pytest.raises(ConfigError, match=told):
        split(filled(tmp_path / "photos", names), tmp_path / "parts")
    assert not (tmp_path / "parts").exists()


def test_five_people_and_a_test_split_give_each_of_five_workers_a_person(tmp_path):
    names = [
        f"{'train' if person % 2 else 'test'}/{label}/person{person:02}/{take}.mp4"
        for person in range(1, 11)
        for label in ("clap", "wave")
        for take in range(3)
    ]
    workers = [f"worker-{number}" for number in range(5)]
    split(filled(tmp_path / "all", names), tmp_path / "parts", workers=workers)
    parts = [list_examples(tmp_path / "parts" / worker, Layout(("clips",))) for worker in workers]
    assert [sum(not example.held_out for example in part) for part in parts] == [6] * 5
    with pytest.raises(ConfigError, match="only 4 to divide, because 1 of its 5 is held out"):
        split(tmp_path / "all/train", tmp_path / "undivided", workers=workers)


def test_an_unfinished_split_in_the_working_folder_has_no_parts_and_is_refused(photos, tmp_path, monkeypatch):
    (target := tmp_path / "parts").mkdir()
    monkeypatch.chdir(target)

    def look():
        assert not list(target.glob("[!.]*"))
        with pytest.raises(ConfigError, match="has not finished"):
            list_examples(target, Layout(("images",)))

    write_partition(partition_folder(photos, WORKERS, "iid", 0, alpha=1, classes=1), target, look)
    assert sorted(path.name for path in target.iterdir()) == list(WORKERS)


def test_more_classes_than_a_run_can_have_are_not_split(photos, tmp_path, monkeypatch):
    monkeypatch.setattr("workloads.data.private.check.MAX_CLASSES", 1)
    with pytest.raises(ConfigError, match="at most 1 classes, got 2"):
        split(photos, tmp_path / "parts")
