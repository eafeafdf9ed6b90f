"""The preset `resnet18`: its first weights, its settings and its export."""

import pytest
import torch
from support.backbones import write_tiny_resnet
from support.common import need
from support.tiny_resnet18 import WIDTH, write_tiny_resnet18

from neuro_engine.layers import BatchNorm
from neuro_engine.models.pretrained.relu_resnet import load_relu_network
from neuro_engine.trace import Trace
from neurofed.errors import ConfigError
from neurofed.transport.protocol import BINARY_BLOCKS
from neurofed.v1.control_pb2 import RunSpec
from workloads import registry
from workloads.image_classification import WORKLOAD
from workloads.pretrained import frozen


def prepare(**settings):
    changes = {"width": str(WIDTH), "data": "own", "classes": "a,b"} | {k: str(v) for k, v in settings.items()}
    task = WORKLOAD.prepare(WORKLOAD.settings("resnet18", changes), 0)
    model = task.build_model()
    task.calibrate(model)
    return task, model


def test_the_preset_has_twenty_cores_and_needs_new_workers():
    settings, run = WORKLOAD.presets["resnet18"], RunSpec(workload=WORKLOAD.name, preset="resnet18")
    assert registry.find_default_chip(run.workload, run.preset) == "vcu128_x5"
    assert (settings.model, settings.steps, settings.precision) == ("spiking_resnet18", 4, "fp16")
    needs = [need for need in registry.list_worker_needs(run.workload) if need.applies(run, settings)]
    assert [(need.capability, need.refused) for need in needs] == [(BINARY_BLOCKS, True)]


@pytest.mark.slow
@pytest.mark.parametrize("is_pretrained", [True, False])
def test_all_layers_of_the_first_model_fire(is_pretrained, tmp_path):
    task, model = prepare(weights=write_tiny_resnet18(tmp_path) if is_pretrained else "random")
    images, trace = torch.randint(256, (8, 32, 32, 3), generator=torch.Generator().manual_seed(0)).byte(), Trace()
    with torch.no_grad(), model.recording(trace):
        model.train()(task.encode(images))
    rates = [trace.spike_rate(name) for name in trace.layers if "conv" in name]
    assert len(rates) == 17
    assert 0.01 < min(rates) <= max(rates) < 0.6
    assert {norm.momentum for norm in model.modules() if isinstance(norm, BatchNorm)} == {0.1}
    assert bool(frozen.list_files(task.settings)) == is_pretrained


@pytest.mark.slow
def test_pretrained_filters_keep_their_direction_and_predictions_need_no_file(tmp_path):
    file = write_tiny_resnet18(tmp_path)
    (task, model), source = prepare(weights=file), load_relu_network(str(file))
    pairs = {
        "conv1": source.get_parameter("conv1.weight"),
        "block3.shortcut": source.get_parameter("layer2.0.downsample.0.weight"),
        "block7.conv1": source.get_parameter("layer4.0.conv1.weight")[:, :, 1:, 1:],
        "block8.conv2": source.get_parameter("layer4.1.conv2.weight")[:, :, 1:2, 1:2],
    }
    for name, theirs in pairs.items():
        ours = model.get_parameter(f"layers.{name}.weight")
        torch.testing.assert_close(ours / ours.norm(), theirs / theirs.norm(), atol=1e-3, rtol=0)
    assert not frozen.list_files(task.settings)["weights"].predicts


@pytest.mark.slow
def test_weights_that_do_not_fit_are_refused(tmp_path):
    with pytest.raises(ConfigError, match=r"'weights': the pretrained conv1 has 4 channels, but the network has 8; ch"):
        prepare(weights=write_tiny_resnet18(tmp_path), width=2 * WIDTH)
    with pytest.raises(ConfigError, match=r"'weights': other\.safetensors is no ResNet-18; choose one such as timm/"):
        prepare(weights=write_tiny_resnet(tmp_path / "other.safetensors"))


@pytest.mark.parametrize(
    ("preset", "settings", "message"),
    [
        ("resnet18", {"weights": ""}, "'weights': expected random or a pretrained ResNet-18"),
        ("resnet18", {"weights": "imagenet"}, "'weights': expected a name such as timm/"),
        ("resnet18", {"model": "vgg9"}, "'weights' has no effect on a network without a backbone; remove it, or use"),
        ("small", {"weights": "timm/resnet18.a1_in1k"}, "or use --preset resnet18"),
    ],
)
def test_wrong_settings_are_refused(preset, settings, message):
    with pytest.raises(ConfigError, match=message):
        WORKLOAD.settings(preset, settings)


@pytest.mark.slow
def test_its_onnx_export_gives_the_same_answers():
    need("onnxruntime", "onnx")
    from support.interoperability import exports

    case = exports.Case(WORKLOAD.name, "resnet18", {"weights": "random", "width": str(WIDTH), "size": "16"})
    row = exports.compare_onnx(*exports.train_briefly(case, 2, 8))
    assert row["largest_probability_difference"] < 1e-5
