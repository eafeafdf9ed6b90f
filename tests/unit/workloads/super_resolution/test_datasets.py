from __future__ import annotations

import importlib.util
from pathlib import Path

import numpy as np
import pytest
import torch

from neurofed.errors import ConfigError, DataError
from workloads.readers.images import read_image
from workloads.settings import override
from workloads.super_resolution.distilled import distillation
from workloads.super_resolution.distilled.datasets import TeacherTargets
from workloads.super_resolution.distilled.unet import UNet
from workloads.super_resolution.photos import images
from workloads.super_resolution.photos.datasets import SharedPatches
from workloads.super_resolution.photos.latent import to_image, to_latent
from workloads.super_resolution.photos.patches import build_pyramid, make_latent_pairs, random_crops, shuffle_channels
from workloads.super_resolution.settings import PRESETS

TINY = PRESETS["tiny"]


def test_no_photo_is_in_both_splits() -> None:
    assert not {name for _, name in images.PACKAGE_PHOTOS["train"]} & {
        name for _, name in images.PACKAGE_PHOTOS["test"]
    }


@pytest.mark.skipif(importlib.util.find_spec("skimage") is None, reason="needs the extra images")
def test_photos_are_read_in_colour() -> None:
    found = dict(images.iter_package_photos("test"))
    assert list(found) == ["chelsea", "coffee", "flower"]
    assert all(image.ndim == 3 and image.shape[2] == 3 and image.dtype == np.uint8 for image in found.values())


def test_photos_need_their_packages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(importlib.util, "find_spec", lambda name: None)
    with pytest.raises(ConfigError, match=r"the package skimage, .* is not installed.*\[images\].*data=leaves"):
        list(images.iter_package_photos("test"))


def test_a_folder_is_read_in_order_and_has_to_have_images(tmp_path: Path, image: np.ndarray) -> None:
    pillow = pytest.importorskip("PIL.Image")
    for name in ("b.png", "a.bmp"):
        pillow.fromarray(image).save(tmp_path / name)
    (tmp_path / "notes.txt").write_text("none")
    assert [name for name, _ in images.iter_folder(tmp_path)] == ["a", "b"]
    noise = np.random.default_rng(0).integers(0, 256, (200, 200, 3), dtype=np.uint8)
    pillow.fromarray(noise).save(tmp_path / "whole.png")
    begin, first, second = (tmp_path / "whole.png").read_bytes().split(b"IDAT")
    for content in (b"no image", begin + b"IDAT" + first + b"I\0AT" + second):
        (tmp_path / "c.png").write_bytes(content)
        with pytest.raises(DataError, match=r"c\.png: cannot be read as an image"):
            list(images.iter_folder(tmp_path))
    with pytest.raises(ConfigError, match="is not a folder of images"):
        list(images.iter_folder(tmp_path / "absent"))


def test_strays_in_a_folder_are_left_out_counted_and_named_once(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    pillow = pytest.importorskip("PIL.Image")
    pillow.new("RGB", (8, 8)).save(tmp_path / "a.PNG")
    (tmp_path / "._a.PNG").write_bytes(b"\0\5\x16\7Mac OS X")
    (tmp_path / ".DS_Store").write_bytes(b"Bud1")
    (tmp_path / "Thumbs.db").write_bytes(b"thumbs")
    (tmp_path / "b.png").touch()
    (tmp_path / "c.png").symlink_to(tmp_path / "absent.png")
    (tmp_path / "d.png").mkdir()
    for _ in range(2):
        assert [name for name, _ in images.iter_folder(tmp_path)] == ["a"]
    (record,) = caplog.records
    assert "left out 5 of 6 files: .DS_Store, ._a.PNG, Thumbs.db, b.png, c.png" in record.getMessage()


@pytest.mark.parametrize("ending", ["png", "tif"])
def test_grey_of_16_bits_keeps_its_levels(tmp_path: Path, ending: str) -> None:
    levels = np.arange(256, dtype=np.uint16).reshape(16, 16)
    pytest.importorskip("PIL.Image").fromarray(levels << 8).save(tmp_path / f"deep.{ending}")
    assert np.array_equal(read_image(tmp_path / f"deep.{ending}"), levels[..., None].repeat(3, 2))


def test_crops_are_of_the_image_and_pairs_belong_together(image: np.ndarray) -> None:
    rng = np.random.default_rng(0)
    levels = build_pyramid(image, rng, 3, 16)
    assert all(min(level.shape[:2]) >= 16 for level in levels)
    cut = random_crops([np.full((20, 20, 3), 9, np.uint8)], 4, 16, rng)
    assert (cut == 9).all()
    truth, y = make_latent_pairs(cut)
    assert truth.shape == y.shape == (4, 48, 4, 4)
    assert torch.allclose(truth, y, atol=1e-5)
    assert to_image(to_latent(image)) == pytest.approx(image, abs=1e-3)


def test_channels_are_exchanged_alike_in_both(image: np.ndarray) -> None:
    x = to_latent(np.stack([image] * 6))
    a, b = shuffle_channels(x, 2 * x, torch.Generator().manual_seed(0))
    assert torch.allclose(b, 2 * a)
    colours = {tuple(to_image(a[i : i + 1])[3, 5].round().astype(int)) for i in range(6)}
    assert len(colours) > 1
    assert {tuple(sorted(c)) for c in colours} == {tuple(sorted(image[3, 5].tolist()))}


def load_partition(settings, seed, partition, partitions, teacher):
    return TeacherTargets(settings, seed, teacher).load_partition(SharedPatches(settings, seed), partition, partitions)


@pytest.mark.slow
@pytest.mark.parametrize("partition", ["image", "iid"])
def test_every_patch_belongs_to_one_part(partition: str, teacher: UNet) -> None:
    settings = override(TINY, {"partition": partition})
    source = SharedPatches(settings, 0)
    assert source.partition_sizes(3) == ([16, 8, 8] if partition == "image" else [11, 11, 10])
    parts = [load_partition(settings, 0, part, 3, teacher)[0] for part in range(3)]
    patches = torch.cat([part.truth for part in parts]).flatten(1)
    whole = load_partition(settings, 0, 0, 1, teacher)[0].truth.flatten(1)
    assert sorted(patches.sum(1).tolist()) == pytest.approx(sorted(whole.sum(1).tolist()), rel=1e-4, abs=1e-3)


@pytest.mark.slow
def test_parts_are_equal_on_every_machine(teacher: UNet) -> None:
    one, other = (load_partition(TINY, 4, 1, 2, teacher)[0] for _ in range(2))
    assert torch.equal(one.teacher, other.teacher)
    assert torch.equal(one.start, other.start)
    assert not torch.equal(one.start, load_partition(TINY, 5, 1, 2, teacher)[0].start)


@pytest.mark.slow
def test_the_students_own_upsampler_changes_nothing_for_the_teacher(teacher: UNet) -> None:
    usual, other = (override(TINY, {"upsampler": kind}) for kind in ("bicubic", "interpolation"))
    (examples, y), (same, interpolated) = (load_partition(one, 0, 0, 4, teacher) for one in (usual, other))
    assert y is examples.y
    assert torch.equal(same.y, y)
    assert torch.equal(same.teacher, examples.teacher)
    assert 0 < (interpolated - y).square().mean() < (examples.truth - y).square().mean()


@pytest.mark.slow
def test_more_workers_than_images_are_refused() -> None:
    with pytest.raises(ConfigError, match="expected from 1 to 4 workers, because each needs an image, got 5"):
        SharedPatches(TINY, 0).partition_sizes(5)


@pytest.mark.slow
def test_degradation_is_shifted_from_worker_to_worker(teacher: UNet) -> None:
    pytest.importorskip("PIL")
    clean, shifted = (SharedPatches(override(TINY, {"degradation": kind}), 0) for kind in ("clean", "shifted"))
    parts = [
        load_partition(override(TINY, {"degradation": kind}), 0, 0, 1, teacher)[0] for kind in ("clean", "shifted")
    ]
    assert torch.equal(parts[0].truth, parts[1].truth)
    assert not torch.allclose(parts[0].y, parts[1].y, atol=0.01)
    assert not np.array_equal(clean.test[0].low, shifted.test[0].low)


def test_test_images_have_to_be_large_enough_to_measure(tmp_path: Path) -> None:
    pillow = pytest.importorskip("PIL.Image")
    (tmp_path / "test").mkdir()
    pillow.new("RGB", (20, 90)).save(tmp_path / "test" / "thin.png")
    source = SharedPatches(override(TINY, {"data": "folder", "folder": str(tmp_path)}), 0)
    with pytest.raises(ConfigError, match="thin: expected a test image of at least 32x32 pixels, got 90x20"):
        _ = source.test


@pytest.mark.parametrize(
    ("data", "folder", "says"),
    [
        (
            "leaves",
            "/photos",
            "data 'leaves' does not use a folder, got '/photos': remove it, or set workload.data too",
        ),
        ("folder", "", "got '': set workload.folder"),
        ("folder", "/no/such", "got '/no/such': set workload.folder"),
    ],
)
def test_a_folder_is_there_and_of_use(data: str, folder: str, says: str) -> None:
    with pytest.raises(ConfigError, match=says):
        SharedPatches(override(TINY, {"data": data, "folder": folder}), 0).partition_sizes(1)


def test_a_folder_may_be_at_home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / "photos" / "train").mkdir(parents=True)
    pytest.importorskip("PIL.Image").new("RGB", (40, 40)).save(tmp_path / "photos" / "train" / "one.png")
    assert SharedPatches(override(TINY, {"data": "folder", "folder": "~/photos"}), 0).partition_sizes(1) == [8]


@pytest.mark.slow
def test_test_images_belong_to_nobody() -> None:
    source = SharedPatches(TINY, 0)
    for tested in source.test:
        assert tested.original.shape == (48, 48, 3)
        assert tested.low.shape == (12, 12, 3)


@pytest.mark.slow
def test_a_second_process_reads_the_teachers_targets_from_the_disk(teacher, tmp_path, monkeypatch):
    monkeypatch.setenv("NEUROFED_EXAMPLE_CACHE", str(tmp_path))
    calls = []
    sample = distillation.sample
    monkeypatch.setattr(distillation, "sample", lambda *arguments: calls.append(1) or sample(*arguments))

    def load_targets():
        return load_partition(PRESETS["tiny"], 0, 0, 4, teacher)[0].teacher

    first = load_targets()
    assert torch.equal(load_targets(), first)
    assert len(calls) == 1
    for parameter in teacher.parameters():
        parameter.mul_(2)
    assert not torch.equal(load_targets(), first)
