"""A file with labels is used, or refused with advice that works."""

import json
import re
import tracemalloc

import numpy as np
import pytest
from support.folders import write_video
from support.formats import case_of, of_format

from neurofed.errors import ConfigError
from workloads.data.private.class_folders import find_class_folders
from workloads.data.private.content import summarize_folder
from workloads.data.private.listing import Layout, read_folder
from workloads.data.private.reading_options import OPTIONS_FILE, parse_options
from workloads.data.private.split import partition_folder, write_partition

IMAGES, CLIPS = Layout(("images",)), Layout(("clips", "recordings"))
PETS = {f"im{number}": ("cat", "dog")[number % 2] for number in range(8)}


def write(folder, names, tables=None):
    for name, text in ({name: name for name in names} | (tables or {})).items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(text if isinstance(text, bytes) else text.encode())
    return folder


def list_pets(pattern):
    return [pattern.format(name=name, pet=pet, part=n // 4, n=n) for n, (name, pet) in enumerate(PETS.items())]


def format_pets(titles, row):
    return "\n".join([titles, *list_pets(row)])


def read_labels(folder, layout=IMAGES, **stated):
    return {example.path: example.label for example in read_folder(folder, layout, stated).examples}


def follow_advice(folder, problem, layout=IMAGES, number=0):
    with pytest.raises(ConfigError, match=problem) as refusal:
        read_folder(folder, layout)
    (folder / OPTIONS_FILE).write_text(re.findall("write `(.*?)`", str(refusal.value))[number])
    return read_labels(folder, layout)


@pytest.mark.parametrize("place", ["", "images/", "images_part_{part}/"])
@pytest.mark.parametrize(
    "table",
    [
        {"meta.csv": format_pets("lesion_id,image_id,age,dx", "L{n},{name},3{part},{pet}")},
        {"meta.csv": format_pets("patient_id,image_id,dx,width", "L{n},{name},{pet},3{part}")},
        {"Liste.csv": format_pets("Tier;Bild", "{pet};{name}.png")},
        {"pets.json": json.dumps({f"{name}.png": pet for name, pet in PETS.items()})},
    ],
)
def test_a_table_with_other_titles_is_refused_until_its_column_is_named(tmp_path, place, table):
    write(tmp_path, list_pets(place + "{name}.png"), table)
    assert list(follow_advice(tmp_path, "seems to have labels").values()) == list(PETS.values())


@pytest.mark.parametrize(
    ("name", "text", "problem"),
    [
        (
            "coco.json",
            json.dumps({"images": [{"file_name": f"{name}.png"} for name in PETS]}),
            "does not read its struct",
        ),
        ("labels.json", json.dumps({"classes": ["cat"], "labels": dict.fromkeys(PETS, 0)}), "does not read its struct"),
        ("via.csv", format_pets("filename,file_attributes", '{name}.png,"{{""kind"": ""{pet}""}}"'), "attributes are"),
        ("annotations.xml", format_pets("<a>", '<image name="{name}.png"/>'), "save it as CSV"),
        ("labels.csv", format_pets("file,label", "{name}.jpg,{pet}"), "with other endings"),
        ("labels.xlsx", "PK", "save it as CSV"),
        ("list.txt", format_pets("", "{name}.png {pet}"), "first row with a title for each column"),
        ("labels.csv", format_pets("file,label", "{name}.png,é{pet}").encode("cp1252"), "line 2: .*as UTF-8"),
        case_of(
            "roboflow", "_classes.csv", format_pets("filename,cat,dog", "{name}.png,0.5,1"), "line 2: expected 0 or 1"
        ),
        ("metadata.jsonl", format_pets("{", '{{"file_name": "{name}.png"}}'), "line 1: expected a JSON object"),
        ("project.csv", format_pets("image,label", '{name}.png,"[{{""x"": 1}}]"'), "boxes, masks"),
    ],
)
def test_labels_that_cannot_be_read_do_not_become_images_without_classes(tmp_path, name, text, problem):
    write(tmp_path, list_pets("{name}.png"), {name: text})
    with pytest.raises(ConfigError, match=f"{name} .*{problem}"):
        summarize_folder(tmp_path)
    follow_advice(tmp_path, name, number=-1)
    assert summarize_folder(tmp_path) == ("images", 8, ())


@pytest.mark.parametrize(
    ("titles", "row"),
    [
        ("filepath,tags,ground_truth.label", "{name}.png,draft{part},{pet}"),
        ("filepath,metadata.width,ground_truth.label", "{name}.png,64{part},{pet}"),
        ("ground_truth.label,filepath,metadata.width", "{pet},{name}.png,64{part}"),
        ("image.path,metadata.width,ground_truth.label", "{name}.png,64{part},{pet}"),
        ("Bild,metadata.width,ground_truth.label", "{name}.png,64{part},{pet}"),
        ("video,metadata.width,ground_truth.label", "{name},64{part},{pet}"),
    ],
)
def test_a_title_with_a_dot_is_a_title(tmp_path, titles, row):
    write(tmp_path, list_pets("{name}.png"), {"labels.csv": format_pets(titles, row)})
    with pytest.raises(ConfigError, match="no column has the title 'label'"):
        read_labels(tmp_path)
    assert list(read_labels(tmp_path, label="ground_truth.label").values()) == list(PETS.values())


@pytest.mark.parametrize("titles", ["data.source,split.name,gt.kind", "Bild1,Teil1,Tier1"])
def test_a_first_row_that_may_have_titles_does_not_leave_the_classes_to_their_position(tmp_path, titles):
    write(tmp_path, list_pets("{name}.png"), {"labels.csv": format_pets(titles, "{name}.png,draft{part},{pet}")})
    with pytest.raises(ConfigError, match=r"line 1 may have unknown titles.*--read file=TITLE --read label=TITLE"):
        read_labels(tmp_path)
    file, _, label = titles.split(",")
    assert list(read_labels(tmp_path, file=file, label=label).values()) == list(PETS.values())


@pytest.mark.parametrize("first", ["gone.png,cat,train", "gone.png,photo", "photo,gone.png"])
def test_a_table_without_titles_may_begin_with_a_missing_file(tmp_path, first):
    row = first.replace("gone", "{name}").replace("cat", "{pet}").replace("photo", "{pet}")
    listing = read_folder(write(tmp_path, list_pets("{name}.png"), {"labels.csv": format_pets(first, row)}), IMAGES)
    assert [example.label for example in listing.examples] == list(PETS.values())
    assert [place for place, _ in listing.unused_rows] == ["labels.csv, line 1"]


@pytest.mark.parametrize("name", ["_unlabeled", "no_label", "Unlabeled", "UNLABELLED", "No label"])
@pytest.mark.parametrize("source", ["folder", "label", "column"])
def test_the_name_that_an_export_gives_its_unlabelled_images_is_no_class(tmp_path, name, source):
    folder, labels = tmp_path / "all", PETS | {f"other{number}": name for number in range(4)}
    rows = {
        "label": ["file,label", *(f"{file}.png,{label}" for file, label in labels.items())],
        "column": [
            f"file,cat,dog,{name}",
            *(f"{file}.png,{one == 'cat':d},{one == 'dog':d},{one == name:d}" for file, one in labels.items()),
        ],
    }
    if source == "folder":
        write(folder, [f"{label}/{file}.png" for file, label in labels.items()])
        with pytest.raises(ConfigError, match="reserved for unlabelled"):
            find_class_folders(folder).find_folder(name)
    else:
        write(folder, [f"{file}.png" for file in labels], {"labels.csv": "\n".join(rows[source])})
    listing = read_folder(folder, IMAGES)
    (warning,) = listing.list_warnings()
    assert listing.classes == {"cat", "dog"}
    assert f"{name!r} are left out (4)" in warning
    (folder / OPTIONS_FILE).write_text(re.findall("write `(.*?)`", warning)[0])
    write_partition(partition_folder(folder, "a", "iid", 0, alpha=1, classes=1), tmp_path / "parts", int)
    assert read_folder(tmp_path / "parts/a", IMAGES).classes == {"cat", "dog", name}


def test_a_folder_that_has_only_unlabelled_images_suits_a_workload_without_classes(tmp_path):
    assert summarize_folder(write(tmp_path, list_pets("unlabeled/{name}.png"))) == ("images", 8, ())


def list_warnings_of_labels(folder, *labels):
    rows = "".join(f"{number}.png\t{label}\n" for number, label in enumerate(labels))
    write(folder, [f"{number}.png" for number in range(len(labels))], {"labels.tsv": f"file\tlabel\n{rows}"})
    listing = read_folder(folder, IMAGES)
    assert listing.classes == set(labels)
    return listing.list_warnings()


@pytest.mark.parametrize(
    "label",
    ["SIT", "sit.", "Sit!", "sit,", "'sit'", "\u201csit\u201d", "\uff53\uff49\uff54\u3002", "si\xadt", "s\u2013it"],
)
def test_another_spelling_of_a_label_is_named(tmp_path, label):
    (warning,) = list_warnings_of_labels(tmp_path, "sit", "fall", label)
    assert repr(label) in warning
    assert "give them one spelling" in warning


@pytest.mark.parametrize(
    "labels", [("-1", "1"), ("1.5", "15", ".5", "5"), ("A+", "A"), (".", ",", "!"), ("NA", "none")]
)
def test_signs_and_points_tell_labels_apart(tmp_path, labels):
    assert list_warnings_of_labels(tmp_path, *labels) == []


@pytest.mark.parametrize("label", ["nan", "#N/A", "n/a", "NULL", "<NA>", "#REF!", "?", "-"])
def test_a_label_that_stands_for_a_missing_value_is_named(tmp_path, label):
    (warning,) = list_warnings_of_labels(tmp_path, "sit", "fall", label)
    assert f"{label!r} looks like a missing value" in warning


IDLE_TABLES = [
    ("labels.csv", "", "it has no rows"),
    ("labels.csv", "\ufeff\r\n,,\r\n", "it has no rows"),
    ("labels.csv", "file,label\n", "it has no rows"),
    ("train.tsv", "Our pets\n\nfile\tlabel\tsplit\n\t\t\n", "it has no rows"),
    ("labels.csv", "Bild;Tier\n", "it has no rows"),
    ("labels.json", "[]\n", "it has no rows"),
    ("labels.jsonl", "", "it has no rows"),
    ("labels.csv", format_pets("file,label", "{name}.png,"), "its column 'label' is empty"),
    ("labels.csv", format_pets("file,label", "old_{name}.png,{pet}"), "lacks its files, such as 'old_im0.png'"),
]


@pytest.mark.parametrize("place", ["", "images/"])
@pytest.mark.parametrize(("name", "text", "cause"), IDLE_TABLES)
def test_a_table_of_labels_that_gives_no_class_is_refused(tmp_path, place, name, text, cause):
    write(tmp_path, list_pets(place + "{name}.png"), {name: text})
    with pytest.raises(ConfigError, match=cause):
        summarize_folder(tmp_path)
    follow_advice(tmp_path, f"{name} gives no example a class, because .*{cause}")
    assert summarize_folder(tmp_path).examples == 8


@pytest.mark.parametrize(("name", "text", "cause"), IDLE_TABLES)
def test_beside_class_folders_such_a_table_is_named_and_changes_no_example(tmp_path, name, text, cause):
    before = read_folder(write(tmp_path, list_pets("{pet}/{name}.png")), IMAGES).examples
    listing = read_folder(write(tmp_path, (), {name: text}), IMAGES)
    assert listing.examples == before
    assert [cause in warning for warning in listing.list_warnings()] == [True]


@pytest.mark.parametrize(
    ("titles", "cause"),
    [("file,group,label", "its column 'label' is empty"), ("file,group", "no column has the title")],
)
def test_groups_do_not_hide_that_a_table_has_no_labels(tmp_path, titles, cause):
    write(tmp_path, list_pets("{name}.png"), {"labels.csv": format_pets(titles, "{name}.png,p{part}")})
    with pytest.raises(ConfigError, match=f"labels.csv gives no example a class, because {cause}"):
        read_folder(tmp_path, IMAGES)


def test_the_table_of_some_videos_is_no_fault_of_their_previews(tmp_path):
    previews = [f"previews/{number}.png" for number in range(3)]
    write(tmp_path, ["a.mp4", "b.mp4", *previews], {"labels.csv": "file,label\na.mp4,sit\nb.mp4,fall"})
    assert summarize_folder(tmp_path) == ("clips", 2, ("fall", "sit"))


@pytest.mark.parametrize("place", ["", "{pet}/"])
@pytest.mark.parametrize(
    "table",
    [
        {"sizes.csv": format_pets("file,width,license", "{name}.png,6{part},free")},
        {"metadata.jsonl": format_pets("", '{{"file_name": "{name}.png", "text": "photo number {n}"}}')},
        {"labels.txt": "cat\ndog\n"},
        {"classes.csv": "name,category\ncat,animal\ndog,animal\n"},
        {"checksums.txt": format_pets("", "ab{n}f {name}.png")},
        {"im0.json": '{"imagePath": "im0.png"}'},
    ],
)
def test_a_table_without_labels_changes_nothing(tmp_path, place, table):
    before = summarize_folder(write(tmp_path, list_pets(place + "{name}.png")))
    assert summarize_folder(write(tmp_path, (), table)) == before
    assert read_folder(tmp_path, IMAGES).list_warnings() == []


@pytest.mark.parametrize(
    "table",
    [
        {"test_results.csv": format_pets("file,label,score", "{name}.png,{part},0.{n}")},
        {"splits/a_test_split1.txt": format_pets("", "{name}.png {pet}")},
        {"mnist_train.csv": format_pets("", "{part},0,{n},0,0,0,0")},
        {"labels.csv": "ClassId,Name\n0,stop\n1,yield"},
        {"train.json": json.dumps({"all": list_pets("{part}/{name}")})},
    ],
)
def test_the_companions_of_published_sets_change_neither_classes_nor_splits(tmp_path, table):
    before = read_folder(write(tmp_path, list_pets("{part}/{name}.png")), IMAGES).examples
    assert read_folder(write(tmp_path, (), table), IMAGES).examples == before


def test_beside_real_classes_other_labels_are_a_warning(tmp_path):
    write(tmp_path, list_pets("{pet}/{name}.png"), {"meta.csv": format_pets("file,room", "{name}.png,room{part}")})
    assert 'label = "room"' in read_folder(tmp_path, IMAGES).list_warnings()[0]
    assert set(read_labels(tmp_path, label="room").values()) == {"room0", "room1"}


def test_a_table_that_corrects_most_folders_has_two_readings(tmp_path):
    write(tmp_path, ["cat/a.png", "dog/b.png"], {"labels.csv": "file,label\na.png,dog\nb.png,cat"})
    assert follow_advice(tmp_path, "two readings") == {"cat/a.png": "cat", "dog/b.png": "dog"}
    (tmp_path / OPTIONS_FILE).unlink()
    assert follow_advice(tmp_path, "two readings", number=1) == {"cat/a.png": "dog", "dog/b.png": "cat"}


def test_the_page_labels_into_class_folders_that_have_a_table_of_groups(tmp_path):
    write(
        tmp_path, list_pets("{pet}/{name}.png"), {"a.csv": format_pets("subject,classname,img", "p{part},{pet},{name}")}
    )
    found = find_class_folders(tmp_path)
    assert found.find_folder("cat") == tmp_path / "cat"
    assert {example.unit for example in found.listing.examples} == {"p0", "p1"}


@of_format("roboflow")
def test_files_with_several_labels_are_left_out_unless_they_are_most(tmp_path):
    rows = "filename, A+, A-, Unlabeled\nim0.png, 1, 0, 0\nim1.png, 0, 1, 0\nim2.png, 1, 1, 0\nim3.png, 0, 0, 1\n"
    write(tmp_path, list_pets("{name}.png"), {"_classes.csv": rows})
    assert read_labels(tmp_path) == {"im0.png": "A+", "im1.png": "A-"}
    with pytest.raises(ConfigError, match="give each example one class"):
        read_labels(write(tmp_path, (), {"_classes.csv": rows.replace("1, 0, 0", "1, 1, 0")}))


def test_a_cell_only_names_files_of_the_folder(tmp_path):
    cells = ["../out.png", str(tmp_path / "out.png"), "https://a.invalid/a%20b.png?v=1", "/mnt/x/c.png"]
    table = "file,label\n" + "".join(f"{cell},cat\n" for cell in cells)
    write(tmp_path, ["out.png", "data/a b.png", "data/c.png"], {"data/labels.csv": table})
    assert read_labels(tmp_path / "data").keys() == {"a b.png", "c.png"}
    with pytest.raises(ConfigError, match="not a file in the folder"):
        read_labels(tmp_path / "data", tables=["../data/labels.csv"])


@pytest.mark.slow
@pytest.mark.parametrize(
    "first_title", ["label", pytest.param("id", marks=pytest.mark.drill), pytest.param("7", marks=pytest.mark.drill)]
)
def test_a_table_that_labels_nothing_is_not_loaded(tmp_path, first_title):
    titles = ",".join([first_title, *(f"pixel{number}" for number in range(784))])
    write(tmp_path, list_pets("{pet}/{n}.png"), {"train.csv": titles + ("\n3" + ",128" * 784) * 300})
    tracemalloc.start()
    try:
        assert len(read_labels(tmp_path)) == 8
        assert tracemalloc.get_traced_memory()[1] < 5e6  # its cells would take 14 MB
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(
    "table",
    [
        "file,start,end,label\na.mp4,1.5,62,sit",
        "Label;Video;Start time (s);End time (s)\r\nsit;a;1,5;62\r\n",
        "sep=;\nfile;from;to;label\na.mp4;00:00:01,500;1:02;sit",
        "file,start_ms,End (ms),label\na.mp4,1500,62000,sit",
        "file,onset,duration,label\na.mp4,1.5,60.5,sit",
        "file,start_frame,end_frame,label\na.mp4,15,619,sit",
    ],
)
def test_times_have_many_forms(tmp_path, table):
    write(tmp_path, ["a.mp4"], {"labels.csv": table})
    assert read_labels(tmp_path, CLIPS, frame_rate=10) == {"a.mp4#t=1.5,62": "sit"}


@pytest.mark.parametrize(
    ("table", "problem"),
    [
        ("a.mp4,1,2,sit", "first row such as file,start,end,label"),
        ("file,start,label\na.mp4,1,sit", "none with the title 'end'"),
        ("file,end,label\na.mp4,1,sit", "none with the title 'start'"),
        ("file,start,end,label\na.mp4,1,,sit", "line 2: 'end' is empty"),
        ("file,start,end,label\na.mp4,2,1,sit", "a later end"),
        ("file,start,end,label\na.mp4,soon,1,sit", "line 2: expected a time"),
        ("file;start;end;label\na.mp4;1;1.250;sit", "two readings"),
        ("file,start_frame,end_frame,label\na.mp4,1,9,sit", "frame_rate = 30"),
        ("file,start,end,label\na.aedat,1,2,sit", "only videos have time ranges"),
    ],
)
def test_times_that_are_not_understood_are_refused(tmp_path, table, problem):
    write(tmp_path, [re.search(r"a\.\w+", table)[0]], {"labels.csv": table})
    with pytest.raises(ConfigError, match=problem):
        read_folder(tmp_path, CLIPS)


def test_ranges_have_their_own_labels_and_the_group_of_their_recording_or_row(tmp_path):
    table = "file,start,end,label,group\na,0,1,sit,\na,1,2,,\na,2,3,fall,ann\nb,,,sit,\na,5,5,sit,"
    listing = read_folder(write(tmp_path, ["fall/a.mp4", "sit/b.mp4"], {"labels.csv": table}), CLIPS)
    assert [(one.path, one.label, one.unit) for one in listing.examples] == [
        ("fall/a.mp4#t=0,1", "sit", "fall/a.mp4"),
        ("fall/a.mp4#t=1,2", "fall", "fall/a.mp4"),
        ("fall/a.mp4#t=2,3", "fall", "ann"),
        ("sit/b.mp4", "sit", "b"),
    ]
    assert "3 time ranges of 1 recording;" in listing.description
    assert "labels.csv, line 6" in listing.list_warnings()[0]


def test_ranges_do_not_get_the_names_of_their_storage_folders(tmp_path):
    table = "file,start,end,label\na,0,1,sit\nb,0,1,fall"
    write(tmp_path, ["day1/a.mp4", "day2/b.mp4"], {"labels.csv": table})
    assert list(read_labels(tmp_path, CLIPS).values()) == ["sit", "fall"]


@pytest.mark.parametrize(
    ("titles", "times", "has_ranges"),
    [
        ("start,end", "2026-03-01T10:00:00,2026-03-01T10:00:05", False),
        ("time_start,time_end", "30,40", False),
        ("start,end", "10:15:00,10:15:05", False),
        ("start,end", "0.2,0.9", True),
    ],
)
def test_beside_class_folders_times_outside_of_the_clips_are_no_ranges(tmp_path, titles, times, has_ranges):
    files = [f"{label}/{label}{number}.avi" for label in ("left", "right") for number in range(2)]
    for file in files:
        (tmp_path / file).parent.mkdir(exist_ok=True)
        write_video(tmp_path / file, file.partition("/")[0], np.random.default_rng(0))
    (tmp_path / "log.csv").write_text(f"file,{titles}\n" + "".join(f"{file},{times}\n" for file in files))
    paths = [example.path for example in read_folder(tmp_path, Layout(("clips",))).examples]
    assert paths == [f"{file}#t={times}" if has_ranges else file for file in files]
    is_doubtful = not has_ranges and "T" not in times  # the ranges are not as long as the clips
    assert len(read_folder(tmp_path, Layout(("clips",))).list_warnings()) == is_doubtful


def test_clips_of_kinetics_are_not_cut_again(tmp_path):
    table = "label,youtube_id,time_start,time_end,split\nsit,-3B32lodo2M,59,69,train\nrun,abcdefghijk,3,13,train"
    write(tmp_path, ["-3B32lodo2M_000059_000069.mp4", "abcdefghijk.mp4"], {"train.csv": table})
    assert read_labels(tmp_path, CLIPS) == {"-3B32lodo2M_000059_000069.mp4": "sit", "abcdefghijk.mp4#t=3,13": "run"}


@pytest.mark.slow
def test_a_table_of_folders_labels_clips_or_their_images(tmp_path):
    frames = [f"{clip}/{frame:05}.jpg" for clip in range(8) for frame in range(12)]
    write(tmp_path, frames, {"v1-train.csv": format_pets("", "{n};{pet}"), "v1-labels.csv": "cat\ndog"})
    assert summarize_folder(tmp_path) == ("clips", 8, ("cat", "dog"))
    assert read_labels(tmp_path, CLIPS)["3#fps=25"] == "dog"
    assert {(e.unit, e.label) for e in read_folder(tmp_path, IMAGES).examples} == {
        (str(number), pet) for number, pet in enumerate(PETS.values())
    }


def test_sessions_of_numbered_images_are_clips_for_a_workload_of_videos(tmp_path):
    write(tmp_path, [*list_pets("{pet}/take{part}/{n}.png"), "demo/preview.mp4"])
    assert summarize_folder(tmp_path).kind == "images"
    assert read_labels(tmp_path, CLIPS) == {f"{pet}/take{n}#fps=25": pet for pet in ("cat", "dog") for n in (0, 1)}


@pytest.mark.parametrize(
    ("pair", "problem"),
    [
        ("label", "expected KEY=VALUE"),
        ("lable=a", "no option 'lable'"),
        ("tracks=maybe", "true or false"),
        ("frame_rate=NaN", "a number from"),
        ("layout=flat", "one of CLASS/FILE"),
        ("group=owner", "names the column 'owner'.*labels.csv has file, label, fold"),
        ("split=fold", "'fold' names no split"),
    ],
)
def test_a_wrong_option_is_refused(tmp_path, pair, problem):
    write(tmp_path, ["a.png"], {"labels.csv": "file,label,fold\na.png,cat,1"})
    with pytest.raises(ConfigError, match=problem):
        read_folder(tmp_path, IMAGES, parse_options([pair]))


def test_an_option_for_classes_is_refused_for_a_workload_without_any(tmp_path):
    with pytest.raises(ConfigError, match="label has no effect"):
        read_folder(tmp_path, Layout(("images",), by_class=False), {"label": "dx"})
