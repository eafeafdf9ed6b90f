"""The files of a round, and what is told of them."""

from __future__ import annotations

import pytest

from neurofed.errors import PrivateError
from worker.data.offers import FolderWatch
from worker.data.own_data import OwnFolder, compute_data_metrics, hide_private_errors
from worker.state import StateStore
from workloads.own_data import Layout

IMAGES = Layout(("images",))


def _fill(folder, names):
    for name in names.split():
        path = folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(name)


def _files(own):
    return sorted(example.path for example in (*own.train, *own.test))


def _round(folder, store, number):
    own = OwnFolder("camera", {"data-camera": str(folder)}).load_round(IMAGES, StateStore(store), "run", number)
    return _files(own), compute_data_metrics(own, store)["own/list"]


def test_a_round_that_is_done_again_takes_the_files_of_the_first_time(tmp_path):
    folder, store = tmp_path / "camera", tmp_path / "state"
    _fill(folder, "cat/1.png cat/2.png dog/3.png")
    first = _round(folder, store, 1)
    _fill(folder, "dog/4.png cat/é.png")
    assert _round(folder, store, 1) == first
    files, told = _round(folder, store, 2)
    assert files == ["cat/1.png", "cat/2.png", "cat/é.png", "dog/3.png", "dog/4.png"]
    assert told != first[1]
    (folder / "cat/1.png").unlink()
    assert _round(folder, store, 1)[0] == ["cat/2.png", "dog/3.png"]
    assert _round(folder, store, 1)[1] != first[1]


def test_another_worker_tells_the_same_files_by_another_number(tmp_path):
    _fill(tmp_path / "camera", "cat/1.png dog/3.png")
    one, other = (_round(tmp_path / "camera", tmp_path / name, 1)[1] for name in ("one", "other"))
    assert one != other
    assert 0 <= one < 2**48  # exact as a double
    assert (tmp_path / "one" / "own.key").stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize("pattern", ["images/{0}{1}.png", "train/{0}{1}.png", "{0}_{1}.png", "{0:05}_{1:05}.ppm"])
def test_the_unit_of_privacy_does_not_depend_on_other_files(tmp_path, pattern):
    def read_units():
        own, _ = OwnFolder("a", {"data-a": str(tmp_path / "data")}).load_units(IMAGES, StateStore(tmp_path), "run")
        return {(example.path, example.unit) for example in own.train}

    _fill(tmp_path / "data", " ".join(f"{c}/{pattern.format(n // 2, n % 2)}" for c in ("a", "b") for n in range(4)))
    before = read_units()
    assert len({unit for _, unit in before}) == (4 if pattern.endswith("ppm") else 8)
    for number in range(9):
        _fill(tmp_path / "data", f"a/other{number}.png")
        assert before < read_units()


def test_a_worker_without_the_data_says_how_to_bring_them():
    with pytest.raises(PrivateError, match="--data camera=FOLDER"):
        OwnFolder("camera", {})


def test_errors_tell_nothing_of_the_data(caplog):
    with pytest.raises(PrivateError) as told, hide_private_errors():
        raise ValueError("cannot read /srv/camera/anna/birthday.png")
    assert "anna" not in str(told.value)
    assert told.value.__cause__ is None
    assert told.value.__suppress_context__
    assert "anna" in caplog.text
    with pytest.raises(MemoryError), hide_private_errors():
        raise MemoryError


@pytest.mark.parametrize(("tells", "told"), [("classes", (3, ["cat", "dog"])), ("size", (3, [])), ("name", (0, []))])
def test_a_worker_tells_no_more_than_it_shall(tmp_path, tells, told):
    _fill(tmp_path / "camera", "cat/1.png cat/2.png dog/3.png dog/notes.txt")
    watch = FolderWatch({"camera": tmp_path / "camera", "door": tmp_path / "missing"}, tells)
    watch.look()
    (offer,) = watch.offers
    assert (offer.examples, list(offer.classes)) == told
    _fill(tmp_path / "missing", "cat/9.png")
    watch.look()
    assert [offer.name for offer in watch.offers] == ["camera", "door"]


def test_a_worker_notices_new_files_and_edited_tables_without_a_scan(tmp_path):
    _fill(tmp_path, "a.png b.png")
    watch = FolderWatch({"camera": tmp_path})
    for name, text in (("c.png", "c"), ("labels.csv", "file,label\na,cat"), ("labels.csv", "file,label\na,tiger")):
        watch.look()
        assert not watch.has_changed()
        (tmp_path / name).write_text(text)
        assert watch.has_changed()
