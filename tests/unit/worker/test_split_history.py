"""A held-out set represents the classes, and never gets an example that the model was trained on."""

import copy
import os
import random
import shutil
from collections import Counter
from pathlib import Path

import pytest
from support.archives import extract_archive
from support.folders import write_folder, write_image

from neurofed.compat.presets import find_earlier_preset
from neurofed.errors import ConfigError
from neurofed.options import spec
from neurofed.v1.control_pb2 import RunSpec
from server.models.lineage import Lineage
from worker.data.local_splits import continue_splits
from worker.data.own_data import OwnFolder
from worker.data.split_history import _hash_units, pack_paths
from worker.state import State, StateStore
from workloads import registry
from workloads.data.private.held_out import SIDES_FILE
from workloads.data.private.listing import read_folder
from workloads.data.private.split import partition_folder, write_partition
from workloads.own_data import Layout, is_held_out, list_examples

IMAGES = Layout(("images",))
JHMDB = Path(os.environ.get("NEUROFED_DATA", "../shared/data")) / "video" / "jhmdb.tar.gz"
HELD, KEPT = ([f"s{n}" for n in range(400) if is_held_out(f"s{n}") == side] for side in (True, False))


def _fill(folder, label, sizes):
    for session, size in sizes.items():
        (folder / label / session).mkdir(parents=True, exist_ok=True)
        for number in range(size):
            (folder / label / session / f"{number}.png").write_text(f"{label} {session} {number}")


@pytest.fixture
def folder(tmp_path):
    """The names hold out most of `cat` and nothing of `dog`."""
    folder = tmp_path / "parts" / "worker-0"
    _fill(folder, "cat", {HELD[0]: 18, HELD[1]: 3, KEPT[0]: 7, KEPT[1]: 2})
    _fill(folder, "dog", dict(zip(KEPT[2:7], (9, 5, 3, 2, 1), strict=True)))
    return folder


def _load(folder, state, run, number, initial=""):
    return OwnFolder("camera", {"data-camera": str(folder)}).load_round(IMAGES, StateStore(state), run, number, initial)


def _held(own):
    return {example.unit for example in own.test}


def _split(source, target, workers, scheme="iid"):
    names = [f"worker-{index}" for index in range(workers)]
    write_partition(partition_folder(source, names, scheme, 0, alpha=0.3, classes=2), target, lambda: None)
    return [target / name for name in names]


def test_a_new_run_keeps_most_of_each_class_and_holds_out_some_of_each(folder, tmp_path, caplog):
    own = _load(folder, tmp_path / "state", "run", 1)
    assert _held(own) == {HELD[1], KEPT[5]}
    assert own.test == [one for one in read_folder(folder, IMAGES).balance().examples if one.held_out]  # `data check`
    assert not caplog.text


def test_a_new_run_keeps_the_sides_of_the_workers_other_runs_unless_nothing_could_be_held_out(tmp_path):
    folder = tmp_path / "data"

    def begin(run, **options):
        own = OwnFolder("camera", {"data-camera": str(folder)})
        return _held(own.load_round(IMAGES, StateStore(tmp_path / "state"), run, 1, **options))

    _fill(folder, "cat", {KEPT[0]: 2, KEPT[1]: 3})
    assert not begin("first", needs_score=True)
    _fill(folder, "cat", {KEPT[2]: 4})
    assert begin("second", needs_score=True) == {KEPT[2]}, "the smallest person has trained the first model"
    assert begin("third") == {KEPT[2]}
    shutil.rmtree(folder / "cat" / KEPT[2])
    shutil.rmtree(tmp_path / "state/second")
    _fill(folder, "cat", {KEPT[3]: 4})
    assert not begin("fourth")
    assert begin("fifth", needs_score=True) == {KEPT[0]}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_nothing_that_a_model_was_trained_on_is_held_out_while_the_folder_changes(folder, tmp_path, seed):
    rng, trained, run, initial, number = random.Random(seed), set(), "run", "", 0
    for step in range(12):
        if step % 4 == 3:  # from the last run, or from a file with its model
            run, initial, number = f"run-{step}", rng.choice((run, "model.safetensors")), 0
        own = _load(folder, tmp_path / "state", run, number := number + 1, initial)
        trained |= {example.path for example in own.train}
        assert trained.isdisjoint(example.path for example in own.test)
        _fill(folder, rng.choice(("cat", "dog", "new")), {rng.choice(HELD[:6] + KEPT[:12]): rng.choice((1, 4, 30))})
        assert _load(folder, tmp_path / "state", run, number, initial).test == own.test
        if step % 3 == 2:
            shutil.rmtree(rng.choice(sorted(folder.glob("*/*"))))


def test_a_class_that_was_all_trained_on_holds_out_a_new_session(folder, tmp_path):
    _fill(folder, "owl", dict.fromkeys(KEPT[10:14], 3))
    assert not [one for one in _load(folder, tmp_path / "state", "run", 1).test if one.label == "owl"]
    _fill(folder, "owl", {KEPT[14]: 3})
    assert KEPT[14] in _held(_load(folder, tmp_path / "state", "run", 2))


@pytest.mark.slow
def test_a_run_of_version_0_3_holds_out_only_what_the_names_held_out_and_warns(folder, tmp_path, caplog):
    stored = State(1, {"list": pack_paths(list_examples(folder, IMAGES))})
    StateStore(tmp_path / "state").save("old", "data-camera", stored)
    (again,) = _split(folder, tmp_path / "again", 1)
    for number in (1, 2, 3):
        assert _held(_load(again, tmp_path / "state", "old", number)) == {HELD[1]}
    assert "does not represent dog (0 of 20 held out)" in caplog.text
    assert _held(_load(again, tmp_path / "state", "next", 1, initial="old")) == {HELD[1]}


@pytest.mark.slow
@pytest.mark.parametrize("earlier", [True, False])
def test_other_groups_hold_out_nothing_that_was_trained_on(folder, tmp_path, earlier):
    before = _load(folder, tmp_path / "state", "old", 1)
    if earlier:
        arrays = {"trained": _hash_units(e.unit for e in before.train), "held-out": _hash_units(_held(before))}
        StateStore(tmp_path / "state").save("old", "data-camera", State(1, arrays, {"complete": True}))
    rows = (f"{one.path},{HELD[5 + number % 20]}\n" for number, one in enumerate(before.train))
    (folder / "people.csv").write_text(f"file,group\n{before.test[0].path},{KEPT[30]}\n" + "".join(rows))
    resumed = _load(folder, tmp_path / "state", "old", 2)
    continued = _load(folder, tmp_path / "state", "new", 1, initial="old")
    assert HELD[5] in {example.unit for example in continued.train}
    for own in (resumed, continued):
        assert {example.path for example in before.train}.isdisjoint(example.path for example in own.test)


def test_new_and_stored_runs_hold_out_the_validation_split(tmp_path):
    for split in ("train", "val", "test"):
        _fill(tmp_path / "data" / split, "cat", {f"in {split}": 1})
    StateStore(tmp_path / "state").save("old", "data-camera", State(1, {"list": pack_paths([])}))
    for _ in range(2):
        assert _held(_load(tmp_path / "data", tmp_path / "state", "new", 1)) == {"in val"}
        assert _held(_load(tmp_path / "data", tmp_path / "state", "old", 2)) == {"in val"}


def test_a_run_of_version_0_4_scores_no_file_of_a_shared_folder_that_it_has_trained_on(tmp_path):
    write_folder(tmp_path, write_image, 8, 0)
    files = sorted(path.relative_to(tmp_path / "train") for path in tmp_path.glob("train/*/*"))
    rows = (f"{file},{'test' if number % 2 else 'train'}\n" for number, file in enumerate(files))
    (tmp_path / "train/splits.csv").write_text("file,split\n" + "".join(rows))
    run = RunSpec(
        workload="image-classification", preset="tiny", settings={"data": "folder", "folder": f"{tmp_path}/train"}
    )
    for version, held_out in (("0.4.0", sum(is_held_out(file.stem) for file in files[1::2])), ("0.5.0", 4)):
        stored = copy.deepcopy(run)
        stored.resolved_settings.update(find_earlier_preset(run.workload, run.preset, version, run.settings))
        assert len(registry.load(run.workload).prepare(registry.read_settings(stored), 0).data.test) == held_out


def test_a_worker_that_has_lost_its_state_holds_out_nothing_new(folder, tmp_path):
    assert _held(_load(folder, tmp_path / "state", "run", 7)) == {HELD[1]}


@pytest.mark.parametrize(("initial", "held"), [("first@best", {HELD[1], KEPT[5]}), ("model.safetensors", {HELD[1]})])
def test_a_local_run_continues_the_split_of_its_initial_model(folder, tmp_path, caplog, initial, held):
    runs = tmp_path / "runs"
    _load(folder, runs / "first/state/worker-0", "first", 1)
    _fill(folder, "cat", {KEPT[20]: 60})  # a new run would now hold out the largest session
    run = RunSpec(workload="image-classification", preset="tiny", data="camera", initial=initial)
    continue_splits(runs / "second", run, [folder], resumed=False)
    assert ("worker-0: the held-out set does not represent dog" in caplog.text) == (KEPT[5] not in held)
    assert _held(_load(folder, runs / "second/state/worker-0", "second", 1, initial.partition("@")[0])) == held


def _write_distinct(folder, paths):
    for path in paths:
        (folder / path).parent.mkdir(parents=True, exist_ok=True)
        (folder / path).write_text(path)


def test_the_person_who_gives_the_score_stays_held_out_and_was_never_trained_on(tmp_path, caplog):
    sizes = {"cat": (2, 3, 3), "dog": (4, 3, 2)}
    paths = [f"{c}/{KEPT[n]}/{take}.png" for c in sizes for n, size in enumerate(sizes[c]) for take in range(size)]
    _write_distinct(folder := tmp_path / "data", paths)
    board, store = OwnFolder("camera", {"data-camera": str(folder)}), StateStore(tmp_path / "state")
    for number in (1, 1, 2, 3):
        own = board.load_round(IMAGES, store, "run", number, holds_out=True, needs_score=True)
        assert (_held(own), len(own.test), own.only_chooses) == ({KEPT[0]}, 6, False)
    assert not caplog.text
    store = StateStore(tmp_path / "another worker")
    assert not board.load_round(IMAGES, store, "earlier", 1).test
    assert not board.load_round(IMAGES, store, "next", 1, "earlier", needs_score=True).test


def _read_sides(own):
    return [{(own.folder / example.path).read_text() for example in side} for side in (own.train, own.test)]


@pytest.mark.parametrize(
    ("paths", "held_out", "only_chooses"),
    [
        ([f"cat/{name}.png" for name in KEPT[:3]], 1, False),
        ([f"cat/{name}.png" for name in KEPT[:2]], 0, False),
        ([f"class{label}/{KEPT[0]}/{take}.png" for label in range(20) for take in range(3)], 6, True),
    ],
)
def test_a_worker_spares_a_tenth_if_its_examples_must_choose(tmp_path, paths, held_out, only_chooses):
    _write_distinct(folder := tmp_path / "data", paths)
    assert not _load(folder, tmp_path / "state", "other", 1).test
    board, store = OwnFolder("camera", {"data-camera": str(folder)}), StateStore(tmp_path / "state")
    first, *later = (board.load_round(IMAGES, store, "run", number, holds_out=True) for number in (1, 1, 2, 3, 3))
    assert (len(first.test), len({one.label for one in first.test})) == (held_out, held_out)
    assert all((own.test, own.only_chooses) == (first.test, only_chooses) for own in (first, *later))


@pytest.mark.parametrize("session", ["", "monday/"])
@pytest.mark.parametrize(("run", "number", "initial"), [("run", 2, ""), ("next", 1, "run")])
def test_an_example_keeps_its_side_under_any_name_and_label(tmp_path, session, run, number, initial):
    folder, units = tmp_path / "data", [HELD[0], *KEPT[:5]]
    _write_distinct(folder, [f"cat/{unit}/{n}.png" if session else f"cat/{unit}.png" for unit in units for n in (1, 2)])
    sides = _read_sides(_load(folder, tmp_path / "state", "run", 1))
    (folder / "dog").mkdir()
    for index, path in enumerate(sorted((folder / "cat").iterdir())):
        is_held = path.stem == HELD[0]
        name = (KEPT[9] if session else KEPT[0]) if is_held else HELD[index]
        path.rename(folder / "dog" / path.with_stem(name).name)
    for later in (number, number, number + 1):
        assert _read_sides(_load(folder, tmp_path / "state", run, later, initial)) == sides


def test_a_task_names_the_initial_model_also_if_its_last_layer_is_new():
    run = spec.default_spec()
    run.workload, run.initial = "image-classification", "first"
    config = Lineage(random_head=True).task_config(run, 0.0)
    assert (config["initial"], config["body-from"]) == ("", "first")


def test_the_choice_of_data_split_is_stored_and_its_damage_is_named(folder, tmp_path):
    parts = _split(folder, tmp_path / "split", 2)
    assert {unit for part in parts for unit in _held(_load(part, part.parent / "state", part.name, 1))} == {
        HELD[1],
        KEPT[1],
        KEPT[4],
        KEPT[5],
    }
    stored = next((tmp_path / "split").glob(f"*/{SIDES_FILE}"))
    stored.write_bytes(stored.read_bytes()[:20])
    with pytest.raises(ConfigError, match=f"{stored} is damaged"):
        list_examples(stored.parent, IMAGES)


def test_a_name_may_begin_with_an_at_sign(tmp_path):
    _fill(tmp_path, "cat", {"@home": 1, "@eaDir": 1})
    (tmp_path / "cat/@name.png").write_bytes(b"some bytes")
    assert [example.path for example in list_examples(tmp_path, IMAGES)] == ["cat/@home/0.png", "cat/@name.png"]


@pytest.mark.slow
@pytest.mark.skipif(not JHMDB.is_file(), reason="needs video/jhmdb.tar.gz in the folder of NEUROFED_DATA")
def test_no_class_of_jhmdb_loses_over_a_third_and_each_is_held_out(tmp_path):
    extract_archive(JHMDB, tmp_path)
    for workers, scheme in ((5, "iid"), (3, "dirichlet")):
        sizes, held = Counter(), Counter()
        for part in _split(tmp_path / "jhmdb", tmp_path / scheme, workers, scheme):
            store = StateStore(tmp_path / "state" / scheme / part.name)
            own = OwnFolder("clips", {"data-clips": str(part)}).load_round(Layout(("clips",)), store, "run", 1)
            sizes.update(example.label for example in (*own.train, *own.test))
            held.update(example.label for example in own.test)
        assert (sizes.total(), len(sizes)) == (660, 21)
        assert all(0 < 3 * held[label] <= size for label, size in sizes.items())
