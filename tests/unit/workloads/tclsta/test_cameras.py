"""Cameras: what they do to a clip by hand, feature shift between workers, and order pairs that stay pairs."""

import dataclasses

import numpy as np
import pytest
from support.common import clip_inputs

from workloads.data.synthetic.moving_actions import MovingActions
from workloads.readers.events.frames import clips_to_inputs
from workloads.tclsta import WORKLOAD
from workloads.tclsta.data.cameras import create_cameras
from workloads.tclsta.data.datasets import load_splits


def settings(**overrides):
    return WORKLOAD.settings("tiny", {k: str(v) for k, v in overrides.items()})


def film(clip, seed=0, **traits):
    (camera,) = create_cameras(settings(), 0)
    return dataclasses.replace(camera, **traits).record(clip, np.random.default_rng(seed))


CLIP = MovingActions(0, 50, 16).clips("test", [1])[0]


def test_one_camera_adds_nothing():
    source = load_splits(settings(), 3)
    made = MovingActions(3, 4, 16).clips("train", [7, 30], 2)
    np.testing.assert_array_equal(clip_inputs(source.train, [7, 30], 2), clips_to_inputs(made, 0.2))


def test_lost_frames_are_black_and_the_others_as_they_were():
    seen = film(CLIP, drops=0.3)
    lost = ~seen.any((1, 2))
    assert 5 <= lost.sum() <= 25  # of 50, at a chance of 0.3
    np.testing.assert_array_equal(seen[~lost], CLIP[~lost])


def test_a_shaken_frame_is_the_same_one_moved():
    seen = film(CLIP, shake=1)
    moves = [(r, c) for r in (-1, 0, 1) for c in (-1, 0, 1)]
    found = [
        [np.array_equal(np.roll(was, move, (0, 1)), now) for move in moves] for was, now in zip(CLIP, seen, strict=True)
    ]
    assert all(map(any, found))
    assert len({row.index(True) for row in found}) > 4


def test_contrast_background_and_noise():
    seen = film(CLIP, contrast=0.5, background=np.full((16, 16), 0.25, np.float32))
    np.testing.assert_allclose(seen, 0.25 + CLIP / 2, atol=1e-6)
    assert film(np.full_like(CLIP, 0.5), noise=0.1).std() == pytest.approx(0.1, rel=0.05)


def test_distractors_only_add_light_and_do_not_know_the_class():
    seen = film(CLIP, distractors=2)
    assert np.all(seen >= CLIP)
    assert seen.sum() > CLIP.sum() + 10
    np.testing.assert_array_equal(film(np.zeros_like(CLIP), distractors=2), film(np.zeros_like(CLIP), distractors=2))


@pytest.mark.slow
def test_each_worker_has_one_camera_and_all_classes():
    task = WORKLOAD.prepare(settings(cameras=3, partition="group"), 0)
    assert task.partition_sizes(3) == [84, 84, 72]  # 240 clips in turns of 12
    shown = [np.concatenate([batch.targets for batch in task.train_batches(part, 3, 1, 0)]) for part in range(3)]
    assert all(len(set(np.bincount(targets))) == 1 for targets in shown)
    light = [
        np.mean([batch.inputs[:, :, 0].mean() for batch in task.train_batches(part, 3, 1, 0)]) for part in range(3)
    ]
    assert np.ptp(light) > 0.02, "cameras differ"
