"""What is said of a folder before a worker trains on it."""

from __future__ import annotations

import numpy as np
import pytest
from PIL import Image
from support.common import need

from workloads import registry
from workloads.data.private.check import SplitSizes, check_folder
from workloads.data.private.inspection import inspect_files
from workloads.data.private.listing import read_folder
from workloads.image_classification.settings import PRESETS
from workloads.own_data import Layout, list_examples
from workloads.readers import squares
from workloads.readers.squares import SquareReader

IMAGES = Layout(("images",))
ANY_FOLDERS = Layout(("images",), by_class=False)
HELD_OUT = "9"
"""Of the names 0 to 29 the only one that is held out."""


def image(path, seed):
    """A picture of noise; others with the same seed have the same bytes."""
    path.parent.mkdir(parents=True, exist_ok=True)
    Image.fromarray(np.random.default_rng(seed).integers(0, 256, (4, 4, 3), np.uint8)).save(path)


@pytest.fixture
def folder(tmp_path):
    """Two classes of 30 images, all different."""
    for number in range(60):
        image(tmp_path / ("cat" if number < 30 else "dog") / f"{number % 30}.png", number)
    return tmp_path


def checked(folder, layout=IMAGES, read=None, classes=()):
    listing = read_folder(folder, layout)
    return check_folder(folder, layout, listing, inspect_files(folder, listing.examples, read, lambda: None), classes)


def find_unreadable(folder, examples, on_file):
    inspections = inspect_files(folder, examples, None, on_file)
    return {example.path: found.error for example, found in zip(examples, inspections, strict=True) if found.error}


def items(folder, layout=IMAGES):
    return {name: list(finding.items) for name, finding in checked(folder, layout).findings.items()}


@pytest.mark.slow
def test_of_a_good_folder_there_are_only_counts(folder):
    found = checked(folder)
    assert (found.total, found.obstacle, found.findings) == (SplitSizes(58, 2), "", {})
    assert found.classes == {"cat": SplitSizes(29, 1), "dog": SplitSizes(29, 1)}
    assert checked(folder, ANY_FOLDERS).classes == {}


@pytest.mark.slow
def test_files_that_cannot_be_read_are_named_with_the_reason_and_not_counted(folder):
    whole = (folder / "cat" / "0.png").read_bytes()
    (folder / "cat" / "0.png").write_bytes(whole[:-30])
    (folder / "cat" / "1.png").write_text("not an image")
    (folder / "cat" / "2.png").write_bytes(b"")
    steps = []
    reasons = find_unreadable(folder, list_examples(folder, IMAGES), lambda: steps.append(1))
    assert (len(steps), reasons.keys()) == (59, {"cat/0.png", "cat/1.png"})
    assert not any(str(folder) in reason for reason in reasons.values())
    assert items(folder) == {"unreadable": [*reasons.items(), ("cat/2.png", "it is empty")]}
    assert checked(folder).classes["cat"] == SplitSizes(26, 1)


@pytest.mark.slow
def test_equal_files_with_two_labels_come_first(folder):
    image(folder / "cat" / "3.png", 0)
    image(folder / "dog" / "4.png", 1)
    assert list(items(folder).items()) == [
        ("doubles in several classes", [("cat/1.png", "dog/4.png")]),
        ("doubles", [("cat/0.png", "cat/3.png")]),
    ]


@pytest.mark.slow
def test_broken_files_are_no_doubles(folder):
    for name in ("0.png", "1.png"):
        (folder / "cat" / name).write_text("broken")
    assert items(folder).keys() == {"unreadable"}


@pytest.mark.slow
def test_files_that_are_not_used_are_named(folder):
    image(folder / "beside.png", 100)
    for name in ("cat/1.CR3", "cat/2.cr3", "README", "cat/._1.png", "cat/3.png.part"):
        (folder / name).touch()
    assert items(folder) == {
        "beside the classes": [("beside.png",)],
        "other files": [(".cr3", "files: 2"), ("no ending", "files: 1")],
    }
    assert items(folder, ANY_FOLDERS).keys() == {"other files"}


def test_with_the_owners_division_what_is_in_neither_part_is_named(tmp_path):
    for number, path in enumerate(("train/cat/1", "train/dog/2", "test/cat/3", "test/dog/4", "eval/cat/5", "train/6")):
        image(tmp_path / f"{path}.png", number)
    assert checked(tmp_path).classes == {"cat": SplitSizes(1, 1), "dog": SplitSizes(1, 1)}
    assert items(tmp_path) == {"beside the classes": [("train/6.png",)], "unused folders": [("eval", "files: 1")]}


@pytest.mark.slow
def test_classes_with_little_to_hold_out_are_named(folder):
    for number in range(9):
        image(folder / "fox" / f"{number}.png", 100 + number)
    (folder / "dog" / f"{HELD_OUT}.png").unlink()
    assert items(folder) == {
        "few held out": [("dog", "sessions and single files: 29"), ("fox", "sessions and single files: 9")]
    }
    assert items(folder / "fox", ANY_FOLDERS) == {"few held out": [("all", "sessions and single files: 9")]}


@pytest.mark.slow
def test_a_folder_of_one_class_may_be_the_one_above(folder):
    (folder.parent / "above").mkdir()
    folder.rename(folder.parent / "above" / "photos")
    assert items(folder.parent / "above")["only one class"] == [("photos",)]


@pytest.mark.slow
@pytest.mark.parametrize("name", ["Cat", "cat ", "c at"])
def test_classes_that_differ_only_in_case_or_spaces_are_an_obstacle(folder, name):
    (folder / "dog").rename(folder / name)
    obstacle = checked(folder).obstacle
    assert repr(name) in obstacle
    assert "'cat'" in obstacle


@pytest.mark.slow
def test_more_classes_than_a_run_can_have_are_an_obstacle(tmp_path):
    for number in range(1001):
        image(tmp_path / str(number) / "0.png", number)
    assert "at most 1000 classes, got 1001" in checked(tmp_path).obstacle


@pytest.mark.slow
def test_classes_that_workers_do_not_offer_are_named(folder):
    (folder / "dog").rename(folder / "d\tog")
    assert items(folder) == {"unusable names": [("d\tog",)], "only one class": [("cat",)]}
    assert checked(folder).total == SplitSizes(29, 1)


def test_a_folder_with_nothing_to_train_on_is_an_obstacle(tmp_path):
    assert "there are no readable images" in checked(tmp_path).obstacle
    (tmp_path / "cat").mkdir()
    (tmp_path / "cat" / "1.png").write_text("broken")
    assert "there are no readable images" in checked(tmp_path).obstacle
    image(tmp_path / "cat" / f"{HELD_OUT}.png", 0)
    assert "are held out, so none is left" in checked(tmp_path).obstacle


def test_recordings_are_opened_too(tmp_path):
    (tmp_path / "wave").mkdir()
    event = np.array([(0, 300, 200, 1)], [("t", "i8"), ("x", "i8"), ("y", "i8"), ("p", "i8")])
    np.save(tmp_path / "wave" / "1.npy", event)
    np.save(tmp_path / "wave" / "empty.npy", event[:0])
    (tmp_path / "wave" / "2.raw").write_bytes(b"% evt 3.0\n% end\n1")
    examples = list_examples(tmp_path, Layout(("recordings", "clips")))
    assert len(examples) == 3
    assert find_unreadable(tmp_path, examples, lambda: None).keys() == {"wave/2.raw", "wave/empty.npy"}


def clip(path):
    """A film of one frame."""
    av = need("av", "video")
    path.parent.mkdir(parents=True, exist_ok=True)
    with av.open(path, "w") as container:
        stream = container.add_stream("mpeg4", rate=25, width=32, height=32, pix_fmt="yuv420p")
        for packet in stream.encode(av.VideoFrame(32, 32, "yuv420p")):
            container.mux(packet)
        container.mux(stream.encode())


def test_clips_need_captions_where_the_workload_does(tmp_path):
    captioned = Layout(("clips",), by_class=False, captioned=True)
    for name in ("1.mp4", "more/2.mp4"):
        clip(tmp_path / name)
    assert "captions.csv" in checked(tmp_path, captioned).obstacle
    (tmp_path / "captions.csv").write_text("1.mp4,a dog runs away\n")
    found = checked(tmp_path, captioned)
    assert (found.obstacle, found.findings["without a caption"].items) == ("", [("more/2.mp4",)])
    assert "other files" not in found.findings


def test_clips_are_opened_too(tmp_path):
    clip(tmp_path / "run" / "1.mp4")
    (tmp_path / "run" / "broken.mp4").write_text("broken")
    examples = list_examples(tmp_path, Layout(("clips",)))
    assert len(examples) == 2
    ((path, reason),) = find_unreadable(tmp_path, examples, lambda: None).items()
    assert (path, reason.startswith("cannot be read as a video: ")) == ("run/broken.mp4", True)


@pytest.mark.slow
def test_the_check_says_what_the_crop_cuts_off(folder, monkeypatch):
    for name, size in {"wide": (160, 90), "tall": (30, 40), "almost square": (20, 21)}.items():
        Image.new("RGB", size).save(folder / "cat" / f"{name}.png")
    monkeypatch.setattr(squares, "MAX_WHOLE_PIXELS", 2000)
    read = registry.create_file_reader("image-classification", PRESETS["small"])
    finding = checked(folder, read=read).findings["cropped"]
    assert finding.items == [("25 to 44 % of the frame is cut off", "files: 2")]
    assert "cropped" not in checked(folder, read=SquareReader(8, "pad")).findings


@pytest.mark.slow
@pytest.mark.parametrize("label", ["cat.", "\uff43\uff41\uff54"])
def test_another_spelling_of_a_class_prevents_a_run(folder, label):
    assert not checked(folder).obstacle
    image(folder / label / "0.png", 100)
    assert f"'cat' and {label!r} differ only in" in checked(folder).obstacle


@pytest.mark.slow
def test_a_class_that_looks_like_a_missing_value_is_reported(folder):
    image(folder / "NaN" / "0.png", 100)
    report = checked(folder)
    assert (report.findings["missing values"].items, report.obstacle) == ([("NaN",)], "")
