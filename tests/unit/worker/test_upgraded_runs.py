"""A run that an earlier version has begun goes on with today's listing, and scores nothing that it was trained on."""

import pytest

from neurofed import metrics
from neurofed.errors import PrivateError
from worker.data.own_data import OwnFolder, compute_data_metrics
from worker.data.split_history import SplitHistory, _hash_units, pack_paths
from worker.state import State, StateStore
from worker.sums.example_digests import hash_contents
from workloads.data.private.held_out import Example, is_held_out
from workloads.data.private.listing import Layout

IMAGES, CLIPS = Layout(("images",)), Layout(("clips",))
HELD, KEPT = ([f"s{n}" for n in range(400) if is_held_out(f"s{n}") == side] for side in (True, False))
GOING_ON = pytest.mark.parametrize(("run", "number", "initial"), [("old", 1, ""), ("old", 2, ""), ("new", 1, "old")])


def write(root, paths, table=""):
    for path, text in ({path: path for path in paths} | ({"labels.csv": table} if table else {})).items():
        (root / "data" / path).parent.mkdir(parents=True, exist_ok=True)
        (root / "data" / path).write_text(text)


def by_name(paths):
    """As a version has listed files that knew no groups of them."""
    stems = {path: path.rpartition("/")[2].rpartition(".")[0] for path in paths}
    return [Example(path, "", is_held_out(stem), stem) for path, stem in stems.items()]


def store_round(root, examples, minor):
    """The state of the first round, as version 0.`minor` has written it."""
    held_out = [example for example in examples if example.held_out]
    arrays, facts = {"list": pack_paths(examples)}, {}
    if minor == 4:
        trained = _hash_units(example.unit for example in examples if not example.held_out)
        arrays |= {"trained": trained, "held-out": _hash_units(example.unit for example in held_out)}
        facts = {"complete": True}
    elif minor > 4:
        contents = hash_contents(root / "data", examples)
        arrays |= SplitHistory().record(examples, contents).add_to(State(1)).arrays
        arrays |= {"held-out-list": pack_paths(held_out)}
        arrays["held-out-contents"] = arrays["trained-contents"][:0].copy()
        facts = {"complete": True, "rules": minor, "earlier-rules": False, "earlier-times": False}
    StateStore(root / "state").save("old", "data-own", State(1, arrays, facts))


def open_folder(root):
    return OwnFolder("own", {"data-own": str(root / "data")})


def list_scored(root, run, number, initial, layout=IMAGES):
    own = open_folder(root).load_round(layout, StateStore(root / "state"), run, number, initial)
    return {example.path for example in own.test}


@GOING_ON
@pytest.mark.parametrize("minor", [3, 4, 9])
def test_a_folder_that_is_read_alike_keeps_its_held_out_set(tmp_path, caplog, minor, run, number, initial):
    write(tmp_path, paths := [f"cat/{name}.png" for name in (*HELD[:2], *KEPT[:18])])
    store_round(tmp_path, by_name(paths), minor)
    assert list_scored(tmp_path, run, number, initial) == set(paths[:2])
    assert not caplog.text


@GOING_ON
@pytest.mark.parametrize("minor", [3, 4, 9])
@pytest.mark.parametrize(("title", "cells"), [("group", HELD[10:14]), ("split", ["test", "train"] * 2)])
def test_a_table_that_was_not_read_scores_no_trained_file(tmp_path, minor, title, cells, run, number, initial):
    paths = [f"cat/{name}.png" for name in (HELD[0], *KEPT[:3])]
    rows = "".join(f"{path},{cell}\n" for path, cell in zip(paths, cells, strict=True))
    write(tmp_path, paths, f"file,{title}\n{rows}")
    store_round(tmp_path, by_name(paths), minor)
    for later in (number, number + 1):
        assert list_scored(tmp_path, run, later, initial) == {paths[0]}


@GOING_ON
def test_the_ranges_of_a_video_that_was_trained_on_whole_are_not_scored(tmp_path, run, number, initial):
    write(tmp_path, ["a.mp4", "b.mp4"], "file,start,end,label,split\na,0,1,sit,test\nb,0,1,sit,test")
    store_round(tmp_path, [Example("a.mp4", "sit", False, "a"), Example("b.mp4", "sit", True, "b")], 9)
    assert list_scored(tmp_path, run, number, initial, CLIPS) == {"b.mp4#t=0,1"}


@GOING_ON
def test_a_run_keeps_two_spellings_of_a_class_and_their_held_out_examples(tmp_path, run, number, initial):
    labels = dict(zip([f"{name}.png" for name in (*HELD[:2], *KEPT[:18])], ["sit", "sit."] * 10, strict=True))
    write(tmp_path, labels, "file,label\n" + "".join(f"{path},{label}\n" for path, label in labels.items()))
    store_round(tmp_path, by_name(labels), 9)
    own = open_folder(tmp_path).load_round(IMAGES, StateStore(tmp_path / "state"), run, number, initial)
    own.keep_classes(["sit", "sit."])
    assert {example.path: example.label for example in own.test} == dict(list(labels.items())[:2])
    assert {example.path: example.label for example in own.train} == dict(list(labels.items())[2:])


def test_a_copy_and_a_frame_that_0_9_held_out_are_no_longer_scored(tmp_path, caplog):
    write(tmp_path, paths := [f"cat/{track}_{frame}.png" for track in range(12) for frame in range(4)])
    write(tmp_path, loose := [f"cat/{KEPT[0]}.png", f"cat/{HELD[0]}.png"])
    (tmp_path / "data" / loose[1]).write_text(loose[0])
    examples = by_name([*paths, *loose])
    assert sum(example.held_out for example in examples) > 1
    store_round(tmp_path, examples, 9)
    assert list_scored(tmp_path, "old", 2, "") == set()
    assert "not comparable" in caplog.text


@pytest.mark.parametrize(("is_copy", "reported"), [(True, 2), (False, None)])
def test_each_later_update_has_the_round_in_which_the_examples_changed(tmp_path, is_copy, reported):
    write(tmp_path, paths := [f"cat/{KEPT[0]}.png", f"cat/{HELD[0]}.png"])
    if is_copy:
        (tmp_path / "data" / paths[1]).write_text(paths[0])
    store_round(tmp_path, by_name(paths), 9)
    for number in (2, 2, 3):
        own = open_folder(tmp_path).load_round(IMAGES, StateStore(tmp_path / "state"), "old", number)
        assert compute_data_metrics(own, tmp_path).get(metrics.CHANGED_ROUND) == reported


@pytest.mark.parametrize("knew_groups", [True, False])
def test_a_private_run_goes_on_only_with_the_groups_that_its_epsilon_covers(tmp_path, knew_groups):
    write(tmp_path, paths := ["cat/a.png", "cat/b.png"], "file,group\na,ann\nb,ann")
    store_round(tmp_path, [Example(path, "cat", False, "ann" if knew_groups else path[4]) for path in paths], 9)
    if knew_groups:
        own, _ = open_folder(tmp_path).load_units(IMAGES, StateStore(tmp_path / "state"), "old")
        assert [example.unit for example in own.train] == ["ann", "ann"]
    else:
        with pytest.raises(PrivateError, match="epsilon would not hold"):
            open_folder(tmp_path).load_units(IMAGES, StateStore(tmp_path / "state"), "old")
