from __future__ import annotations

import json
from pathlib import Path

import pytest
import torch
from safetensors import safe_open
from safetensors.torch import save_file

from neurofed.errors import ConfigError, DataError
from workloads import super_resolution
from workloads.super_resolution.distilled.denoiser import embed_time, modulate
from workloads.super_resolution.distilled.diffusion import DiffusionProcess
from workloads.super_resolution.distilled.teacher import DEFAULT_FILE, load_teacher, save_teacher
from workloads.super_resolution.distilled.unet import UNet
from workloads.super_resolution.photos.latent import RESIDUAL_VARIANCE, decode, encode


def about(path: Path) -> dict[str, object]:
    return json.loads(safe_open(path, framework="pt").metadata()["about"])


def test_the_latent_loses_nothing_and_keeps_distances() -> None:
    pixels = torch.rand(2, 3, 8, 16)
    latent = encode(pixels)
    assert latent.shape == (2, 48, 2, 4)
    assert torch.equal(decode(latent), pixels)
    assert latent.square().sum() == pytest.approx(float(pixels.square().sum()))


def test_a_new_network_is_the_best_linear_estimate() -> None:
    process = DiffusionProcess(kappa=0.4)
    network = UNet(process, width=8)
    x, y = torch.randn(2, 2, 48, 4, 4)
    t = torch.tensor([0, 9])
    eta = process.eta(t)
    gain = (1 - eta) * RESIDUAL_VARIANCE / ((1 - eta) ** 2 * RESIDUAL_VARIANCE + 0.16 * eta)
    assert torch.allclose(network(x, y, t), y + gain * (x - y), atol=1e-6)
    assert torch.allclose(network(x, y, t)[0], x[0], atol=1e-6), "without noise x is known"


def test_the_time_matters_and_the_features_are_of_the_encoder(teacher: UNet) -> None:
    x, y = torch.randn(2, 1, 48, 4, 6)
    early, late = (teacher(x, y, torch.tensor([t])) for t in (1, 3))
    assert not torch.allclose(early, late)
    maps = teacher.features(x, y, torch.tensor([2]))
    assert [m.shape[1] for m in maps] == list(teacher.feature_channels)
    assert [m.shape[2:] for m in maps] == [(4, 6), (2, 3), (2, 3)]


def test_modulation_and_embedding_by_hand() -> None:
    x = torch.full((1, 2, 1, 1), 3.0)
    assert modulate(x, torch.tensor([[1.0, 0.0, 0.5, -1.0]])).flatten().tolist() == [6.5, 2.0]
    assert embed_time(torch.tensor([0.0]), 4).tolist() == [[0.0, 0.0, 1.0, 1.0]]


@pytest.mark.parametrize("packed", [False, True])
def test_a_checkpoint_comes_back(teacher: UNet, tmp_path: Path, packed: bool) -> None:
    path = tmp_path / "deep" / "teacher.safetensors"
    save_teacher(path, teacher, {"seed": 7, "images": "some"}, packed=packed)
    again = load_teacher(path)
    assert again.process == teacher.process
    assert all(torch.equal(a, b.half().float()) for a, b in zip(again.parameters(), teacher.parameters(), strict=True))
    assert not any(p.requires_grad for p in again.parameters())
    assert not again.training
    assert about(path) == {"seed": 7, "images": "some"}


def test_what_is_no_checkpoint_of_ours(teacher: UNet, tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="there is no teacher's checkpoint"):
        load_teacher(tmp_path / "absent")
    text = tmp_path / "text.safetensors"
    text.write_text("no tensors at all")
    with pytest.raises(DataError, match="this is not a teacher's checkpoint"):
        load_teacher(text)
    other = tmp_path / "other.safetensors"
    save_file({"weight": torch.zeros(2)}, other)
    with pytest.raises(DataError, match="this is not a teacher's checkpoint"):
        load_teacher(other)
    damaged = tmp_path / "damaged.safetensors"
    save_teacher(damaged, teacher, {}, packed=True)
    with safe_open(damaged, framework="pt") as file:
        low, high, header = file.get_tensor("low").clone(), file.get_tensor("high").clone(), file.metadata()
    for parts in ({"low": low, "high": high[:99]}, {"low": low[:9], "high": high}, {"low": low, "high": high + 1}):
        save_file(parts, damaged, header)
        with pytest.raises(DataError, match="its packed weights are damaged"):
            load_teacher(damaged)
    twice = tmp_path / "twice.safetensors"
    save_file(teacher.state_dict(), twice, {"teacher": json.dumps({"scale": 2, "channels": 12, "width": 8})})
    with pytest.raises(ConfigError, match="a factor of 2; only 4 is supported"):
        load_teacher(twice)


def test_the_shipped_teacher_is_small_and_says_where_it_comes_from() -> None:
    path = Path(super_resolution.__path__[0]) / DEFAULT_FILE
    assert path.stat().st_size <= 3_000_000
    assert load_teacher().process.steps == 15
    assert {"recipe", "images", "command"} <= about(path).keys()
