"""Files with equal content are one group, so no copy of a training file is scored."""

import pytest

from worker.data.own_data import OwnFolder
from worker.state import StateStore
from workloads import registry
from workloads.data.private.held_out import is_held_out
from workloads.data.private.listing import Layout, read_folder
from workloads.data.private.split import partition_folder, write_partition
from workloads.data.private.walk import Reason

IMAGES = Layout(("images",))


def write(folder, contents):
    for path, text in contents.items():
        (folder / path).parent.mkdir(parents=True, exist_ok=True)
        (folder / path).write_text(text)
    return folder


def load(folder, **options):
    store = StateStore(folder.parent / f"{folder.name}-state")
    return OwnFolder("a", {"data-a": str(folder)}).load_round(IMAGES, store, "run", 1, **options)


def read_sides(*parts):
    return [{(own.folder / e.path).read_text() for own in parts for e in getattr(own, s)} for s in ("train", "test")]


@pytest.mark.slow
@pytest.mark.parametrize("place", ["photo{n} ({copy}).png", "day{copy}-{n}/a.png", "{copy}/../{n}x{copy}.png"])
def test_no_worker_scores_what_any_worker_trains_on(tmp_path, place):
    contents = {f"c{n % 2}/{place.format(n=n, copy=copy)}": f"{n:03}" for n in range(40) for copy in "abc"}
    folder = write(tmp_path / "all", contents)
    write_partition(partition_folder(folder, "ab", "iid", 0, alpha=1, classes=1), tmp_path / "parts", int)
    for parts in ([folder], [tmp_path / "parts/a", tmp_path / "parts/b"]):
        trained, scored = read_sides(*map(load, parts))
        assert scored
        assert len(trained) + len(scored) == 40


def test_large_files_are_copies_only_if_all_their_bytes_agree(tmp_path):
    def draw(mark):
        return f"{' ' * 70_000}{mark}".ljust(1_200_000)  # between the first two pieces of `hash_pieces`

    contents = {"train/cat/a.png": 1, "train/dog/b.png": 2, "test/cat/c.png": 3, "test/dog/d.png": 2}
    folder = write(tmp_path / "all", {path: draw(mark) for path, mark in contents.items()})
    store = StateStore(tmp_path / "state")
    for round_number in (1, 2):  # the second round knows the contents that the first has trained on
        own = OwnFolder("a", {"data-a": str(folder)}).load_round(IMAGES, store, "run", round_number)
        assert [example.path for example in own.test] == ["test/cat/c.png"]


def test_one_black_frame_in_each_session_does_not_join_the_sessions(tmp_path):
    contents = {f"cat/day{day}/{n}.png": f"{day} {n}" if n else "black" for day in range(5) for n in range(3)}
    units = {example.path: example.unit for example in read_folder(write(tmp_path, contents), IMAGES).examples}
    assert units == {path: "day0" if text == "black" else path.split("/")[1] for path, text in contents.items()}


def test_the_owners_test_split_loses_only_its_copies_of_training_files(tmp_path):
    contents = {"train/cat/a.png": "1", "test/cat/b.png": "1", "test/cat/c.png": "2", "val/cat/d.png": "1"}
    listing = read_folder(write(tmp_path, contents), IMAGES)
    assert [example.path for example in (*listing.test_examples(), *listing.validation)] == ["test/cat/c.png"]
    assert listing.left_out["test/cat/b.png"] == (Reason.COPY, "it is a copy of train/cat/a.png")


def test_a_copied_recording_stays_with_its_original_whatever_its_ranges_are(tmp_path):
    table = "file,start,end,label\na,0,2,sit\nb,1,3,sit\nc,1,3,sit"
    write(tmp_path, {"a.mp4": "same", "b.mp4": "same", "c.mp4": "else", "labels.csv": table})
    assert [one.unit for one in read_folder(tmp_path, Layout(("clips",))).examples] == ["a.mp4", "a.mp4", "c.mp4"]


def test_single_examples_that_choose_a_model_are_no_copies(tmp_path):
    folder = write(tmp_path / "data", {f"cat/anna/{n}.png": str(n // 2 if n > 1 else -1 - n) for n in range(20)})
    assert not is_held_out("anna")
    trained, scored = read_sides(load(folder, holds_out=True))
    assert scored == {"-1", "-2"}
    assert trained.isdisjoint(scored)


def test_copies_are_one_unit_of_privacy_and_move_no_file_out_of_its_group(tmp_path):
    write(tmp_path / "data", {"cat/a.png": "1", "cat/b.png": "1", "cat/ann/c.png": "2", "cat/ben/d.png": "2"})
    own, _ = OwnFolder("a", {"data-a": str(tmp_path / "data")}).load_units(IMAGES, StateStore(tmp_path), "run")
    assert [example.unit for example in own.train] == ["/cat/a.png", "ann", "/cat/a.png", "ben"]


@pytest.mark.parametrize(("tables", "held_out"), [("current", 2), ("0.9", 0)])
def test_a_shared_folder_holds_out_each_class_unless_a_stored_run_has_trained_on_all(tmp_path, tables, held_out):
    names = [name for name in map(str, range(40)) if not is_held_out(name)][:24]
    write(tmp_path, {f"c{n % 2}/{name}.png": name for n, name in enumerate(names)})
    workload = registry.load("image-classification")
    settings = workload.settings("tiny", {"data": "folder", "folder": str(tmp_path), "tables": tables})
    assert len(workload.prepare(settings, 0).data.test) == held_out
