"""A family of backbones is one module: the workloads need nothing else of it."""

import gc
from types import SimpleNamespace
from unittest.mock import Mock

import numpy as np
import pytest
import safetensors.torch
import torch
from support.backbones import write_tiny_resnet

from neuro_engine.layers import Chain, SpikingConv2d
from neuro_engine.models.pretrained import SpikingResNet
from neuro_engine.models.registry import InputSpec
from workloads import registry
from workloads.pretrained import family, resnet

SHAPE = SimpleNamespace(
    stages=1,
    embedding_size=0,
    count_embedding_macs=lambda rows, columns: 0,
    max_spikes=31,
    input=InputSpec(3, 32),
    channels=lambda _: 6,
    stride=lambda _: 8,
    check_stage=int,
)


class Patches:
    info = SHAPE

    def __init__(self, content):
        self.weight = safetensors.torch.load(content)["patches"]

    def network(self, first=1, last=None, *, trainable=False):
        patches = SpikingConv2d(3, 6, 8, 8, norm="none", analog_input=True)
        patches.weight.data = self.weight
        return SpikingResNet({1: Chain({"block1": patches})})


PATCHES = SimpleNamespace(
    VERSION=1,
    recognises=lambda header: "patches" in header.shapes,
    convert=lambda source, _spikes: source.path.read_bytes(),
    load=Patches,
)


@pytest.mark.parametrize("workload", ["image-classification", "tclsta", "video-captioning"])
def test_each_workload_computes_its_features_with_another_family(workload, tmp_path, monkeypatch):
    monkeypatch.setattr(family, "FAMILIES", (PATCHES, *family.FAMILIES))
    file, weights = tmp_path / "patches.safetensors", torch.linspace(0, 0.03, 6).view(6, 1, 1, 1).repeat(1, 3, 8, 8)
    safetensors.torch.save_file({"patches": weights}, file)
    values = {"backbone": str(file), "size": "64", "data": "own"}
    values |= {"video-captioning": {}, "tclsta": {"classes": "a,b"}}.get(workload, {"classes": "a,b", "stages": "1"})
    plugin = registry.load(workload)
    task = plugin.prepare(plugin.settings("pretrained", values), 0)
    model = task.build_model()
    task.calibrate(model)
    reading = task.file_answer({}) if workload == "video-captioning" else task.file_input()
    name, first = next(reading.complete(model).engine_layers())
    assert name == "backbone.stage1.block1"
    np.testing.assert_array_equal(first.weight.detach(), weights)


@pytest.mark.slow
@pytest.mark.parametrize("workload", ["image-classification", "tclsta"])
def test_training_and_predictions_share_a_backbone_while_one_of_them_lives(workload, tmp_path, monkeypatch):
    monkeypatch.setattr(resnet, "load", load := Mock(wraps=resnet.load))
    plugin, file = registry.load(workload), write_tiny_resnet(tmp_path / f"{workload}.safetensors")
    values = {"backbone": str(file), "size": "64", "data": "own", "classes": "a,b"}

    def build_whole_network():
        task = plugin.prepare(plugin.settings("pretrained", values), 0)
        return task.file_input().complete(task.build_model())

    served = build_whole_network()
    gc.collect()
    build_whole_network()
    assert load.call_count == 1
    del served
    gc.collect()
    build_whole_network()
    assert load.call_count == 2
