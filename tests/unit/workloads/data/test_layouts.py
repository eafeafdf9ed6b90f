"""Folders as people have them: which layout is recognised, and what is refused."""

from __future__ import annotations

import errno
import os
from collections import Counter

import pytest

from neurofed.api.predicting import list_files
from neurofed.errors import ConfigError
from workloads.data.private.listing import read_folder
from workloads.data.private.split import partition_folder, write_partition
from workloads.data.private.walk import Reason
from workloads.own_data import Layout, OwnData, find_splits, summarize_folder

IMAGES = Layout(("images",))
PETS = ("cat/1.png", "dog/2.png")


def write(folder, *names, **tables):
    """Make files, folders (with a slash at the end), and tables (`a__b` is `a/b.csv`)."""
    files = {name: name for name in names} | {f"{name.replace('__', '/')}.csv": text for name, text in tables.items()}
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).mkdir() if name.endswith("/") else (folder / name).write_text(text)
    return folder


def pets(*folders):
    return [f"{folder}/{name}" for folder in folders for name in PETS]


def read(folder, layout=IMAGES):
    return {one.path: (one.label, one.held_out) for one in read_folder(folder, layout).examples}


def reasons(folder):
    return {path: left_out.reason for path, left_out in read_folder(folder, IMAGES).left_out.items()}


def divided(train, test):
    return {path: (path.split("/")[-2], path.startswith(f"{test}/")) for path in pets(train, test)}


@pytest.mark.parametrize(
    ("train", "test"),
    [
        ("Training", "Testing"),
        ("train_set", "TestSet"),
        ("trainset", "dev"),
        ("train2017", "val2017"),
        ("seg_train/seg_train", "seg_test/seg_test"),
        ("download/pets/train", "download/pets/valid"),
        ("Final_Training/Images", "Final_Test/Images"),
        ("A_Final_Training_Images/A/Final_Training/Images", "A_Final_Test_Images/A/Final_Test/Images"),
    ],
)
@pytest.mark.parametrize("strays", [(), ("runs/",), ("runs/first/loss.png", "Meta/0.png")])
def test_splits_have_many_spellings_and_stray_folders_do_not_change_them(tmp_path, train, test, strays):
    write(tmp_path, *pets(train, test), *strays)
    assert read(tmp_path) == divided(train, test)
    assert reasons(tmp_path) == {path: Reason.UNUSED_FOLDER for path in strays if path.endswith(".png")}
    assert summarize_folder(tmp_path) == ("images", 4, ("cat", "dog"))


def test_splits_may_be_below_the_classes(tmp_path):
    write(tmp_path, *(f"{label}/{split}/1.png" for label in ("cat", "dog") for split in ("train", "val", "test")))
    assert read(tmp_path) == {
        f"{label}/{split}/1.png": (label, split == "test") for label in ("cat", "dog") for split in ("train", "test")
    }
    assert read_folder(tmp_path, IMAGES).description == "CLASS/SPLIT/FILE; held out: test; validation: val"
    assert [one.path for one in read_folder(tmp_path, IMAGES).validation] == ["cat/val/1.png", "dog/val/1.png"]


@pytest.mark.parametrize("test", ["test/", "test/1.png", "test/images/1.png", "test/test/1.png", "test/unknown/1.png"])
def test_a_test_split_without_labels_gives_way_to_one_with_them(tmp_path, test):
    write(tmp_path, *pets("train", "val"), test)
    assert read(tmp_path) == divided("train", "val")
    assert reasons(tmp_path).keys() == ({test} if test.endswith(".png") else set())


@pytest.mark.parametrize(("other", "held_out"), [("test/1.png", True), ("notes.txt", True), ("test/", False)])
def test_without_test_labels_names_decide_but_an_empty_folder_holds_out_nothing(tmp_path, other, held_out):
    write(tmp_path, *pets("train"), "train/cat/9.png", other)
    assert read(tmp_path)["train/cat/9.png"] == ("cat", held_out)


@pytest.mark.parametrize(
    "classes", [("train station", "test tube"), ("train", "bus"), ("train", "test", "bus", "car", "van", "ship")]
)
@pytest.mark.parametrize("files", [("1.png",), ("anna/1.png", "ben/1.png")])
def test_classes_may_look_like_splits(tmp_path, classes, files):
    write(tmp_path, *(f"{label}/{file}" for label in classes for file in files))
    assert summarize_folder(tmp_path).classes == tuple(sorted(classes))
    assert len(read_folder(tmp_path, IMAGES).test_examples()) == len(classes) * len(files)
    assert find_splits(tmp_path) == [("", tmp_path)]


@pytest.mark.parametrize(
    ("names", "first", "second"),
    [
        (pets("train", "test", "extra"), "test, train are splits of the classes cat, dog", "extra, test, train are"),
        (pets("a/train", "a/test", "b/train", "b/test"), "a, b are classes", "cat, dog are classes"),
        (["train/1.png", "val/1.png", "test/1.png", "runs/1.png"], "are splits without classes", "runs, test, train"),
        (["cat/train/1.png", "cat/test/1.png", "cat/1.png", "dog/1.png"], "cat/train are splits", "they are sessions"),
    ],
)
def test_an_ambiguous_layout_is_refused_with_both_readings(tmp_path, names, first, second):
    with pytest.raises(ConfigError, match=f"either .*{first}.*, or {second}.*; for the first, .*; for the second"):
        read_folder(write(tmp_path, *names), IMAGES)


def test_a_workload_without_classes_follows_the_splits_too(tmp_path):
    write(tmp_path, "Training/9.png", "Testing/1.png", "runs/")
    assert read(tmp_path, Layout(("images",), by_class=False)) == {
        "Training/9.png": ("", False),
        "Testing/1.png": ("", True),
    }
    assert find_splits(tmp_path) == [(name, tmp_path / name) for name in ("Training", "Testing")]


def test_linked_folders_are_read_once(tmp_path):
    folder = write(tmp_path / "data", "cat/monday/1.png")
    write(tmp_path, "disk/day/2.png")
    for name, target in {
        "a": tmp_path / "disk/day",
        "b": tmp_path / "disk/day",
        "latest": "monday",
        "up": "../..",
    }.items():
        (folder / "cat" / name).symlink_to(target)
    (folder / "cat" / "gone").symlink_to("unmounted")
    assert list(read(folder)) == ["cat/a/2.png", "cat/monday/1.png"]
    assert reasons(folder) == dict.fromkeys(["cat/b/", "cat/latest/", "cat/up/", "cat/gone"], Reason.LINK)
    assert list_files(folder, [".png"]) == [folder / path for path in read(folder)]


def test_a_split_may_link_to_its_classes(tmp_path):
    write(tmp_path, "raw/one/monday/1.png", "train/", "test/cat/2.png")
    (tmp_path / "train" / "cat").symlink_to("../raw/one")
    assert read(tmp_path) == {"train/cat/monday/1.png": ("cat", False), "test/cat/2.png": ("cat", True)}


def test_a_closed_folder_is_named_and_hides_no_other(tmp_path, monkeypatch, caplog):
    def scan_as_user(path, scan=os.scandir):  # root may open every folder
        if str(path).endswith("closed"):
            raise PermissionError(errno.EACCES, "Permission denied")
        return scan(path)

    write(tmp_path, *PETS, "cat/closed/3.png")
    monkeypatch.setattr(os, "scandir", scan_as_user)
    assert list(read(tmp_path)) == list(PETS)
    assert reasons(tmp_path) == {"cat/closed/": Reason.CLOSED}
    assert len(list_files(tmp_path)) == 2
    assert "closed is left out: Permission denied" in caplog.text


def test_neither_litter_nor_a_run_becomes_a_class(tmp_path):
    litter = ("#recycle/cat/1.png", "$RECYCLE.BIN/S-1/1.png", "System Volume Information/1.png", "cat/@eaDir/1.png")
    write(tmp_path, *PETS, *litter, "runs/a/events.jsonl", "runs/a/checkpoints/", "runs/a/samples/1.png")
    assert list(read(tmp_path)) == list(PETS)
    assert Counter(reasons(tmp_path).values()) == {Reason.SYSTEM: 4, Reason.UNUSED_FOLDER: 1}


def test_an_archive_gets_the_advice_to_unpack_it(tmp_path):
    with pytest.raises(OSError, match="unpack it"):
        read_folder(write(tmp_path, "pets.tar.gz") / "pets.tar.gz", IMAGES)
    assert reasons(tmp_path) == {"pets.tar.gz": Reason.ARCHIVE}


@pytest.mark.parametrize("place", ["", "images/", "my photos/"])
@pytest.mark.parametrize(
    "table",
    [
        "file,label\n001.png,cat\nB.png,dog\n",
        "001.png,cat\nB.png,dog\n",
        "id,breed\n1,cat\nB,dog\n",
        "Class;Width;File name\ncat;3;C:\\old\\001.PNG\ndog;4;./b.png\n",
    ],
)
def test_a_table_gives_the_classes_of_a_flat_folder(tmp_path, place, table):
    write(tmp_path, f"{place}001.png", f"{place}B.png", f"{place}c.png", labels=table)
    assert read(tmp_path) == {f"{place}001.png": ("cat", False), f"{place}B.png": ("dog", False)}
    assert reasons(tmp_path) == {f"{place}c.png": Reason.NO_LABEL}


def test_a_table_gives_splits_and_groups(tmp_path):
    table = "file,label,split,subject\na.png,7.0,training,x\nb.png,7,Test,y\nc.png,,,y\nd.png,7,other,x\n"
    listing = read_folder(write(tmp_path, "a.png", "b.png", "c.png", labels=table), IMAGES)
    assert listing.examples == [("a.png", "7", False, "x"), ("b.png", "7", True, "y")]
    assert listing.left_out == {"c.png": (Reason.NO_LABEL, "")}
    assert listing.unused_rows == [("labels.csv, line 5", "there is no example 'd.png'")]
    assert listing.description == "FILE; labels from labels.csv (file, label, split, subject); held out: test"


@pytest.mark.parametrize(("train", "test"), [("TRN", "tst"), ("trainval", "Hold-out"), ("restval", "validate")])
def test_a_table_may_spell_its_splits_in_the_usual_ways(tmp_path, train, test):
    write(tmp_path, "a.png", "b.png", labels=f"file,label,split\na,cat,{train}\nb,cat,{test}\n")
    assert read(tmp_path) == {"a.png": ("cat", False), "b.png": ("cat", True)}


@pytest.mark.parametrize(("cell", "got"), [("trian", "'trian'"), ("", "an empty cell")])
@pytest.mark.parametrize(
    ("name", "column", "place"), [("labels.csv", "label", ""), ("notes.csv", "x", "cat/"), ("captions.csv", "text", "")]
)
def test_an_unknown_split_is_refused_with_its_line(tmp_path, cell, got, name, column, place):
    write(tmp_path, f"{place}a.mp4", f"{place}b.mp4", f"{place}c.mp4")
    (tmp_path / name).write_text(f"file,{column},split\na,cat,train\nb,cat,{cell}\nc,cat,test\n")
    layout = Layout(("clips",), by_class=column != "text", captioned=column == "text")
    with pytest.raises(ConfigError, match=f"{name}, line 3: expected the split .* got {got}.*split = "):
        read_folder(tmp_path, layout)
    assert len(read_folder(tmp_path, layout, {"split": ""}).examples) == 3


def test_tables_that_only_look_like_labels_give_none(tmp_path):
    names = [f"{split}/{number}.png" for split in ("train", "test") for number in range(4)]
    train = "id,label\n0,cat\n1,cat\n2,dog\n3,dog\n3,cat\n"
    write(tmp_path, *names, trainLabels=train, sampleSubmission="id,label\n0,cat\n1,cat\n", all="id,label\n0,a\n1,b\n")
    assert read(tmp_path) == {f"train/{n}.png": (label, False) for n, label in enumerate(("cat", "cat", "dog"))}
    assert (
        "'dog' train in trainLabels.csv, line 5 and 'cat'" in read_folder(tmp_path, IMAGES).left_out["train/3.png"][1]
    )


def test_folders_of_classes_beat_a_table(tmp_path):
    write(tmp_path, *pets("train"), "test/3.png", train="file,label\n1.png,0\n2.png,1\n", test="file,label\n3.png,1\n")
    assert read(tmp_path) == {"train/cat/1.png": ("cat", False), "train/dog/2.png": ("dog", False)} | {
        "test/3.png": ("dog", True)
    }
    write(tmp_path, train="file,label\n1.png,dog\n2.png,dog\n")
    assert read_folder(tmp_path, IMAGES).unused_rows == [
        ("train.csv, line 2", "train/cat/1.png has the class of its folder, not 'dog'")
    ]


def test_a_table_beats_folders_that_mix_its_classes_if_its_name_says_so(tmp_path):
    table = "file,label\nday1/a.png,cat\nday1/b.png,dog\nday2/a.png,dog\n"
    write(tmp_path, "day1/a.png", "day1/b.png", "day2/a.png", metadata=table)
    with pytest.raises(ConfigError, match=r"either the classes are the folders.*or they are the labels in metadata"):
        read(tmp_path)
    (tmp_path / "metadata.csv").rename(tmp_path / "labels.csv")
    assert [label for label, _ in read(tmp_path).values()] == ["cat", "dog", "dog"]


TRACKS = [(label, track, frame) for label in (0, 7) for track in range(20) for frame in range(3)]
GTSRB_TITLES = "Filename;Width;Height;Roi.X1;Roi.Y1;Roi.X2;Roi.Y2"


def write_gtsrb(folder, table):
    for label, track, frame in TRACKS:
        name, place = f"{track:05}_{frame:05}.ppm", f"GTSRB/Final_Training/Images/{label:05}"
        write(folder, f"{place}/{name}")
        (folder / place / f"GT-{label:05}.csv").write_text(f"{GTSRB_TITLES};ClassId\n{name};9;9;1;1;8;8;{label}\n")
    write(folder, "GTSRB/Readme-Images.txt", *(f"GTSRB/Final_Test/Images/0000{number}.ppm" for number in (0, 1)))
    rows = ["00000.ppm;9;9;1;1;8;8", "00001.ppm;9;9;1;1;8;8"]
    (folder / "GTSRB/Final_Test/Images/GT-final_test.test.csv").write_text("\n".join([GTSRB_TITLES, *rows]))
    if table:
        (folder / table / "GT-final_test.csv").write_text(f"{GTSRB_TITLES};ClassId\n{rows[0]};7\n{rows[1]};0\n")
    return folder


@pytest.mark.parametrize("table", [".", "GTSRB", "GTSRB/Final_Test", "GTSRB/Final_Test/Images"])
def test_gtsrb_is_read_as_it_unpacks(tmp_path, table):
    listing = read_folder(write_gtsrb(tmp_path, table), IMAGES)
    assert [(one.path[-9:], one.label) for one in listing.test_examples()] == [
        ("00000.ppm", "00007"),
        ("00001.ppm", "00000"),
    ]
    tracks = Counter((one.label, one.unit) for one in listing.examples if not one.held_out)
    assert (len(tracks), set(tracks.values())) == (40, {3})


@pytest.mark.parametrize("start", ["", "GTSRB", "GTSRB/Final_Training", "GTSRB/Final_Training/Images"])
def test_without_test_labels_whole_tracks_are_held_out(tmp_path, start):
    examples = read_folder(write_gtsrb(tmp_path, "") / start, IMAGES).examples
    assert Counter(one.label for one in examples) == {"00000": 60, "00007": 60}
    assert set(Counter((one.label, one.path[-15:-10]) for one in examples if one.held_out).values()) == {3}


def test_the_test_images_alone_fit_the_classes_of_the_workers(tmp_path):
    folder = write_gtsrb(tmp_path, "GTSRB/Final_Test") / "GTSRB/Final_Test"
    own = OwnData(folder, read_folder(folder, IMAGES).test_examples())
    own.keep_classes(("00000", "00007"))
    assert [one.label for one in own.test] == ["00007", "00000"]


@pytest.mark.slow
def test_a_split_keeps_tracks_whole_on_workers_and_in_their_held_out_sets(tmp_path):
    division = partition_folder(write_gtsrb(tmp_path / "all", "."), ("a", "b"), "iid", 0, alpha=1, classes=1)
    write_partition(division, tmp_path / "parts", lambda: None)
    examples = [one for worker in "ab" for one in read_folder(tmp_path / "parts" / worker, IMAGES).examples]
    assert set(Counter((one.label, one.unit, one.held_out) for one in examples).values()) == {3}
    assert division.classes()["a"] == {"00000": 30, "00007": 30}
    assert read(tmp_path / "parts" / "test").keys() == {"00007/00000.ppm", "00000/00001.ppm"}


@pytest.mark.parametrize("spellings", [(str,), (str, str.lower)])
def test_the_kaggle_copy_of_gtsrb_is_read(tmp_path, spellings):
    train = {f"Train/{label}/{label:05}_{track:05}_{frame:05}.png": label for label, track, frame in TRACKS}
    test, meta = {"Test/00000.png": 7, "Test/00007.png": 0}, {"Meta/0.png": 0, "Meta/7.png": 7}
    tables = {
        name: "Width,ClassId,Path\n" + "".join(f"9,{label},{path}\n" for path, label in files.items())
        for name, files in (("Train", train), ("Test", test), ("Meta", meta))
    }
    write(tmp_path, *(spell(path) for spell in spellings for path in (*train, *test, *meta)), **tables)
    assert read(tmp_path) == {path: (str(label), path in test) for path, label in (train | test).items()}
    assert len({one.unit for one in read_folder(tmp_path, IMAGES).examples}) == 42


def test_frames_in_a_plain_folder_are_held_out_with_their_track(tmp_path):
    listing = read_folder(write(tmp_path, *(f"{c}/{track}_{frame}.png" for c, track, frame in TRACKS)), IMAGES)
    assert set(Counter(one.path[:-6] for one in listing.examples if one.held_out).values()) == {3}
