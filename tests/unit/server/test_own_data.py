"""Who takes part in a run on the workers' own data, what they agree on, and what people are told."""

from __future__ import annotations

import itertools

import pytest

from neurofed.errors import ConfigError, DataError
from neurofed.options import spec
from neurofed.options.own_data import validate_offers
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.fleet_pb2 import DataOffer
from server.fleet.uploads import UploadReceiver
from server.fleet.workers import Worker
from server.own_data import NON_IID_ADVICE, ImbalanceMonitor, Participants, advise_on_data, agree_on_data, merge_offers
from server.rounds.evaluation import WorkerScores, combine_scores, read_scores
from server.rounds.scheduling import GrowingPartitions
from worker.data.offers import FolderWatch


def _worker(name, *offers):
    return Worker(name, 1, UploadReceiver(name), data={offer.name: offer for offer in offers})


def _camera(name, classes, examples=10, kind="images"):
    return _worker(name, DataOffer(name="camera", kind=kind, examples=examples, classes=classes.split()))


def _run(**changes):
    run = spec.default_spec()
    run.workload, run.data = "image-classification", "camera"
    for key, value in changes.items():
        setattr(run, key, value)
    return run


def test_those_take_part_that_bring_the_data():
    members = Participants.from_run(_run())
    workers = {
        "camera": _camera("a", "bird cat"),
        "clips": _camera("b", "bird", kind="clips"),
        "other": _worker("c", DataOffer(name="door", kind="images", examples=3)),
        "untold": _worker("d", DataOffer(name="camera")),
        "nothing": _worker("e"),
    }
    assert [name for name, worker in workers.items() if members.include(worker)] == ["camera", "untold"]
    assert all(Participants().include(worker) for worker in workers.values())


def test_the_classes_are_those_of_anybody():
    agreed = agree_on_data(_run(), [_camera("a", "cat dog", 7), _camera("b", "bird cat", 5)])
    assert list(agreed.classes) == ["bird", "cat", "dog"]
    assert dict(agreed.offers) == {"a": 7, "b": 5}
    assert dict(agreed.settings) == {"classes": "bird,cat,dog"}


def test_classes_that_the_run_names_stay():
    run = _run()
    run.settings["classes"] = "cat,dog"
    agreed = agree_on_data(run, [_camera("a", "bird cat")])
    assert list(agreed.classes) == ["cat", "dog"]
    assert not agreed.settings


@pytest.mark.parametrize(
    ("workers", "said"),
    [
        ([("a", "bird cat"), ("b", "Bird")], "'Bird' of b and 'bird' of a"),
        ([("a", "big_cat dog"), ("b", "bigcat")], "'big_cat' of a and 'bigcat' of b"),
        ([("a", "sit fall"), ("b", "sit.")], "'sit' of a and 'sit.' of b"),
        ([("a", "sit fall \uff53it")], "'sit' of a and '\uff53it' of a"),
        ([("a", "bird"), ("b", "bird")], "the workers have 1"),
        ([("a", ""), ("b", "")], "none reported"),
    ],
)
def test_classes_that_cannot_be_used_are_named_with_their_workers(workers, said):
    with pytest.raises(ConfigError, match=said):
        agree_on_data(_run(), [_camera(*worker) for worker in workers])


def test_similar_classes_that_a_run_names_stay():
    run = _run()
    run.settings["classes"] = "sit,sit."
    assert list(agree_on_data(run, [_camera("a", "sit sit.")]).classes) == ["sit", "sit."]


def test_workers_with_different_classes_are_advised_last_sums():
    alike, different = [_camera("a", "x y"), _camera("b", "x y")], [_camera("a", "x"), _camera("b", "y z")]
    (with_sums := _run()).settings["last_sums"] = "true"
    assert advise_on_data(_run(), alike) == advise_on_data(with_sums, different) == []
    (note,) = advise_on_data(_run(), different)
    assert NON_IID_ADVICE in note


def test_workers_that_told_their_size_are_named_under_secure_aggregation():
    workers = [_camera("a", "x y"), _worker("b", DataOffer(name="camera"))]
    (note,) = advise_on_data(_run(privacy="secure-aggregation"), workers)
    assert note.startswith("a told")


@pytest.mark.parametrize(
    "offer",
    [
        DataOffer(name="../etc"),
        DataOffer(name="a", examples=-1),
        DataOffer(name="a", classes=["b", "a"]),
        DataOffer(name="a", classes=["a", "a"]),
        DataOffer(name="a", classes=["line\nbreak"]),
        DataOffer(name="a", classes=[f"{n:0100}" for n in range(11_000)]),
    ],
)
def test_an_offer_that_no_worker_makes_is_refused(offer):
    with pytest.raises(DataError):
        validate_offers([offer])
    with pytest.raises(DataError):
        validate_offers([DataOffer(name=f"d{n}") for n in range(17)])


def test_a_group_offers_what_its_workers_do_together():
    workers = [_camera("a", "cat dog", 7), _camera("b", "bird cat", 5), _camera("c", "film", 11, kind="clips")]
    group = merge_offers("camera", [*workers, _worker("untold", DataOffer(name="camera")), _worker("nothing")])
    clips = workers[2].data["camera"]
    assert group == DataOffer(name="camera", kind="images", examples=12, classes=["bird", "cat", "dog"], others=[clips])


def test_members_keep_their_numbers():
    members = GrowingPartitions()
    assert members.assign(["b", "a"]) == {"a": 0, "b": 1}
    assert members.assign(["c", "b"]) == {"b": 1, "c": 2}
    assert members.assign(["a"]) == {"a": 0}
    assert members.count == 3


def test_scores_are_weighted_by_held_out_examples_in_any_order():
    tables = [(30, {"accuracy": 0.5, "loss": 1.0}), (10, {"accuracy": 0.9}), (60, {"accuracy": 0.7, "loss": 2.0})]
    tables = [WorkerScores(*table) for table in tables]
    found = {repr(combine_scores(order)) for order in itertools.permutations(tables)}
    assert len(found) == 1
    means = combine_scores(tables)
    assert means["accuracy"] == means["workers/accuracy"] == pytest.approx(0.66)
    assert means["loss"] == pytest.approx(150 / 90)
    assert (means["workers/accuracy/least"], means["workers/accuracy/most"]) == (0.5, 0.9)
    assert combine_scores([]) == {}


def test_folders_that_differ_are_told_once():
    amounts = ImbalanceMonitor()
    for _ in range(2):
        amounts.record_update("a", 1, {"set-examples": 100})
        amounts.record_update("b", 1, {"set-examples": 60})
        found = amounts.pop_notes()
    assert found == []
    amounts = ImbalanceMonitor()
    amounts.record_update("a", 1, {"set-examples": 100})
    amounts.record_update("b", 1, {"set-examples": 60})
    assert "--data" in amounts.pop_notes()[0]
    amounts.record_update("a", 1, {"set-examples": 100})
    assert ImbalanceMonitor().pop_notes() == []


def test_a_worker_with_most_of_the_weight_is_named():
    amounts = ImbalanceMonitor()
    for name, examples in (("a", 10), ("b", 12), ("c", 90)):
        amounts.record_update(name, examples, {"own/examples": examples})
    (text,) = amounts.pop_notes()
    assert text.startswith("c has 80%")
    assert "--equal-weights" in text


def test_scores_that_are_none_are_passed_over():
    reported = [
        {"num-examples": 5, "accuracy": 0.5, "loss": float("nan"), "x" * 101: 1.0},
        {"num-examples": 0, "accuracy": 1.0},
        {"accuracy": 1.0},
        {"num-examples": 3, **{f"n{n}": 1.0 for n in range(80)}},
    ]
    assert list(map(read_scores, reported)) == [(5, {"accuracy": 0.5}, {}), None, None, None]


@pytest.mark.parametrize("table", ["", "file,start,label\n0.mp4,1,a\n1.mp4,1,a\n2.mp4,1,a"])
def test_more_videos_do_not_hide_a_workers_photos(tmp_path, table):
    for path in ("cat/a.png", "dog/b.png", "run/0.mp4", "run/1.mp4", "sit/2.mp4", "cache/c.npy", "labels.csv"):
        (tmp_path / path).parent.mkdir(exist_ok=True)
        (tmp_path / path).write_text(table or "content")
    watch = FolderWatch({"camera": tmp_path})
    watch.look()
    worker = _worker("board", *watch.offers)
    relay = _worker("board", merge_offers("camera", [worker]))
    for owner in (worker, relay):
        photos = agree_on_data(RunSpec(workload="image-classification", preset="tiny", data="camera"), [owner])
        assert (photos.classes, dict(photos.offers)) == (["cat", "dog"], {"board": 2})
        assert Participants("camera", ("clips", "recordings")).include(owner) == (not table)
