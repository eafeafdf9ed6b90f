"""Follows what `data check` and `data split` offer to paste, and checks the labels and splits that result."""

import json
import re
import shlex
from pathlib import Path

import numpy as np
import pytest
from click.testing import CliRunner
from PIL import Image
from support.common import need
from support.formats import of_format
from support.numbered_videos import write_numbered

from neurofed.cli import cli
from neurofed.cli.data.options import split_local_data_option
from neurofed.errors import NeuroFedError
from workloads.data.private.content import scan_folder
from workloads.data.private.listing import Layout, read_folder
from workloads.readers.clip_paths import ClipPath

DATA = Path("data")
PETS = {f"{number}.png": ("cat", "dog")[number % 2] for number in range(8)}


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    DATA.mkdir()


def say(*arguments):
    done = CliRunner().invoke(cli, ["data", *map(str, arguments)])
    assert done.exit_code == 0 or isinstance(done.exception, NeuroFedError), done.exception
    return f"{done.output}{done.exception or ''}"


def paste(said, after=""):
    """Write the first options that a message offers after some words."""
    found = re.search(rf"{after}.*?write `([^`]+)` into the folder's neurofed-data.toml(?:, and `([^`]+)`)?", said)
    assert found, said
    (DATA / "neurofed-data.toml").write_text("\n".join(filter(None, found.groups())))


def rename(said, table):
    (DATA / table).rename(DATA / re.search(r"(?:rename it to|folder as) (captions\.\w+)", said)[1])


def write(name, *lines):
    (DATA / name).parent.mkdir(parents=True, exist_ok=True)
    (DATA / name).write_text("".join(f"{line}\n" for line in lines))


def draw(names, side=8):
    for name in names:
        (DATA / name).parent.mkdir(parents=True, exist_ok=True)
        pixels = np.random.default_rng(list(name.encode())).integers(0, 255, (side, side, 3), np.uint8)
        Image.fromarray(pixels).save(DATA / name)


def film(names, frames=20, rate=10):
    need("av", "video")
    for number, name in enumerate(names):
        (DATA / name).parent.mkdir(parents=True, exist_ok=True)
        write_numbered(DATA / name, range(frames + number), rate)


def read_labels():
    return {example.path: example.label for example in scan_folder(DATA)[1].examples}


def read_tests():
    listing = scan_folder(DATA)[1]
    return {example.path for example in listing.examples if example.held_out and listing.divided}


def read_ranges():
    return sorted(
        (label, *(round(t, 2) for t in ClipPath.parse(path).time_range)) for path, label in read_labels().items()
    )


@pytest.mark.parametrize("command", [("check", DATA), ("split", DATA, "parts")])
def test_a_column_with_another_title(command):
    draw(PETS)
    write("meta.csv", "file,dx,width", *(f"{name},{label},8" for name, label in PETS.items()))
    paste(say(*command))
    assert read_labels() == PETS


def test_no_table_at_all():
    draw(f"{label}/{name}" for name, label in PETS.items())
    write("meta.csv", "file,site", *(f"{name},{'ab'[int(name[0]) < 4]}" for name in PETS))
    paste(say("check", DATA), "To read no table")
    assert set(read_labels().values()) == {"cat", "dog"}
    assert "unread labels" not in say("check", DATA)


def test_lists_without_titles_keep_their_splits():
    draw(PETS)
    lines = [f"{number}7 {name} {label}" for number, (name, label) in enumerate(PETS.items())]
    write("trainlist.txt", *lines[:4])
    write("testlist.txt", *lines[4:])
    said = say("check", DATA)
    titles = ["other"] * 3
    for title, number in re.findall(r"(file|label) for .*?column (\d)", said):
        titles[int(number) - 1] = title
    assert "name them train, val and test" in said
    for split in ("train", "test"):
        write(f"{split}.txt", " ".join(titles), *(DATA / f"{split}list.txt").read_text().splitlines())
        (DATA / f"{split}list.txt").unlink()
    assert read_labels() == PETS
    assert read_tests() == set(list(PETS)[4:])


def test_one_of_several_folds_keeps_its_test_split():
    draw(f"{label}/{name}" for name, label in PETS.items())
    rows = [f"{label}/{name},{label}" for name, label in PETS.items()]
    for fold, (train, test) in enumerate([(rows[:4], rows[4:]), (rows[4:], rows[:4])], 1):
        write(f"fold{fold}_train.csv", "file,label,split", *(f"{row},train" for row in train))
        write(f"fold{fold}_test.csv", "file,label,split", *(f"{row},test" for row in test))
    paste(say("check", DATA))
    assert read_tests() == {row.split(",")[0] for row in rows[4:]}
    assert len(read_labels()) == 8


@pytest.mark.parametrize("reading", ["first", "second"])
@pytest.mark.parametrize("labels", [{"cat": "dog", "dog": "cat"}, None])
def test_folders_and_a_table_that_disagree(reading, labels):
    folders = {f"{label}/{name}": label for name, label in PETS.items()}
    table = {path: labels[label] if labels else "ab"[int(path[4]) < 4] for path, label in folders.items()}
    draw(folders)
    write("meta.json", json.dumps([{"file": path, "label": label} for path, label in table.items()]))
    paste(say("check", DATA), f"for the {reading}")
    assert read_labels() == (folders if reading == "first" else table)


def test_something_something_has_its_classes_in_the_templates():
    film(f"{number}.mp4" for number in range(10, 18))
    templates = {
        f"{number}.mp4": ("Pushing [something]", "Lifting [something]")[number % 2] for number in range(10, 18)
    }
    rows = [
        {"id": name[:2], "label": f"moving cup {max(name[:2], '12')}", "template": text}
        for name, text in templates.items()
    ]
    write("labels/train.json", json.dumps(rows))
    paste(say("split", DATA, "parts", "--workers", 1))
    assert read_labels() == templates


def test_tracks_become_groups():
    draw(f"{label}/{track:05}_{frame:05}.png" for label in "ab" for track in range(3) for frame in range(3))
    assert "files TRACK_FRAME of one track are a session" in say("check", DATA)
    assert len({example.unit for example in scan_folder(DATA)[1].examples}) == 6


def test_unrelated_sessions_of_one_name():
    draw(f"{label}/take{take}/{frame}.png" for label in "ab" for take in (1, 2) for frame in "xy")
    paste(say("split", DATA, "parts", "--workers", 3))
    assert "next, to train" in say("split", DATA, "parts", "--workers", 3)


@pytest.mark.parametrize(("after", "labels"), [("to reduce", {""}), ("if they are classes", {"HR", "LR"})])
def test_images_that_are_named_like_pairs(after, labels):
    draw((f"{side}/{number}.png" for side in ("LR", "HR") for number in range(4)), side=64)
    paste(say("split", DATA, "parts", "--workers", 1), after)
    examples = scan_folder(DATA)[1].examples
    assert {example.label for example in examples} == labels
    assert all(bool(example.partner) != bool(example.label) for example in examples)


@of_format("label_studio")
def test_label_studio_counts_24_frames_a_second():
    film(["yard.mp4"], frames=180, rate=30)
    regions = [
        {"value": {"ranges": [{"start": 24 * start + 1, "end": 24 * end}], "timelinelabels": [name]}, "from_name": "l"}
        for name, start, end in (("clap", 4, 6), ("wave", 1, 2))
    ]
    write("project.json", json.dumps([{"id": 1, "annotations": [{"result": regions}], "data": {"video": "yard.mp4"}}]))
    paste(say("split", DATA, "parts", "--workers", 1))
    assert read_ranges() == [("clap", 4, 6), ("wave", 1, 2)]


def test_times_with_other_titles():
    film(["a.mp4", "b.mp4"])
    write("labels.csv", "file,t0,t1,label", "a.mp4,0:00.5,0:01.5,wave", "b.mp4,0:01,0:02,clap")
    paste(say("split", DATA, "parts", "--workers", 1), "if they are ranges")
    assert read_ranges() == [("clap", 1, 2), ("wave", 0.5, 1.5)]


def test_one_time_in_frames_and_one_in_seconds():
    film(["a.mp4", "b.mp4"], frames=60, rate=30)
    write("labels.csv", "file,start_frame,end_s,label", "a.mp4,15,1.5,wave", "b.mp4,30,2,clap")
    paste(say("check", DATA), "for 30 frames")
    assert read_ranges() == [("clap", 1, 2), ("wave", 0.5, 1.5)]


@pytest.mark.parametrize(
    ("titles", "times", "after"),
    [
        ("start", "1", "whole videos"),
        ("t0,t1", "0:01,0:02", "else"),
        ("start,end", "2024-05-01,2024-05-02", "already cut"),
    ],
)
def test_whole_videos_in_spite_of_times(titles, times, after):
    film(["a.mp4", "b.mp4"])
    write("labels.csv", f"file,{titles},label", f"a.mp4,{times},wave", f"b.mp4,{times},clap")
    paste(say("split", DATA, "parts", "--workers", 1), after)
    assert read_labels() == {"a.mp4": "wave", "b.mp4": "clap"}
    assert not scan_folder(DATA)[1].list_warnings()


@pytest.mark.parametrize(
    ("columns", "cells", "is_cut"), [("start,end", "0.5,1.5", False), ("start,end,text", "0.5,1.5,hi", True)]
)
def test_a_videos_own_table_in_a_class_folder(columns, cells, is_cut):
    film(["wave/a.mp4", "clap/b.mp4"])
    write("wave/a.csv", columns, cells)
    paste(say("split", DATA, "parts", "--workers", 1))
    assert sorted(read_labels().values()) == ["clap", "wave"]
    assert ("wave/a.mp4" not in read_labels()) == is_cut


@pytest.mark.parametrize("options", [(), ("--workload", "video-captioning", "--preset", "tiny")])
@pytest.mark.parametrize("table", ["training_v1.0.json", "meta/vatex.json"])
def test_captions_under_another_name(options, table):
    film(f"take{number}.mp4" for number in range(4))
    captions = ["a dog runs past the gate", "an animal runs over the grass"]
    write(table, json.dumps([{"videoID": f"take{number}", "enCap": captions} for number in range(4)]))
    rename(say("check", DATA, *options, "--read", "label=enCap"), table)
    assert "can train" in say("check", DATA, *options, "--read", "label=enCap")
    listing = read_folder(DATA, Layout(("clips",), False, True), {"label": "enCap"})
    assert [caption.text for caption in listing.captions.by_clip["take0.mp4"]] == captions


def test_a_table_that_has_the_stated_column_but_names_no_file():
    film(["abc_1_5.avi", "xyz_2_9.avi"])
    write("video_corpus.csv", "VideoID,Source,Description", "abc,clean,a dog runs", "xyz,clean,a cat sits")
    said = say("check", DATA, "--read", "label=Description")
    assert "has the column 'Description', but names no example" in said
    name = re.search("names such as '(.+?)'", said)[1]
    write("video_corpus.csv", "file,Source,Description", f"{name},clean,a dog runs")
    rename(said, "video_corpus.csv")
    assert read_folder(DATA, Layout(("clips",), False, True)).captions.by_clip[name][0].text == "a dog runs"


@pytest.mark.slow
def test_live_photos_can_train_on_their_videos():
    stems = [f"{label}/IMG_{label}{number}" for label in ("wave", "jump") for number in range(2)]
    film(f"{stem}.MOV" for stem in stems)
    draw(f"{stem}.JPG" for stem in stems)
    said = say("check", DATA)
    assert "convert" not in said
    options = re.search(r"clips \| (.+)", said)[1]
    assert f"for the clips, add {options}" in say("split", DATA, "parts", "--workers", 1)
    report = json.loads(say("check", "parts/worker-0", *options.split(), "--json"))
    assert {name: sum(sizes.values()) for name, sizes in report["classes"].items()} == {"jump": 2, "wave": 2}
    assert all(path.endswith(".JPG") for path in report["left_out"]["other files"])


@pytest.mark.parametrize("command", [("check", DATA), ("split", DATA, "parts", "--workers", 1)])
def test_two_spellings_of_a_class_in_a_table(command):
    draw(PETS)
    write("labels.csv", "file,label", *(f"{name},{label}" for name, label in {**PETS, "0.png": "CAT"}.items()))
    assert "give them one spelling, in the names of the folders or in the table" in say(*command)
    assert not Path("parts").exists()


def test_the_next_command_keeps_the_options_of_the_check():
    draw(PETS)
    write(
        "meta.csv", "file,my dx,fold", *(f"{n},{label},{'test' if n < '2' else 'train'}" for n, label in PETS.items())
    )
    said = say("check", DATA, "--read", "label=my dx", "--read", "split=fold")
    say(*shlex.split(said.partition("neurofed data ")[2]), "--workers", 1)
    parts = {path.relative_to("data-parts").as_posix() for path in Path("data-parts").rglob("*.png")}
    assert parts == {f"{'test' if name < '2' else 'worker-0'}/{label}/{name}" for name, label in PETS.items()}


def test_the_check_of_a_split_takes_no_worker_for_a_class():
    draw(f"{label}/{name}" for name, label in PETS.items())
    say("split", DATA, "parts", "--workers", 2)
    Path("parts/worker-1/notes.pdf").write_text("notes")
    report = json.loads(say("check", "parts", "--json").splitlines()[-1])
    assert {name: sum(sizes.values()) for name, sizes in report["classes"].items()} == {"cat": 4, "dog": 4}
    assert report["left_out"]["other files"] == ["worker-1/notes.pdf"]


def test_under_compose_the_parts_become_mounts(monkeypatch):
    monkeypatch.setenv("NEUROFED_DEPLOYMENT", "compose")
    draw(f"{'test' if name < '2' else 'train'}/{label}/{name}" for name, label in PETS.items())
    assert "docker compose run --rm cli data split data data-parts" in say("check", DATA)
    assert re.findall(r"NEUROFED_\w+=\S+", say("split", DATA, "parts", "--workers", 2)) == [
        "NEUROFED_WORKER_DATA=${NEUROFED_FILES}/parts",
        "NEUROFED_TEST_DATA=${NEUROFED_FILES}/parts/test",
    ]


@pytest.mark.parametrize("name", ["alpha=0.3", "-parts", "~", "my parts"])
def test_the_printed_command_finds_the_parts_under_any_name(name):
    draw(f"{label}/{file}" for file, label in PETS.items())
    said = say("split", DATA, f"./{name}", "--workers", 1)
    (value,) = shlex.split(said.rpartition("run --data ")[2])
    assert (value[0] != "-", split_local_data_option(value)) == (True, ("", Path(name).absolute()))
