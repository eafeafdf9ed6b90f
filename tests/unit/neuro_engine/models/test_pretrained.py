"""Pretrained ResNets: finding, converting, loading and running them."""

import copy
import hashlib
import json
import os
import pickle

import pytest
import safetensors.torch
import torch
from support.backbones import tiny_backbone, write_tiny_resnet

from neuro_engine import models
from neuro_engine.kernels import native
from neuro_engine.layers import SpikingConv2d
from neuro_engine.models import prepare_input, pretrained, registry
from neuro_engine.models.pretrained import calibration_images
from neuro_engine.models.pretrained.calibration_images import make_calibration_images
from neuro_engine.models.pretrained.info import METADATA_KEY
from neuro_engine.models.pretrained.stages import run_stages
from neuro_engine.trace import Engine, TensorClass, Trace


@pytest.fixture(scope="module")
def backbone():
    return pretrained.load_backbone(tiny_backbone())


@pytest.fixture(scope="module")
def images(backbone):
    """Mirrored, and of another size than those of the calibration."""
    return prepare_input(make_calibration_images(6, 75)[..., :50].flip(-1), backbone.info.input)[None]


@torch.no_grad()
def _relative_errors(name, images, max_spikes):
    backbone = pretrained.load_backbone(pretrained.convert_backbone(name, max_spikes=max_spikes))
    wanted, errors = pretrained.load_relu_network(name).maps(images[0]), []
    for stage, spikes in backbone.network().maps(images).items():
        assert torch.equal(spikes, spikes.round().clamp(0, max_spikes))
        values = spikes[0] * backbone.units(stage).view(-1, 1, 1)
        errors.append(float((values - wanted[stage]).norm() / wanted[stage].norm()))
    return errors


@pytest.mark.slow
@pytest.mark.parametrize("bottleneck", [False, True])
def test_more_spikes_come_closer_to_the_relu_network(bottleneck, images, tmp_path):
    name = str(write_tiny_resnet(tmp_path / "net.safetensors", bottleneck))
    coarse, fine = (max(_relative_errors(name, images, max_spikes)) for max_spikes in (3, 255))
    assert fine < min(0.03, coarse / 5)


@pytest.mark.slow
def test_the_file_is_always_the_same_and_names_its_source(tmp_path):
    path, state = write_tiny_resnet(tmp_path / "tiny.safetensors"), torch.get_rng_state()
    content = pretrained.convert_backbone(str(path))
    assert content == tiny_backbone()
    loaded = pretrained.load_backbone(content)
    loaded.network(trainable=True)
    assert torch.equal(torch.get_rng_state(), state)
    assert loaded.sha256 == hashlib.sha256(content).hexdigest()
    info = loaded.info
    assert (info.origin, info.licence, info.max_spikes) == ("tiny.safetensors", "unknown", 31)
    assert info.source_sha256 == hashlib.sha256(path.read_bytes()).hexdigest()
    assert [(info.channels(n), info.stride(n)) for n in (1, 2, 3, 4)] == [(8, 4), (8, 8), (16, 16), (16, 32)]


@pytest.mark.slow
def test_a_converted_file_is_taken_as_it_is(tmp_path):
    (path := tmp_path / "converted.safetensors").write_bytes(tiny_backbone())
    assert pretrained.convert_backbone(str(path)) == tiny_backbone()
    with pytest.raises(ValueError, match="converted for 31 spikes in a step, not 7"):
        pretrained.convert_backbone(str(path), max_spikes=7)


@pytest.mark.slow
def test_an_image_has_the_same_spikes_in_any_batch_with_any_kernel(backbone, images, monkeypatch):
    monkeypatch.setenv("NEUROFED_CROSSOVER", "0")
    stem = backbone.network().layers["stage1"]["stem"]
    x = backbone.network().layers["stage1"]["input"](images)
    exact = torch.conv2d(x[0].double(), stem.weight.double(), stem.bias.double(), 2, 3)
    assert torch.equal(stem.current(x)[0].double(), exact)
    together = backbone.network(trainable=True)(images)
    monkeypatch.setenv("NEUROFED_CROSSOVER", "2")
    for network in (backbone.network(), backbone.network(trainable=True)):
        assert torch.equal(torch.cat([network(one) for one in images.split(1, 1)], 1), together)


@torch.no_grad()
def _record(network, x, precision="fp16"):
    network.set_precision(precision)
    with network.recording(trace := Trace()):
        for given in (x.flip(3), x):  # a trace adds the numbers of equal calls before it makes their counts
            outputs = run_stages(list(network.layers.values()), given, means=True)
    return [[(t.dtype, t.tolist()) for t in output] for output in outputs], list(trace), dict(trace.geometry)


@pytest.mark.slow
@pytest.mark.skipif(native.library() is None, reason="needs the compiled kernels")
@pytest.mark.parametrize(("first", "precision"), [(1, "fp16"), (1, "fp32"), (3, "fp16")])
def test_frozen_stages_are_one_call_with_the_spikes_and_counts_of_the_layers(
    backbone, images, first, precision, monkeypatch
):
    x = images if first == 1 else backbone.network(last=first - 1)(images)
    wanted, frozen = _record(backbone.network(first, trainable=True), x, precision), backbone.network(first)
    for name in ("forward", "current", "residual"):
        monkeypatch.delattr(SpikingConv2d.__base__, name)
    assert _record(frozen, x, precision) == wanted
    assert _record(pickle.loads(pickle.dumps(backbone)).network(first), x, precision) == wanted
    assert all(parameter.dim() == 1 for parameter in frozen.parameters()), "no weights are held as floats"


@pytest.mark.slow
@torch.no_grad()
def test_what_the_integer_kernel_cannot_do_runs_layer_by_layer(backbone, images):
    damaged, maps = images.clone(), backbone.network(last=2)(images)
    damaged[0, 0, 0, 9, 9] = torch.nan
    for first, x in ((1, damaged), (1, images.expand(2, -1, -1, -1, -1)), (3, maps / 2), (3, maps * 16), (3, -maps)):
        assert _record(backbone.network(first), x) == _record(backbone.network(first, trainable=True), x)
    hooked, seen = backbone.network(), []
    hooked.layers["stage2"]["block1"].body["conv1"].register_forward_hook(lambda *call: seen.append(call[2]))
    assert torch.equal(hooked(images), backbone.network()(images))
    assert len(seen) == 1
    with pytest.raises(ValueError, match=r"stage3\.block1\.body\.conv1: expected an input"):
        backbone.network(3)(maps[:, :, :5])


@pytest.mark.slow
def test_frozen_weights_can_be_read_replaced_and_cast(backbone, images):
    network, key = backbone.network(), "layers.stage4.block2.output.weight"
    wanted, state, changed = network(images), network.state_dict(), copy.deepcopy(network)
    assert list(state) == list(backbone.network(trainable=True).state_dict())
    changed.load_state_dict(state | {key: -state[key]})
    assert torch.equal(changed.state_dict()[key], -state[key])
    assert not torch.equal(changed(images), wanted)
    assert torch.equal(network(images), wanted)
    assert dict(network.double().named_parameters())[key].dtype == torch.float64


@pytest.mark.slow
def test_weights_that_float16_rounds_keep_their_spikes(images):
    scale = safetensors.torch.load(tiny_backbone())["conv1.scale"]
    rounded = pretrained.load_backbone(_change_backbone({"conv1.scale": scale * 1.001}))
    assert _record(rounded.network(), images) == _record(rounded.network(trainable=True), images)


@pytest.mark.slow
def test_later_stages_train_on_the_maps_of_frozen_ones(backbone, images):
    whole, frozen, late = backbone.network(), backbone.network(last=2), backbone.network(3, trainable=True)
    wanted, maps = whole.maps(images), frozen(images)
    assert wanted[4].shape == (1, 6, 16, 3, 2)
    assert torch.equal(maps, wanted[2])
    assert not maps.requires_grad
    assert torch.equal(late(maps), wanted[4])
    assert late.state_dict().keys() == dict(late.named_parameters()).keys()
    optimizer, losses = torch.optim.SGD(late.parameters(), 1e-3), []
    for _ in range(3):
        optimizer.zero_grad()
        losses.append(late(maps).float().mean())
        losses[-1].backward()
        optimizer.step()
    assert all(parameter.grad.any() for parameter in late.parameters())
    assert losses[-1] < losses[0]
    assert torch.equal(whole(images), wanted[4])


@pytest.mark.parametrize(("first", "last"), [(0, 2), (1, 5), (3, 2)])
def test_stages_that_do_not_exist_are_refused(backbone, first, last):
    with pytest.raises(ValueError, match=r"expected a (first )?stage"):
        backbone.network(first, last)


def test_every_convolution_and_shortcut_is_counted(backbone, images):
    network, trace = backbone.network(), Trace()
    with network.recording(trace):
        network(images)
    counts = [count for _, engine, count in trace if engine is Engine.FP]
    assert len(counts) == len(list(backbone.info.layout.convs()))
    assert all(count.multiplies and count.executed_ops for count in counts)
    assert sum(TensorClass.CURRENT in count.reads for count in counts) == sum(backbone.info.layout.depths)
    stem, after_stem, *others = (shape.input_spikes for shape in trace.geometry.values())
    assert (stem, after_stem, set(others)) == (1, 255, {backbone.info.max_spikes})


@pytest.mark.slow
def test_a_registered_backbone_keeps_its_weights_in_a_classifier(backbone, images, monkeypatch):
    monkeypatch.setattr(registry, "_specs", dict(registry._specs))
    models.register_backbone(backbone.spec)
    classifier = models.build_classifier("tiny.safetensors", 3)
    classifier.set_precision("fp16")
    classifier.initialize(images)
    assert classifier(images).shape == (6, 3)
    assert torch.equal(classifier.backbone(images), backbone.network()(images))


def _change_backbone(tensors=(), **fields):
    description = json.loads(pretrained.read_info(tiny_backbone()).to_metadata()[METADATA_KEY])
    for key, value in fields.items():
        description[key] = {**description[key], **value} if isinstance(value, dict) else value
    changed = safetensors.torch.load(tiny_backbone()) | dict(tensors)
    return safetensors.torch.save(changed, {METADATA_KEY: json.dumps(description)})


@pytest.mark.parametrize(
    ("make", "message"),
    [
        (lambda: b"", "not a safetensors file"),
        (lambda: b"\xff" * 8 + b"[" * 100_000, "not a safetensors file"),
        (lambda: tiny_backbone()[:-1], "damaged or incomplete"),
        (lambda: safetensors.torch.save({"x": torch.ones(1)}), "no valid description"),
        (lambda: _change_backbone(format=3), "newer format"),
        (lambda: _change_backbone(max_spikes=256), "no valid description"),
        (lambda: _change_backbone(origin="\x1b[2J"), "no valid description"),
        (lambda: _change_backbone(input={"std": [1, 1, float("nan")]}), "no valid description"),
        (lambda: _change_backbone(layout={"depths": [10**9] * 4}), "no valid description"),
        (lambda: _change_backbone(layout={"stem_channels": 4096}), "do not match"),
        (lambda: _change_backbone({"more": torch.ones(1)}), "do not match"),
        (lambda: _change_backbone({"conv1.bias": torch.full((8,), torch.nan)}), "NaN or infinity"),
        (lambda: _change_backbone({"conv1.scale": torch.full((8,), 1e6)}), "NaN or infinity"),
    ],
)
def test_a_bad_converted_file_is_refused(make, message):
    with pytest.raises(ValueError, match=message):
        pretrained.load_backbone(make())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("tensors", "message"),
    [
        ({"layer2.0.conv2.weight": torch.ones(8, 2, 3, 3)}, r"no layer2.0.conv2.weight of the shape \(8, 8, 3, 3\)"),
        ({"layer1.0.se.fc1.weight": torch.ones(1)}, "other layers too"),
        ({"conv1.weight": torch.ones(())}, "no conv1.weight"),
        ({"conv1.weight": torch.ones(8, 3, 7, 7, dtype=torch.int8)}, "quantised"),
        ({"bn1.bias": torch.full((8,), torch.inf)}, "NaN or infinity"),
        ({"bn1.running_var": -torch.ones(8)}, "NaN or infinity"),
    ],
)
def test_what_is_no_resnet_is_refused(tensors, message, tmp_path):
    path = write_tiny_resnet(tmp_path / "net.safetensors")
    safetensors.torch.save_file(safetensors.torch.load(path.read_bytes()) | tensors, path)
    with pytest.raises(ValueError, match=f"^net.safetensors: .*{message}"):
        pretrained.convert_backbone(str(path))


def test_names_and_files_that_cannot_be_sources_are_refused(tmp_path):
    os.mkfifo(tmp_path / "pipe.safetensors")
    with (tmp_path / "huge.safetensors").open("wb") as file:
        file.truncate(pretrained.MAX_FILE_BYTES + 1)
    for name, message in {"pipe": "not a regular file", "huge": "at most 512 MiB", "none": "No such file"}.items():
        with pytest.raises(ValueError, match=message):
            pretrained.find_source(f"{tmp_path}/{name}.safetensors")
    for name in ("resnet18", "weights.pt", "models/resnet18.pth", "../x", "a/b/c"):
        with pytest.raises(ValueError, match="expected a name on the hub"):
            pretrained.find_source(name)
    with pytest.raises(ValueError, match="its setting backbone"):
        models.find_backbone(pretrained.DEFAULT_BACKBONE)


@pytest.mark.slow
def test_the_default_backbone_follows_its_relu_network(images):
    try:
        source = pretrained.find_source(pretrained.DEFAULT_BACKBONE)
    except ValueError as error:
        pytest.skip(str(error))
    assert source.licence == "Apache-2.0"
    assert max(_relative_errors(source, images, 31)) < 0.35


@pytest.mark.slow
def test_the_calibration_photos_are_those_of_scikit_learn():
    from sklearn.datasets import load_sample_image

    for name in ("china", "flower"):
        assert (load_sample_image(f"{name}.jpg") == calibration_images._open_photo(name)).all()
