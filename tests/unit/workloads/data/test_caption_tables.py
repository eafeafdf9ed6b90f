"""Tables of captions name clips, splits and groups as tables of labels do."""

import json

import pytest
from click.testing import CliRunner

from neurofed.cli import cli
from neurofed.errors import ConfigError, DataError
from neurofed.v1.fleet_pb2 import LABEL_KIND_CAPTIONS, LABEL_KIND_CLASSES
from workloads.data.captions import read_captions
from workloads.data.private.labels import survey
from workloads.data.private.listing import Layout, read_content, read_folder
from workloads.offer import create_offer_of_all_kinds
from workloads.video_captioning.text.ngrams import prepare_cider
from workloads.video_captioning.text.rare_words import advise_on_rare_words, choose_min_count

CAPTIONED = Layout(("clips",), by_class=False, captioned=True)
EXPECTED = {"a.mp4": ["a dog runs", "the dog is fast"], "day/b.mp4": ["a café closes"]}
ROWS = [("a.mp4", "a dog runs"), ("a.mp4", "the dog, is fast"), ("day/b.mp4", "a café closes")]


def write(folder, name, content, clips=EXPECTED):
    for clip in clips:
        (folder / clip).parent.mkdir(parents=True, exist_ok=True)
        (folder / clip).write_text(clip)
    (folder / name).write_bytes(content if isinstance(content, bytes) else content.encode())
    return folder


def join(delimiter, titles="file,caption", rows=ROWS, end="\n"):
    return end.join(delimiter.join(row) for row in (titles.split(","), *rows))


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("captions.csv", join(",")),
        ("Captions.csv", join(";", "Video;Description".replace(";", ","), end="\r\n").encode("utf-8-sig")),
        ("captions.tsv", join("\t", end="\r\n").encode("utf-16")),
        ("captions.csv", "sep=;\n" + join(";", rows=[("C:\\films\\" + f.replace("/", "\\"), c) for f, c in ROWS])),
        ("captions.csv", join(";", rows=[(file.replace(".mp4", ".avi"), text) for file, text in ROWS])),
        ("captions.csv", 'file,captions\na,"[\'a dog runs\', \'the dog is fast\']"\nb,"[""a caf\\u00e9 closes""]"'),
        ("metadata.csv", join(";", "file_name,text")),
        ("metadata.jsonl", "\n".join(json.dumps({"file_name": file, "text": text}) for file, text in ROWS)),
        ("captions.json", json.dumps(EXPECTED)),
    ],
)
def test_a_table_reads_alike_however_it_was_saved(tmp_path, name, content):
    folder = write(tmp_path, name, content)
    listing = read_folder(folder, CAPTIONED)
    captions = read_captions(folder, listing.examples)
    assert {path: list(map(" ".join, own)) for path, own in captions.items()} == EXPECTED
    assert (listing.list_warnings(), listing.left_out) == ([], {})
    assert create_offer_of_all_kinds("own", folder, read_content(folder)).labels == LABEL_KIND_CAPTIONS


def test_a_description_beside_classes_is_no_caption(tmp_path):
    clips = ["cat/1.mp4", "dog/2.mp4"]
    folder = write(tmp_path, "metadata.csv", "file_name,text\ncat/1.mp4,a cat sits here\ndog/2.mp4,a dog sits", clips)
    assert create_offer_of_all_kinds("own", folder, read_content(folder)).labels == LABEL_KIND_CLASSES


def test_test_clips_go_to_no_worker_and_a_group_to_one(tmp_path):
    rows = [(f"{n}.mp4", f"a dog runs {n}", "test" if n > 11 else "train", f"p{n // 3}") for n in range(15)]
    table = join(",", "file,caption,split,group", [*rows, ("gone.mp4", "nobody sees this", "train", "p0")])
    folder = write(tmp_path / "all", "captions.csv", table, [row[0] for row in rows])
    result = CliRunner().invoke(cli, ["data", "split", str(folder), str(tmp_path / "parts"), "--workers=2"])
    assert "unused row: captions.csv, line 17: there is no example 'gone.mp4'" in result.stdout
    places = {int(path.stem): path.parent.name for path in tmp_path.glob("parts/*/*.mp4")}
    assert [number for number in range(15) if places[number] == "test"] == [12, 13, 14]
    assert all(places[number] == places[number // 3 * 3] for number in places)
    for example in read_folder(tmp_path / "parts/worker-0", CAPTIONED).examples:
        assert example.unit == f"p{int(example.path.removesuffix('.mp4')) // 3}"


def test_a_column_can_be_named_or_ignored(tmp_path):
    table = join(";", "file,Satz,text,split", [(file, text, "no", "test") for file, text in ROWS])
    listing = read_folder(write(tmp_path, "captions.csv", table), CAPTIONED, {"label": "Satz", "split": ""})
    assert ([one.text for one in listing.captions.by_clip["day/b.mp4"]], listing.divided) == (["a café closes"], False)


def test_two_splits_for_one_clip_and_a_huge_table_are_refused(tmp_path, monkeypatch):
    folder = write(tmp_path, "captions.csv", "file,caption,split\na,a dog runs,train\na,a dog sits,test")
    with pytest.raises(ConfigError, match="two rows differ"):
        read_folder(folder, CAPTIONED)
    monkeypatch.setattr(survey, "MAX_BYTES", 20)
    with pytest.raises(DataError, match="expected at most 20 bytes"):
        read_captions(folder, [])


@pytest.mark.parametrize(
    ("uses", "setting", "chosen"),
    [([90, 5, 4, 1], 0, 5), ([60, 2] + [2] * 15 + [1] * 8, 0, 2), ([1, 1], 0, 1), ([1], 3, 3)],
)
def test_the_vocabulary_suits_the_amount_of_text(uses, setting, chosen):
    assert choose_min_count(uses, setting) == chosen


def test_the_check_counts_the_words_that_a_new_clip_would_bring():
    captions = [[("a", f"noun{n}", f"verb{n}", "here")] for n in range(10)]
    assert "workload.min_count=5, the model knows 2 words, and lacks about 50 %" in advise_on_rare_words(captions, 5)
    assert advise_on_rare_words(captions * 10, 0) == ""


@pytest.mark.parametrize("others", [[], [[("a", "cat", "sits", "down")], [("a", "man", "runs", "off")]]])
def test_one_clip_has_a_score_that_prefers_the_right_caption(others):
    reference = ("a", "dog", "runs", "home")
    right, near, wrong = (
        prepare_cider([[reference]], others).scores([words])[0]
        for words in (reference, ("a", "dog", "sits", "down"), ("no", "cat", "sits", "down"))
    )
    assert right == pytest.approx(10)
    assert right > near > wrong == 0
