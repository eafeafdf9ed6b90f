"""The preset `events`: steps of equal event counts, their variations, and the trained model."""

import shutil

import numpy as np
import pytest
import torch
from support.events import aedat3

import neurofed
from neurofed.errors import ConfigError
from neurofed.local_fleet import LocalData
from neurofed.simulation import run as simulation
from workloads.readers.events import Sensor
from workloads.readers.events.frames import Events
from workloads.readers.events.steps import count_in_steps, counts_to_spikes, sample_events, vary_sample
from workloads.tclsta import WORKLOAD

SENSOR = Sensor(128, 128)
GESTURES = {
    "left, one way": (40, 1),
    "left, other way": (40, -1),
    "right, one way": (88, 1),
    "right, other way": (88, -1),
}


def draw_circles(rng, column, way, count=16_000):
    """A hand that circles four to six times, from any angle. Its front edge is ON. A fifth of the events are noise."""
    time, on = np.sort(rng.random(count)), rng.random(count) < 0.5
    angle = way * (2 * np.pi * (rng.uniform(4, 6) * time + rng.random()) + 0.5 * on)
    x, y = np.array([[column], [64]]) + 18 * np.stack((np.cos(angle), np.sin(angle))) + rng.normal(0, 2, (2, count))
    noise = rng.random(count) < 0.2
    x[noise], y[noise] = rng.integers(128, size=(2, noise.sum()))
    return Events(x.astype(int), y.astype(int), on, (6e6 * time).astype(int))


def to_spikes(events, sensor=SENSOR, steps=8):
    return counts_to_spikes(count_in_steps(sample_events(events, sensor, 8192).astype(np.float32), steps, 32))


def test_each_step_has_an_equal_share_of_the_events_on_a_sensor_of_any_shape():
    """The first place has three quarters of the events, but a thousandth of the time. The file is not in order."""
    rows = [(630, 90, False, 1_000_000)] * 50 + [(10, 470, True, time) for time in range(1000, 1150)]
    x, y, on, time_us = map(np.array, zip(*rows, strict=True))
    events = Events(x + np.arange(200) % 5, y + np.arange(200) // 5 % 10, on, time_us)
    spikes = to_spikes(events, Sensor(480, 640), steps=4)
    assert np.argwhere(spikes).tolist() == [[0, 0, 27, 0], [1, 0, 27, 0], [2, 0, 27, 0], [3, 1, 8, 31]]


def test_speed_pauses_and_a_hot_pixel_hardly_change_the_spikes():
    events = draw_circles(np.random.default_rng(0), 40, 1, 20_000)
    spikes = to_spikes(events)
    assert np.array_equal(to_spikes(events._replace(time_us=events.time_us**2 // 1000)), spikes)
    count = 200_000  # also more than a sample is drawn from
    hot = Events(np.full(count, 120), np.full(count, 5), np.ones(count, bool), np.arange(count) * 100)
    disturbed = to_spikes(Events(*map(np.concatenate, zip(events, hot, strict=True))))
    assert (disturbed & spikes).sum() > 0.7 * max(spikes.sum(), disturbed.sum())


def test_a_variation_keeps_the_side_and_the_direction():
    sample = np.stack((np.linspace(0.1, 0.3, 100), np.linspace(-0.3, -0.1, 100), np.ones(100))).astype(np.float32)
    varied = [vary_sample(sample, np.random.default_rng(seed)) for seed in range(50)]
    assert len({one.tobytes() for one in varied}) == 50
    for column, row, off in varied:
        assert 0 < column[0] < column[-1]
        assert row[0] < row[-1] < 0
        assert off.all()


def test_a_gesture_is_read_as_in_training_without_its_data_set(tmp_path):
    events = draw_circles(np.random.default_rng(0), 40, 1, 300)
    for split in ("train", "test"):
        (tmp_path / f"trials_to_{split}.txt").write_text("user.aedat\n")
    rows = np.stack((events.time_us, events.x, events.y, events.on), 1).tolist()
    (tmp_path / "user.aedat").write_bytes(aedat3(rows))
    (tmp_path / "user_labels.csv").write_text("class,start,end\n4,0,6000000\n")
    task = WORKLOAD.prepare(WORKLOAD.settings("events", {"data": "dvs-gesture", "folder": str(tmp_path)}), 0)
    (batch,) = task.test_batches()
    assert (batch.targets.tolist(), batch.inputs.unique().tolist()) == ([3], [0, 1])
    alone = WORKLOAD.prepare(task.file_input().settings, 0)
    assert (alone.classes, alone.settings.folder) == (task.classes, "")
    assert torch.equal(alone.file_input().read(tmp_path / "user.aedat"), batch.inputs)
    first, again, other = (task.data.train.read([0], variation)[0][0] for variation in (1, 1, 2))
    assert np.array_equal(first, again)
    assert not np.array_equal(first, other)


@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        ({"data": "ucf101"}, "needs event recordings"),
        ({"model": "vgg9"}, "'model' has no effect"),
        ({"backbone": "hog"}, "'streams' has no effect"),
    ],
)
def test_settings_of_other_presets_are_refused(settings, reason):
    with pytest.raises(ConfigError, match=reason):
        WORKLOAD.settings("events", settings)


@pytest.mark.slow
def test_the_model_file_knows_the_side_and_the_direction_of_new_gestures(tmp_path):
    rng = np.random.default_rng(0)
    for part, count in (("parts/worker-0/train", 20), ("new", 5)):
        for label, gesture in GESTURES.items():
            (tmp_path / part / label).mkdir(parents=True)
            for index in range(count):
                x, y, on, time_us = draw_circles(rng, *gesture)
                np.savez(tmp_path / part / label / f"{index}.npz", x=x, y=y, p=on, t=time_us)
    settings = {"workload.sensor": "128x128", "workload.frames": 16, "workload.local_epochs": 4}
    spec = neurofed.run_spec("tclsta", preset="events", workers=1, rounds=4, data="own", settings=settings)
    assert spec.chip == "core32_28nm"
    data, options = LocalData("own", tmp_path / "parts"), simulation.SimulationOptions(1, (spec.chip,))
    simulation.train(simulation.begin(tmp_path / "run", spec, options, data), options, data=data)
    run = neurofed.open_run(tmp_path / "run")
    assert not run.report["uncounted_layers"]
    with pytest.raises(ConfigError, match=r"steps: .*JoinSteps"):
        run.export(tmp_path / "model.nir")
    model = run.export(tmp_path / "model.safetensors")
    for folder in ("run", "parts"):
        shutil.rmtree(tmp_path / folder)
    predictions = neurofed.predict(tmp_path / "new", model=model)
    assert sum(one.label == one.file.parent.name for one in predictions) >= 18
