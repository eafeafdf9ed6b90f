"""Late layers, the replay memory, a board's hours, and the count of deleted examples."""

from __future__ import annotations

import datetime as dt
import os

import numpy as np
import pytest
import torch
from PIL import Image
from support.pictures import pictures

from neurofed.api.options import run_spec
from neurofed.errors import ConfigError, PrivateError
from neurofed.options import spec
from worker.continual.hours import TrainingHours
from worker.continual.replay import ReplayMemory
from worker.data.offers import FolderWatch
from worker.page.labels import Labeller
from worker.trainer import LocalOptions, Trainer
from workloads.base import Batch
from workloads.data.camera.unlabelled import mark_unlabelled
from workloads.training.parameters import state_arrays

FIRST, SECOND = (0, 0, 1), (0, 0, 2)


def trainer_of(workload, settings=None, **options):
    trainer = Trainer(spec.to_run_config(run_spec(workload, preset="tiny", settings=settings, **options)), "")
    model = trainer.task.build_model()
    trainer.task.calibrate(model)
    return trainer, state_arrays(model)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("workload", "settings", "late"),
    [
        ("image-classification", {"workload.norm": "batch"}, ["readout"]),
        ("video-classification", {}, ["readout"]),
        ("tclsta", {"workload.schedule": "together"}, ["motion.conv3", "static.conv3"]),
        ("video-captioning", {}, ["backbone.conv3"]),
        ("super-resolution", {}, [""]),
    ],
)
def test_only_late_layers_change_after_the_warm_up_and_cost_less(workload, settings, late):
    # This chip stores all membranes in DRAM
    trainer, first = trainer_of(workload, settings, late_layers=1, warm_up=1, local_steps=4, chip="core32_28nm")
    memory = ReplayMemory(5, {}, FIRST)
    full = trainer.train(first, 0, 2, 1, lambda *_: None, options=LocalOptions(replay=memory))
    part = trainer.train(
        first, 0, 2, 2, lambda *_: None, options=LocalOptions(replay=ReplayMemory(5, memory.arrays, SECOND))
    )
    changed = [name for name in first if not np.array_equal(first[name], part.arrays[name])]
    layers = [name for name, _ in trainer.task.build_model().engine_layers()]
    trained = sorted(layer for layer in layers if any(name.startswith(f"layers.{layer}.") for name in changed))
    assert all(name.endswith(end) for name, end in zip(trained, late, strict=True))
    assert part.metrics["dram-bytes/membrane"] < full.metrics["dram-bytes/membrane"]
    np.testing.assert_equal(trainer.train(first, 0, 2, 1, lambda *_: None).arrays, full.arrays)


def numbered(start, count=10, width=1):
    numbers = torch.arange(start, start + count)
    return Batch(numbers.float()[:, None].expand(3, count, width), numbers)


@pytest.mark.slow
def test_the_memory_is_a_fair_sample_of_all_earlier_rounds():
    stored = {}
    for number in range(100):
        replay = ReplayMemory(200, stored, (0, 0, number + 1))
        mixed = replay.mix(numbered(10 * number))
        assert mixed.targets.equal(ReplayMemory(200, stored, (0, 0, number + 1)).mix(numbered(10 * number)).targets)
        assert mixed.size == (20 if number else 10)
        assert all(mixed.targets[10:] < 10 * number)
        assert mixed.inputs.stride(0) == 0
        assert mixed.inputs[2, :, 0].long().equal(mixed.targets)
        stored = replay.arrays
    assert len(set(stored["targets"])) == 200
    assert all(35 < count < 65 for count in np.bincount(stored["targets"] // 250))


@pytest.mark.slow
def test_the_memory_samples_examples_and_not_visits():
    stored = {}
    for number in range(1, 61):
        memory = ReplayMemory(100, stored, (0, 0, number))
        memory.mix(numbered(0 if number <= 3 else 100, 100))
        stored = memory.arrays
    assert len(set(stored["targets"])) == 100
    assert 35 < (stored["targets"] < 100).sum() < 65


@pytest.mark.slow
def test_an_example_is_remembered_once_however_it_is_augmented():
    trainer, first = trainer_of("video-classification", {"workload.train_clips": 12, "workload.local_epochs": 3})
    trainer.train(first, 0, 1, 1, lambda *_: None, options=LocalOptions(replay=(memory := ReplayMemory(50, {}, FIRST))))
    assert len(memory.arrays["targets"]) == 12


def test_a_memory_of_the_released_version_stays_whole_and_makes_room_for_new_examples():
    old = numbered(0, 100)
    stored = {"inputs": old.inputs[:1].transpose(0, 1).numpy(), "targets": old.targets.numpy(), "seen": np.array([900])}
    memory = ReplayMemory(100, stored, (0, 0, 4))
    np.testing.assert_equal(memory.arrays["inputs"], stored["inputs"])
    memory.mix(numbered(100, 300))
    assert 35 < (memory.arrays["targets"] < 100).sum() < 65, "300 old examples in each of three rounds, and 300 new"


def test_a_memory_that_does_not_fit_is_refused():
    with pytest.raises(PrivateError, match="64 MiB"):
        ReplayMemory(10**6, {}, FIRST).mix(numbered(0, width=100))
    (replay := ReplayMemory(5, {}, FIRST)).mix(numbered(0))
    with pytest.raises(PrivateError, match="one shape"):
        replay.mix(numbered(0, width=2))


@pytest.mark.slow
def test_replay_keeps_classes_that_have_disappeared():
    trainer, first = trainer_of("changing-world", {"workload.change": "classes"}, local_steps=60)
    memory = ReplayMemory(100, {}, FIRST)
    old = trainer.train(first, 0, 1, 1, lambda *_: None, options=LocalOptions(replay=memory)).arrays
    plain, replayed = (
        trainer.evaluate(trainer.train(old, 0, 1, 2, lambda *_: None, options=LocalOptions(replay=replay)).arrays)
        for replay in (None, ReplayMemory(100, memory.arrays, SECOND))
    )
    assert trainer.evaluate(old)["accuracy/new"] < 0.1 < 0.5 < replayed["accuracy/new"]
    assert plain["accuracy/old"] < 0.2 < 0.5 < replayed["accuracy/old"]


@pytest.mark.parametrize(
    ("text", "hours"),
    [("", range(24)), ("0-24", range(24)), ("22:00-02:00", [0, 1, 22, 23]), ("8:30-10, 23-0", [9, 23])],
)
def test_hours(text, hours):
    assert [hour for hour in range(24) if TrainingHours.parse(text).allow(dt.time(hour))] == list(hours)


@pytest.mark.parametrize("text", ["night", "8", "8-25", "8-8", "24-0", "8:60-9", "1-2,"])
def test_wrong_hours(text):
    with pytest.raises(ConfigError, match=r"--hours: .* is not a time span"):
        TrainingHours.parse(text)


def test_files_that_replace_others_count_also_after_a_restart(tmp_path):
    folder = pictures(tmp_path / "data", "red", 3)
    for deleted, file in enumerate(sorted(folder.glob("*/*"))):
        (watch := FolderWatch({"camera": folder}, state=tmp_path / "state")).look()
        assert (watch.offers[0].examples, watch.offers[0].deleted) == (3, deleted)
        file.rename(replacement := file.with_stem(f"new-{deleted}"))
        os.utime(replacement, (deleted, deleted))


def test_renamed_and_undone_examples_are_not_new(tmp_path):
    folder = pictures(tmp_path / "data", "blue red", 3)
    mark_unlabelled(folder / "unlabelled")
    Image.new("RGB", (8, 8)).save(folder / "unlabelled/frame.jpg")
    labeller = Labeller(folder, bool)

    def count_all():
        (watch := FolderWatch({"camera": folder}, state=tmp_path / "state")).look()
        return watch.offers[0].examples + watch.offers[0].deleted

    assert count_all() == 6
    for change, total in [
        (lambda: labeller.label(["frame.jpg"], "red"), 7),
        (lambda: labeller.rename_class("red", "crimson"), 7),
        (lambda: labeller.relabel(list(labeller.list_class("blue"))[:2], "crimson"), 7),
        (lambda: labeller.delete(list(labeller.list_class("crimson"))[:2]), 7),
        (lambda: labeller.delete_class("blue"), 7),
    ]:
        change()
        assert count_all() == total
    for total in (7, 7, 7, 7, 6):
        labeller.undo(labeller.get_last_step().number)
        assert count_all() == total
