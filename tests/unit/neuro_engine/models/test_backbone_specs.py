"""Backbones: their specs, their registration and their pretrained weights."""

import hashlib
import subprocess
import sys
from dataclasses import replace

import pytest
import torch
from safetensors.torch import save_file

from neuro_engine.layers import SpikingConv2d
from neuro_engine.models import (
    BackboneSpec,
    BuildOptions,
    InputSpec,
    Weights,
    build_backbone,
    build_classifier,
    find_backbone,
    prepare_input,
    register_backbone,
    registry,
)
from neuro_engine.models.topology import Conv, Custom, Flatten, Linear, Pool

RGB = InputSpec(3, 12, mean=(0.5, 0.25, 0.0), std=(0.5, 0.25, 2.0))
BATCH_NORM = BuildOptions(norm="batch")


@pytest.fixture(autouse=True)
def own_registry(monkeypatch):
    monkeypatch.setattr(registry, "_specs", dict(registry._specs))


@pytest.fixture
def pretrained(tmp_path):
    random = BackboneSpec("random", RGB, (Conv(4), Pool(), Conv(6)), (Flatten(), Linear(8)))
    register_backbone(random)
    tensors = {key: torch.rand(t.shape) for key, t in build_backbone("random", options=BATCH_NORM).state_dict().items()}
    save_file(tensors, path := tmp_path / "net.safetensors")
    weights = Weights(path, hashlib.sha256(path.read_bytes()).hexdigest(), "CC0-1.0", "the test")
    register_backbone(replace(random, name="pretrained", weights=weights))
    return path, tensors


@pytest.mark.parametrize(("name", "size"), [("conv3", 21), ("vgg9", 16), ("sew_resnet18_imagenet", 45)])
def test_the_spec_knows_the_feature_map(name, size):
    spec, backbone = find_backbone(name), build_backbone(name, in_channels=1, options=BuildOptions(width=0.125))
    side = spec.map_size(size)
    assert backbone(torch.zeros(2, 1, 1, size, size)).shape == (2, 1, backbone.out_channels, side, side)
    assert backbone.out_channels == spec.out_channels / 8
    assert spec.map_size(3 * spec.stride) == 3


def test_custom_layers_keep_their_names():
    custom = Custom(lambda inputs, _: {"stem": SpikingConv2d(inputs, 5, 3, 2, 1)}, channels=5, stride=2)
    register_backbone(BackboneSpec("custom", RGB, (custom, Conv(4))))
    model = build_classifier("custom", 7)
    assert list(model.backbone) == ["stem", "conv1"]
    assert [layer.analog_input for layer in model.backbone.values()] == [True, False]
    assert model(torch.zeros(2, 1, 3, 12, 12)).shape == (1, 7)


def test_pretrained_weights_are_loaded_and_only_the_head_is_calibrated(pretrained):
    _, tensors = pretrained
    torch.testing.assert_close(build_backbone("pretrained", pretrained=True, options=BATCH_NORM).state_dict(), tensors)
    model = build_classifier("pretrained", 3, options=BATCH_NORM)
    before = model.layers["linear1"].weight.clone()
    model.initialize(torch.rand(2, 4, 3, 12, 12))
    torch.testing.assert_close(model.backbone.state_dict(), tensors, rtol=0, atol=0)
    assert not torch.equal(model.layers["linear1"].weight, before)
    assert all(module.training for module in model.modules())
    assert all(key.startswith("layers.") for key in model.state_dict())


def test_weights_that_are_changed_missing_or_of_other_layers_are_refused(pretrained):
    path, _ = pretrained
    with pytest.raises(ValueError, match=r"'conv1\.gain' is missing in the file and \(4,\) in the network"):
        build_backbone("pretrained", pretrained=True)
    path.write_bytes(path.read_bytes() + b" ")
    with pytest.raises(ValueError, match=r"has the SHA-256 \w{64}, not \w{64}; get it from the test"):
        build_backbone("pretrained", pretrained=True, options=BATCH_NORM)
    path.unlink()
    with pytest.raises(ValueError, match="cannot read the pretrained weights"):
        build_backbone("pretrained", pretrained=True, options=BATCH_NORM)
    with pytest.raises(ValueError, match="'random' has no pretrained weights"):
        build_backbone("random", pretrained=True)


@pytest.mark.parametrize("name", ["vgg9", "nmnist"])
def test_a_name_is_registered_once(name):
    with pytest.raises(ValueError, match="exists already"):
        register_backbone(BackboneSpec(name, RGB, (Conv(4),)))


def test_specs_that_cannot_work_are_refused():
    with pytest.raises(ValueError, match="a mean and a std for 3 channels"):
        InputSpec(3, 8, (0.5,), (0.5,))
    with pytest.raises(ValueError, match="in the backbone, got Linear"):
        BackboneSpec("flat", RGB, (Linear(4),))
    with pytest.raises(ValueError, match="need a fixed input"):
        BackboneSpec("loose", InputSpec(3, 8, fixed=False), (Conv(4),), weights=Weights("file", "0", "MIT"))


def test_pixels_get_the_channels_and_scaling_of_a_fixed_input():
    grey, red = torch.ones(1, 1, 1), torch.tensor([1.0, 0.0, 0.0]).view(3, 1, 1)
    assert prepare_input(grey, RGB).flatten().tolist() == [1.0, 3.0, 0.5]
    assert prepare_input(red, RGB).flatten().tolist() == [1.0, -1.0, 0.0]
    assert prepare_input(red, InputSpec(1, 8)).item() == pytest.approx(0.299)
    assert prepare_input(grey, find_backbone("vgg9").input) is grey


@pytest.mark.slow
def test_the_list_and_the_shapes_need_no_torch():
    code = "import sys; from neuro_engine.cost.networks import network; network('vgg9'); print('torch' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout == "False\n"
