"""The default network predicts without its silent block, and training silences no other."""

import numpy as np
import pytest
import torch
from PIL import Image

import neurofed
from workloads.readers.images import read_image
from workloads.super_resolution import WORKLOAD, loading
from workloads.super_resolution.integer.centring import compute_current
from workloads.super_resolution.integer.conversion import CALIBRATION_FILE, PATCH_SIDE
from workloads.super_resolution.integer.fast import FastUpscaler
from workloads.super_resolution.integer.graph import INPUT
from workloads.super_resolution.photos.images import generate_leaves
from workloads.super_resolution.photos.latent import to_pixels
from workloads.super_resolution.photos.patch_dataset import PatchDataset
from workloads.super_resolution.photos.quality import measure_psnr
from workloads.super_resolution.photos.resize import shrink
from workloads.super_resolution.settings import FAST_NETWORKS
from workloads.super_resolution.training import fast_training
from workloads.super_resolution.training.recipe import FastRecipe

DEFAULT = FAST_NETWORKS[4]


@torch.no_grad()
def measure_spikes(network: FastUpscaler):
    """Each layer's spikes for patches that no training has seen."""
    patches = read_image(CALIBRATION_FILE).reshape(-1, PATCH_SIDE, PATCH_SIDE, 3)[-16:]
    maps = {INPUT: network.encode_input(to_pixels(patches))[0]}
    for name, conv in network.graph.convs.items():
        maps[name] = compute_current(conv, maps).round().clamp(0, conv.node.max_spikes)
    return maps


@pytest.mark.slow
def test_the_default_network_loses_nothing_with_its_silent_block():
    stored, pruned = loading.read_network(DEFAULT), loading.load_network(DEFAULT)
    assert (stored.shape["blocks"], pruned.shape["blocks"]) == (4, 3)
    original = generate_leaves(0, 0, 256)
    before, after = (network.build_enlarger()(shrink(original, 4)) for network in (stored, pruned))
    assert measure_psnr(after, original) > measure_psnr(before, original) - 0.01
    assert np.abs(after - before).mean() < 0.2


@pytest.mark.slow
def test_an_image_that_all_blocks_have_enlarged_is_still_known(tmp_path, monkeypatch):
    Image.fromarray(generate_leaves(0, 0, 16)).save(source := tmp_path / "small.png")
    with monkeypatch.context() as patch:
        patch.setattr(loading, "_SILENT_BLOCKS", {})
        neurofed.upscale(source)
    content = (tmp_path / "small-x4.png").read_bytes()
    (result,) = neurofed.upscale(source)
    assert not result.error
    assert (tmp_path / "small-x4.png").read_bytes() == content


@pytest.mark.slow
def test_a_revived_block_stays_alive(tmp_path):
    recipe = FastRecipe(steps=150, lr=8e-3, size=48, clean=1, degraded=0)
    photos = (generate_leaves(0, index, 160) for index in range(4))
    dataset = PatchDataset(photos, fast_training.find_drawn_side(recipe), tmp_path)
    start = loading.read_network(DEFAULT)
    fast_training.train_fast_network(recipe, start, dataset, tmp_path, torch.device("cpu"), lambda *_: None)
    trained = loading.read_network(str(tmp_path / "student.safetensors"))
    assert (measure_spikes(start)["block2a"] > 0).float().mean() < 0.005
    assert (measure_spikes(trained)["block2a"] > 0).float().mean() > 0.15


@pytest.mark.slow
def test_a_long_round_silences_no_channel():
    task = WORKLOAD.prepare(WORKLOAD.settings("fast", {"data": "leaves", "images": "4", "size": "32"}), 0)
    task.calibrate(model := task.build_model())
    before = measure_spikes(model)
    training = task.start_round(model, 0, 1, 1, local_steps=300)
    for batch in training.batches:
        training.optimizer.zero_grad()
        training.loss(model(batch.inputs), batch.targets).backward()
        training.optimizer.step()
    for name, spikes in measure_spikes(model).items():
        was_active = (before[name] > 0).float().mean((0, 2, 3)) > 0.01
        assert name == "block2a" or spikes.amax((0, 2, 3))[was_active].all(), name
