"""Each format of labels is one file, and one of them gives a folder its labels."""

import json
import re
import sys
from pathlib import Path

import numpy as np
import pytest
from click.testing import CliRunner
from support.folders import write_image
from support.formats import case_of, of_format
from support.published import write_hmdb51, write_name, write_ucf101

from neurofed.cli import cli
from neurofed.errors import ConfigError
from workloads.data.private import formats
from workloads.data.private.listing import Layout, read_folder
from workloads.data.private.reading_options import OPTIONS_FILE

IMAGES, CLIPS = Layout(("images",)), Layout(("clips",))
ARROWS = """
from workloads.data.private.labels.table_files import Sheet, TableFormat
from workloads.data.tables import Record, TableStream

def read(file):
    lines = (file.folder / file.path).read_text().splitlines()
    records = [Record(number, line.split(" <- ")) for number, line in enumerate(lines, 1)]
    return Sheet(TableStream(["label", "file"], lambda: iter(records)))

FORMAT = TableFormat("arrows", lambda file: any(" <- " in line for line in file.head), read)
"""


def write(folder, tables, images=("a.png", "b.png")):
    for name, text in ({name: name for name in images} | tables).items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    return folder


def read_labels(folder, **stated):
    return [example.label for example in read_folder(folder, IMAGES, stated).examples]


def export(*labels):
    files = [{"path": f"{name}.png", "label": {"label": label}} for name, label in zip("ab", labels, strict=True)]
    return {"info.labels": json.dumps({"files": files})}


def test_a_new_file_adds_a_format(tmp_path, monkeypatch, request):
    write(tmp_path, {"code/arrows.py": ARROWS}, ())
    monkeypatch.setattr(formats, "__path__", [*formats.__path__, str(tmp_path / "code")])
    request.addfinalizer(formats.load_formats.cache_clear)
    formats.load_formats.cache_clear()
    listing = read_folder(write(tmp_path / "data", {"notes.txt": "cat <- a.png\ndog <- b.png"}), IMAGES)
    del sys.modules[f"{formats.__name__}.arrows"]
    assert ([example.label for example in listing.examples], listing.formats) == (["cat", "dog"], {"arrows"})


def test_no_module_imports_a_format():
    package = Path(formats.__path__[0])
    names = "|".join(path.stem for path in package.glob("[!_]*.py"))
    imports = re.compile(rf"private\.formats(\.| import .*\b)({names})\b")
    assert [path for path in package.parents[1].rglob("*.py") if imports.search(path.read_text())] == []


@of_format("edge_impulse")
def test_two_formats_that_differ_are_refused_with_the_option_that_decides(tmp_path):
    write(tmp_path, {**export("cat", "dog"), "labels.csv": "file,label,group\na,owl,ann\nb,fox,ann"})
    with pytest.raises(ConfigError, match="two formats") as refusal:
        read_labels(tmp_path)
    found = []
    for option in re.findall("write `(.*?)`", str(refusal.value)):
        found.append(read_labels(write(tmp_path, {OPTIONS_FILE: option})))
        assert {example.unit for example in read_folder(tmp_path, IMAGES).examples} == {"ann"}
    assert sorted(found) == [["cat", "dog"], ["owl", "fox"]]


@of_format("edge_impulse")
def test_two_formats_that_agree_need_no_option(tmp_path):
    write(tmp_path, {**export("cat", "dog"), "labels.csv": "file,label\na,cat\nb,dog"})
    assert read_labels(tmp_path) == ["cat", "dog"]
    assert read_folder(tmp_path, IMAGES).formats == {"edge-impulse", "table"}
    with pytest.raises(ConfigError, match=r"expected one of .*table.* for the option format, got 'csv'"):
        read_labels(tmp_path, format="csv")


@of_format("ucf101", "hmdb51")
def test_the_lists_of_two_published_sets_need_the_option(tmp_path):
    write_ucf101(tmp_path)
    write_hmdb51(tmp_path)
    with pytest.raises(ConfigError, match=r'format = "hmdb51".*format = "ucf101"'):
        read_folder(tmp_path, CLIPS)
    assert read_folder(tmp_path, CLIPS, {"format": "hmdb51"}).classes == {"brush_hair", "wave"}


@pytest.mark.slow
@of_format("edge_impulse")
def test_the_check_records_the_format_and_it_is_not_guessed_again(tmp_path):
    for number, name in enumerate("ab"):
        write_image(tmp_path / f"{name}.png", "left", np.random.default_rng(number))
    write(tmp_path, export("cat", "dog"), ())
    assert "its format is now recorded" in CliRunner().invoke(cli, ["data", "check", str(tmp_path)]).output
    assert read_labels(write(tmp_path, {"labels.csv": "file,label\na,owl\nb,fox"}, ())) == ["cat", "dog"]
    (tmp_path / "info.labels").unlink()
    with pytest.raises(ConfigError, match=r'only labels\.csv has labels.*format = "table"'):
        read_labels(tmp_path)


@pytest.mark.parametrize(
    "name",
    [
        case_of("ucf101", "v_{label}_g0{n}_c01.avi"),
        case_of("ucf101", "v_{upper}_g0{n}_c01.avi"),
        case_of("hmdb51", "Film{n}_{label}_f_cm_np10_ba_med_0.avi"),
    ],
)
def test_odd_names_do_not_turn_a_published_set_into_one_class(tmp_path, name):
    for label in ("run", "wave"):
        for n in range(3):
            write_name(tmp_path / "set" / label / name.format(label=label, upper=label.upper(), n=n))
    for stray in ("set/wave/mine.avi", "set/trailer.avi"):
        write_name(tmp_path / stray)
    listing = read_folder(tmp_path, CLIPS)
    assert (listing.classes, list(listing.left_out)) == ({"run", "wave"}, ["set/trailer.avi"])
    assert sum(bool(entry.group) for entry in listing.entries.values()) == 6


HUGGING_FACE = {
    "metadata.csv": "file_name,label\na.png,cat\nb.png,dog",
    "metadata.jsonl": '{"file_name": "a.png", "label": "cat"}\n{"file_name": "b.png", "label": "dog"}',
}


@of_format("hugging_face")
@pytest.mark.parametrize("name", HUGGING_FACE)
def test_the_metadata_of_hugging_face_label_the_files_beside_them(tmp_path, name):
    tables = {f"{part}/{name}": HUGGING_FACE[name] for part in ("first", "second")}
    write(tmp_path, tables, [f"{part}/{image}.png" for part in ("first", "second") for image in "ab"])
    assert read_labels(tmp_path) == ["cat", "dog"] * 2
    assert read_folder(tmp_path, IMAGES).formats == {"hugging-face"}


def test_metadata_with_other_titles_are_a_plain_table(tmp_path):
    listing = read_folder(write(tmp_path, {"metadata.csv": "image,class\na.png,cat\nb.png,dog"}), IMAGES)
    assert (listing.classes, listing.formats) == ({"cat", "dog"}, {"table"})


@pytest.mark.parametrize(
    ("file", "cell"),
    [
        case_of("label_studio", "my cat.png", "http://localhost:8080/data/local-files/?d=x/my%20cat.png"),
        case_of("label_studio", "my cat (2).png", "/data/upload/3/0a1b2c3d-my_cat_2.png"),
        case_of("activity_net", "v_abcdefghijk.png", "abcdefghijk"),
    ],
)
def test_the_names_of_a_program_may_be_copied_into_a_plain_table(tmp_path, file, cell):
    write(tmp_path, {"labels.csv": f"file,label\n{cell},cat\nb.png,dog"}, (file, "b.png", "0.png"))
    found = {example.path: example.label for example in read_folder(tmp_path, IMAGES).examples}
    assert found == {file: "cat", "b.png": "dog"}


@pytest.mark.parametrize("cell", ["['cat']", "\"['cat',]\"", "{'choices': ['cat']}", "{'cat'}"])
def test_a_list_of_python_with_one_class_is_that_class(tmp_path, cell):
    assert read_labels(write(tmp_path, {"labels.csv": f"file,label\na,{cell}\nb,[other]"})) == ["cat", "[other]"]


@pytest.mark.parametrize(
    ("cell", "problem"), [("['cat'", "damaged list"), ('"cat', "quotation mark that is not closed")]
)
def test_a_damaged_cell_is_refused_with_its_line(tmp_path, cell, problem):
    with pytest.raises(ConfigError, match=f"line 2: .*{problem}"):
        read_labels(write(tmp_path, {"pets.csv": f"file,label\na.png,{cell}\nb.png,dog"}))
