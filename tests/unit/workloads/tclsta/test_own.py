"""Event recordings and video clips in folders of the workers' own: what is used, and how it is seen."""

import os
import shutil
import tarfile
from pathlib import Path

import numpy as np
import pytest
import support.events as write
import torch
from support.common import need

from neuro_engine.chip import Chip
from neuro_engine.core_group import CoreGroup
from neurofed.errors import ConfigError
from neurofed.v1.control_pb2 import RunSpec
from workloads import registry
from workloads.base import CountsBatches
from workloads.own_data import DecodeCache, OwnData, TakesOwnData, list_examples
from workloads.readers.events.frames import Events, events_to_input, recording_to_input
from workloads.tclsta import WORKLOAD

DATA = Path(os.environ.get("NEUROFED_DATA", "absent")) / "video"


def prepare(seed=0, **given):
    given = {"data": "own", "classes": "left,right", "frames": "4", "batch_size": "4"} | given
    return WORKLOAD.prepare(WORKLOAD.settings("tiny", given), seed)


def own(folder, decoded=None):
    return OwnData(folder, list_examples(folder, registry.find_layout(WORKLOAD.presets["small"])), decoded)


def moving(way, start=0, columns=64, rows=64):
    """A bar that goes to one side."""
    return [
        (1000 * step, (start + way * step) % columns, row, step % 2) for step in range(40) for row in range(10, 50, 2)
    ]


def recordings(folder, each=10, shift=0):
    """So many of each class, in several formats, and one that is broken. `shift` gives each another format."""
    writers = (
        (".raw", lambda events: write.raw(3, events, 64, 64)),
        (".dat", lambda events: write.dat(events, 64, 64)),
        (".aedat", write.aedat3),
    )
    for name, way in (("left", -1), ("right", 1)):
        (folder / name / "monday").mkdir(parents=True)
        for n in range(each):
            ending, made = writers[(n + shift) % len(writers)]
            path = folder / name / ("monday" if n % 4 == 0 else "") / f"{n}{ending}"
            path.write_bytes(made(moving(way, 3 * n)))
    (folder / "left" / "broken.raw").write_bytes(b"%% evt 3.0\n12%d" % (3 + shift))
    return folder


def drawn(batches):
    return [int(label) for batch in batches for label in batch.targets]


@pytest.mark.slow
def test_a_worker_trains_on_all_that_it_has_and_can_be_read(tmp_path, caplog):
    task, brought = prepare(), own(recordings(tmp_path))
    assert isinstance(task, TakesOwnData)
    assert isinstance(task, CountsBatches)
    task.use_own_data(brought)
    count = len(brought.train)
    assert task.partition_sizes(3) == [count] * 3
    for part in range(3):
        assert task.batches_in_pass(part, 3) == -(-count // 4)
        readable = [example.label for example in brought.train if "broken" not in example.path]
        names = [("left", "right")[label] for label in drawn(task.train_batches(part, 3, 1, 0))]
        assert sorted(names) == sorted(readable)
    assert brought.unreadable <= {"left/broken.raw"}
    assert caplog.text.count("left/broken.raw is left out") <= 1
    assert len(drawn(task.train_batches(0, 1, 1, 0))) + len(drawn(task.test_batches())) == 20


@pytest.mark.slow
def test_orders_differ_by_part_and_round_and_are_the_same_again(tmp_path):
    task = prepare()
    task.use_own_data(own(recordings(tmp_path)))

    def order(*where):
        return torch.cat([batch.inputs for batch in task.train_batches(*where)], 1)

    assert torch.equal(order(0, 2, 1, 0), order(0, 2, 1, 0))
    assert not torch.equal(order(0, 2, 1, 0), order(1, 2, 1, 0))
    assert not torch.equal(order(0, 2, 1, 0), order(0, 2, 2, 0))


@pytest.mark.slow
def test_models_are_equal_with_and_without_data(tmp_path):
    """The aggregator has none."""
    there, here = prepare(), prepare()
    there.use_own_data(own(recordings(tmp_path)))
    models = [task.build_model() for task in (there, here)]
    for task, model in zip((there, here), models, strict=True):
        task.calibrate(model)
    states = [model.state_dict() for model in models]
    assert all(torch.equal(states[0][name], array) for name, array in states[1].items())
    assert here.evaluate(models[1]) == {}
    assert here.samples(models[1]) == []
    assert here.partition_sizes(2) == [0, 0]


@pytest.mark.slow
def test_held_out_examples_are_scored(tmp_path):
    for shift, side in enumerate(("train", "test")):
        recordings(tmp_path / side, shift=shift)
    task, brought = prepare(), own(tmp_path)
    task.use_own_data(brought)
    assert len(brought.test) == 21
    model = task.build_model()
    task.calibrate(model)
    optimizer = task.optimizer(model)
    group = CoreGroup(model, Chip.load("core20_28nm"), precision=task.precision)
    for epoch in range(6):
        for batch in task.train_batches(0, 1, 1, epoch):
            group.train_step(batch.inputs, batch.targets, task.loss, optimizer)
    assert task.evaluate(model)["accuracy"] > 0.8
    assert len(task.samples(model)) == 4, "a recording of each class, the confusion matrix, the weights of fusion"


@pytest.mark.slow
def test_other_classes_are_left_out_and_decoded_files_are_kept(tmp_path):
    recordings(tmp_path)
    decoded, inputs = DecodeCache(), []
    for _ in range(2):
        task, brought = prepare(classes="right,up"), own(tmp_path, decoded)
        task.use_own_data(brought)
        assert brought.other_classes == 11
        assert set(drawn(task.train_batches(0, 1, 1, 0))) == {0}
        inputs.append(decoded.read(tmp_path / "right" / "1.dat", task.data.test.decode))
    assert np.shares_memory(*inputs)


@pytest.mark.parametrize(
    ("given", "says"),
    [
        ({"classes": ""}, "at least two classes, found none"),
        ({"classes": "left"}, "at least two classes, found left"),
        ({"classes": "[1"}, "setting 'classes'"),
        ({"folder": "/srv"}, "setting 'folder'"),
        ({"cache": "/srv"}, "setting 'cache': local data have their own cache; remove '/srv'"),
        (
            {"colour": "true", "streams": "motion", "model": "nmnist", "size": "34"},
            "no effect on the motion stream alone",
        ),
        ({"sensor": "640"}, "invalid sensor size '640'"),
    ],
)
def test_settings_that_do_not_fit_are_refused(given, says):
    with pytest.raises(ConfigError, match=says):
        prepare(**given)


@pytest.mark.parametrize(("workload", "preset"), [("tclsta", "small"), ("video-classification", "full")])
def test_runs_with_data_use_what_workers_bring(workload, preset):
    run = RunSpec(workload=workload, preset=preset, data="camera", settings={"classes": "a,b"})
    assert registry.resolve_settings(run).data == "own"
    with pytest.raises(ConfigError, match="unknown setting 'takes'"):
        registry.load(workload).settings(preset, {"takes": "images"})


def test_arrays_need_the_setting_for_the_sensor(tmp_path):
    for name, way in (("left", -1), ("right", 1)):
        (tmp_path / "train" / name).mkdir(parents=True)
        (tmp_path / "test" / name).mkdir(parents=True)
        np.save(tmp_path / "train" / name / "one.npy", np.array(moving(way)))
    for sensor, count in (("", 0), ("64x64", 2)):
        task = prepare(sensor=sensor)
        task.use_own_data(own(tmp_path))
        assert len(drawn(task.train_batches(0, 1, 1, 0))) == count


def seen(rows, columns, size, places, frames=1):
    x, y = np.array(places, dtype=np.int64).T
    events = Events(x, y, np.ones(len(x), bool), np.arange(len(x)))
    return recording_to_input(events, frames, rows, columns, size)


def test_sensors_are_scaled_down_in_their_own_shape():
    corners = [(0, 0), (639, 0), (0, 479), (639, 479)]
    spikes = seen(480, 640, 16, [(x, y) for x, y in corners for _ in range(100)])[0, 1]
    assert np.argwhere(spikes).tolist() == [[2, 0], [2, 15], [13, 0], [13, 15]]  # 16 columns and 12 rows
    small = seen(10, 4, 16, [(0, 0), (3, 9)])[0, 1]
    assert np.argwhere(small).tolist() == [[3, 6], [12, 9]]  # as it is, in the middle


def test_single_events_of_a_large_sensor_are_noise():
    pixel = [(5, 5)]
    assert seen(640, 640, 16, pixel * 99)[0, 1].sum() == 0  # 1600 pixels share one
    assert seen(640, 640, 16, pixel * 100)[0, 1].sum() == 1
    assert seen(640, 640, 16, pixel * 200)[0, 0].max() == 0.5


def test_the_sensors_of_published_sets_are_seen_as_ever():
    rng = np.random.default_rng(0)
    for sensor, size in ((34, 17), (34, 24), (128, 32)):
        x, y, on = rng.integers(0, sensor, 500), rng.integers(0, sensor, 500), rng.random(500) < 0.5
        events = Events(x, y, on, np.sort(rng.integers(0, 9999, 500)))
        expected = events_to_input(events, 5, sensor, size)
        np.testing.assert_array_equal(recording_to_input(events, 5, sensor, sensor, size), expected)


def test_clips_and_recordings_are_in_one_federation(tmp_path):
    need("av", "video")
    need("cv2", "video")
    if not DATA.is_dir():
        pytest.skip("needs the clips in NEUROFED_DATA")
    for name in ("BenchPress", "Diving"):
        (tmp_path / name).mkdir()
        for clip in sorted((DATA / "ucf101_clips" / name).glob("*.avi")):
            shutil.copyfile(clip, tmp_path / name / clip.name)
        (tmp_path / name / "events.raw").write_bytes(write.raw(2, moving(1), 64, 64))
    brought = own(tmp_path)
    for motion, left_out in (("events", set()), ("dis", {"BenchPress/events.raw", "Diving/events.raw"})):
        task, brought = prepare(classes="BenchPress,Diving", motion=motion), own(tmp_path)
        task.use_own_data(brought)
        inputs = torch.cat([batch.inputs for batch in (*task.train_batches(0, 1, 1, 0), *task.test_batches())], 1)
        assert brought.unreadable == left_out
        assert inputs.shape[1] == len(brought.train) + len(brought.test) - len(left_out)
        assert bool((inputs[:, :, 1:] < 0).any()) == (motion == "dis"), "flow has a direction"
        model = task.build_model()
        task.calibrate(model)
        assert model(inputs).isfinite().all()


def test_three_workers_use_all_200_real_recordings(tmp_path):
    archive = DATA / "nmnist_small" / "train.tar.gz"
    if not archive.is_file():
        pytest.skip("needs N-MNIST recordings in NEUROFED_DATA")
    with tarfile.open(archive) as tar:
        members = {Path(member.name).name: tar.extractfile(member).read() for member in tar if member.isfile()}
    rows = members["train1K.txt"].decode().splitlines()
    labels = dict(row.split()[:2] for row in rows if row.strip() and row[0].isdigit())
    for n, (number, label) in enumerate(sorted(labels.items())[:200]):
        folder = tmp_path / f"worker-{n % 3}" / label
        folder.mkdir(parents=True, exist_ok=True)
        (folder / f"{number}.bs2").write_bytes(members[f"{number}.bs2"])
    used = 0
    for worker in range(3):
        task, brought = prepare(classes=",".join("0123456789")), own(tmp_path / f"worker-{worker}")
        task.use_own_data(brought)
        used += len(drawn(task.train_batches(worker, 3, 1, 0))) + len(drawn(task.test_batches()))
        assert not brought.unreadable
    assert used == 200
