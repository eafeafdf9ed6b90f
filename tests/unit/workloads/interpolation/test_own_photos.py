"""Photos that a worker brings: statistics of all their patches, scores of those that are held out."""

import numpy as np
import pytest
import torch
from PIL import Image

from neurofed.options import spec
from neurofed.v1.control_pb2 import RunSpec
from worker.trainer import Trainer
from workloads import registry
from workloads.base import CountsBatches
from workloads.data.synthetic.leaves import dead_leaves
from workloads.interpolation import WORKLOAD
from workloads.interpolation.task import BICUBIC, PSNR
from workloads.own_data import OwnData, TakesOwnData, list_examples

SETTINGS = {"size": "24", "passes": "1"}


@pytest.fixture
def folder(tmp_path):
    """Five photos to learn from, two that are held out, and two that are of no use."""
    for number in range(7):
        place = tmp_path / "photos" / ("test" if number > 4 else "train") / f"album {number % 2}"
        place.mkdir(parents=True, exist_ok=True)
        grey = dead_leaves(np.random.default_rng(number), 30 + number)
        colour = np.stack([grey, np.roll(grey, 1, axis=0), grey], axis=2)
        Image.fromarray(colour[:, : 26 + number]).save(place / f"{number}.png")
    Image.new("RGB", (90, 20)).save(tmp_path / "photos" / "train" / "thin.png")
    (tmp_path / "photos" / "train" / "broken.jpg").write_bytes(b"\xff\xd8\xff no photo")
    return tmp_path / "photos"


def own(folder, keep=lambda _example: True):
    return OwnData(folder, filter(keep, list_examples(folder, WORKLOAD.presets["tiny"].takes)))


def trainer(photos, **settings):
    run = spec.default_spec()
    overrides = {key: str(value) for key, value in (SETTINGS | settings).items()}
    run.MergeFrom(RunSpec(workload="interpolation", preset="tiny", data="album", settings=overrides))
    assert registry.resolve_settings(run).data == "own"
    made = Trainer(spec.to_run_config(run), "core20_28nm")
    made.task.use_own_data(photos)
    return made


def gathered(photos, **settings):
    """The weights that a worker sends back, and for how many patches."""
    made = trainer(photos, **settings)
    result = made.train(made.build_initial_shared(), 0, 1, 1, lambda *_: None)
    return result.arrays["layers.moments.weight"].astype(np.float64), result.metrics["num-examples"]


def mean(task):
    """Of the outer products of all patches."""
    batches = list(task.train_batches(0, 1, 1, 0))
    inputs = torch.cat([batch.inputs[0] for batch in batches]).double()
    targets = torch.cat([batch.targets for batch in batches]).double()
    return (targets.T @ inputs / len(inputs)).numpy(), len(inputs)


def test_without_photos_a_model_can_be_built_and_scores_nothing():
    task = WORKLOAD.prepare(WORKLOAD.settings("tiny", {"data": "own"}), 0)
    assert task.evaluate(task.build_model()) == {}
    assert task.samples(task.build_model()) == []
    assert task.partition_sizes(2) == [0, 0]


@pytest.mark.slow
def test_a_worker_sends_the_mean_over_the_patches_of_all_its_photos(folder):
    photos = own(folder)
    task = trainer(photos).task
    assert isinstance(task, TakesOwnData)
    assert isinstance(task, CountsBatches)
    expected, patches = mean(task)
    assert patches == 5 * 10 * 10
    assert photos.unreadable == {"train/thin.png", "train/broken.jpg"}
    assert task.batches_in_pass(0, 3) == 7
    assert task.partition_sizes(3) == [700] * 3
    weights, weight = gathered(own(folder))
    assert weight == patches
    assert weights == pytest.approx(expected, rel=1e-4, abs=1e-6)


@pytest.mark.slow
def test_the_mean_over_workers_is_that_over_all_photos(folder):
    whole, patches = gathered(own(folder))
    parts = [gathered(own(folder, lambda example, n=n: f"album {n}" in example.path)) for n in range(2)]
    assert [weight for _, weight in parts] == [300, 200]
    assert sum(weights * weight for weights, weight in parts) / patches == pytest.approx(whole, rel=1e-4, abs=1e-6)


@pytest.mark.slow
def test_noise_is_added_once_for_all_photos(folder):
    settings = {"dp_noise": 2.0, "private_scores": "false"}
    noisy, weight = gathered(own(folder), **settings)
    plain, patches = gathered(own(folder), private_scores="false")
    assert weight == patches + 37
    assert np.std(noisy * weight - plain * patches) == pytest.approx(2.0 * np.sqrt(8) * 100, rel=0.03)


@pytest.mark.slow
def test_held_out_photos_are_scored_as_many_as_the_settings_say(folder):
    two, one = (trainer(own(folder), test_images=count).task for count in (9, 1))
    model = two.build_model()
    assert len(two.samples(model)) == 2
    assert len(one.samples(model)) == 1
    scores = two.evaluate(model)
    assert scores.keys() == {"loss", BICUBIC, PSNR}
    assert scores != one.evaluate(model)
    for path in (folder / "test").rglob("*.png"):
        path.unlink()
    two.use_own_data(own(folder))
    assert two.evaluate(model) == {}
