"""Photos that a worker brings: patches cut as they are needed, scores of those that are held out."""

from __future__ import annotations

import math
from pathlib import Path

import numpy as np
import pytest
import torch

from neurofed.errors import ConfigError
from neurofed.options import spec
from neurofed.v1.control_pb2 import RunSpec
from worker.trainer import Trainer
from workloads import registry
from workloads.base import CountsBatches
from workloads.own_data import OwnData, TakesOwnData, list_examples
from workloads.super_resolution import WORKLOAD
from workloads.super_resolution.common.base_task import GAIN, PSNR
from workloads.super_resolution.distilled.task import SuperResolution
from workloads.super_resolution.photos import images
from workloads.super_resolution.photos.latent import to_image

SETTINGS = {"data": "own", "own_patches": "3", "local_epochs": "2"}


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """Details of photos in some folders, one that is cut off and one that is too small."""
    pytest.importorskip("skimage")
    from PIL import Image

    for split in ("train", "test"):
        for number, (name, photo) in enumerate(images.iter_package_photos(split)):  # type: ignore[arg-type]
            place = tmp_path / "photos" / split / ("album" if number % 2 else "2026/may")
            place.mkdir(parents=True, exist_ok=True)
            Image.fromarray(photo[100:190, 100:220]).save(place / f"{name}.jpg", quality=95)
    train = tmp_path / "photos" / "train"
    Image.new("RGB", (20, 90)).save(train / "thin.png")
    (train / "broken.jpg").write_bytes((train / "album" / "brick.jpg").read_bytes()[:900])
    return tmp_path / "photos"


def own(folder: Path) -> OwnData:
    return OwnData(folder, list_examples(folder, WORKLOAD.presets["tiny"].takes))


def make(checkpoint: Path, **settings: str) -> SuperResolution:
    return SuperResolution(WORKLOAD.settings("tiny", {"teacher": str(checkpoint), **SETTINGS, **settings}), 0)


@pytest.mark.slow
def test_without_photos_a_model_can_be_built_and_calibrated_and_scores_nothing(checkpoint: Path) -> None:
    task = make(checkpoint)
    model = task.build_model()
    task.calibrate(model)
    assert task.evaluate(model) == {}
    assert task.samples(model) == []
    assert task.partition_sizes(3) == [0, 0, 0]
    with pytest.raises(ConfigError, match="data 'own' does not use a folder"):
        make(checkpoint, folder="/photos")


@pytest.mark.slow
def test_a_pass_cuts_patches_of_every_photo_that_can_be_read(checkpoint: Path, folder: Path) -> None:
    task, photos = make(checkpoint), own(folder)
    assert isinstance(task, TakesOwnData)
    assert isinstance(task, CountsBatches)
    task.use_own_data(photos)
    assert len(photos.train) == 14
    assert task.partition_sizes(2) == [14 * 3] * 2
    batches = list(task.train_batches(1, 2, 1, 0))
    assert sum(batch.size for batch in batches) == 12 * 3
    assert len(batches) == math.ceil(12 * 3 / 8) <= task.batches_in_pass(1, 2)
    assert photos.unreadable == {"train/thin.png", "train/broken.jpg"}
    inputs, targets = batches[0].inputs, batches[0].targets
    assert inputs.shape == (2, 8, 96, 8, 8)
    assert torch.equal(inputs[0, :, 48:], targets[:, 2])


@pytest.mark.slow
def test_a_patch_is_a_detail_of_its_photo(checkpoint: Path, tmp_path: Path) -> None:
    from PIL import Image

    rows, columns = np.mgrid[:70, :90]
    Image.fromarray(np.stack([rows, columns, rows + columns], axis=2).astype(np.uint8)).save(tmp_path / "slope.png")
    task = make(checkpoint, own_patches="40")
    task.use_own_data(own(tmp_path))
    steps = set()
    for batch in task.train_batches(0, 1, 1, 0):
        for truth in batch.targets[:, 1]:
            patch = to_image(truth[None])[8:-8, 8:-8]
            assert patch[..., 2] == pytest.approx(patch[..., 0] + patch[..., 1], abs=2)
            steps.add(round(float(np.abs(np.diff(patch[..., 2], axis=0)).mean()), 1))
    assert min(steps) < 1.2 < 1.8 < max(steps) <= 2.1, "from the photo's size to half of it"


@pytest.mark.slow
def test_a_round_done_again_has_the_same_bits_and_another_one_other_patches(checkpoint: Path, folder: Path) -> None:
    run = spec.default_spec()
    settings = {"teacher": str(checkpoint), "own_patches": "1"}
    run.MergeFrom(RunSpec(workload="super-resolution", preset="tiny", seed=1, data="camera", settings=settings))
    assert registry.resolve_settings(run).data == "own"
    trained = []
    for number in (1, 1, 2):
        trainer = Trainer(spec.to_run_config(run), "core20_28nm")
        trainer.task.use_own_data(own(folder))  # type: ignore[attr-defined]
        result = trainer.train(trainer.build_initial_shared(), 0, 1, number, lambda *_: None)
        assert result.metrics["num-examples"] == 12
        trained.append(result.arrays)
    first, again, other = trained
    assert all(np.array_equal(first[name], again[name]) for name in first)
    assert not all(np.array_equal(first[name], other[name]) for name in first)


@pytest.mark.slow
def test_held_out_photos_are_scored_and_those_of_an_earlier_task_are_not(checkpoint: Path, folder: Path) -> None:
    task = make(checkpoint)
    model = task.build_model()
    task.use_own_data(own(folder))
    scores = task.evaluate(model)
    built_in = SuperResolution(WORKLOAD.settings("tiny", {}), 0).evaluate(model)
    assert scores.keys() == {*built_in, "detail/simulated-inputs"}
    assert scores[GAIN] == pytest.approx(scores[PSNR] - scores[f"{PSNR}/bicubic"])
    assert task.evaluate(model) == scores
    (folder / "test" / "2026" / "may" / "chelsea.jpg").unlink()
    task.use_own_data(own(folder))
    fewer = task.evaluate(model)
    assert fewer[f"{PSNR}/bicubic"] != scores[f"{PSNR}/bicubic"]
    fresh = make(checkpoint)
    fresh.use_own_data(own(folder))
    assert fresh.evaluate(model) == fewer


@pytest.mark.slow
def test_as_many_photos_are_scored_as_the_settings_say(checkpoint: Path, folder: Path) -> None:
    task = make(checkpoint, test_images="2")
    task.use_own_data(own(folder))
    assert len(task.samples(task.build_model())) == 2


@pytest.mark.slow
def test_a_photo_of_one_colour_spoils_no_score(checkpoint: Path, folder: Path) -> None:
    from PIL import Image

    task = make(checkpoint)
    task.use_own_data(own(folder))
    scores = task.evaluate(task.build_model())
    Image.new("RGB", (90, 90), (200, 10, 10)).save(folder / "test" / "lid.png")
    task.use_own_data(own(folder))
    assert task.evaluate(task.build_model()) == scores
