"""The presets `resnet18` and `resnet18-counts`: their first weights, gradients, settings and export."""

import pytest
import torch
import torch.nn.functional as F
from support.backbones import write_tiny_resnet
from support.common import need
from support.tiny_resnet18 import WIDTH, write_tiny_resnet18

from neuro_engine.chip import Chip
from neuro_engine.cost import cost
from neuro_engine.kernels import native
from neuro_engine.layers import BatchNorm
from neuro_engine.models.pretrained.relu_resnet import load_relu_network
from neuro_engine.nir_io import from_nir, to_nir
from neuro_engine.trace import Engine, Trace
from neuro_engine.trained_chain import train_at_once
from neurofed.errors import ConfigError
from neurofed.v1.control_pb2 import RunSpec
from workloads import registry
from workloads.image_classification import WORKLOAD
from workloads.image_classification.binary_resnet.model import list_blocks
from workloads.pretrained import frozen


def draw_images(size=32):
    return torch.randint(256, (8, size, size, 3), generator=torch.Generator().manual_seed(0)).byte()


def prepare(preset="resnet18", **settings):
    changes = {"width": str(WIDTH), "data": "own", "classes": "a,b"} | {k: str(v) for k, v in settings.items()}
    task = WORKLOAD.prepare(WORKLOAD.settings(preset, changes), 0)
    model = task.build_model()
    task.calibrate(model)
    return task, model


def test_the_preset_has_twenty_cores():
    settings, run = WORKLOAD.presets["resnet18"], RunSpec(workload=WORKLOAD.name, preset="resnet18")
    assert registry.find_default_chip(run.workload, run.preset) == "vcu128_x5"
    assert (settings.model, settings.steps, settings.precision) == ("spiking_resnet18", 4, "fp16")


@pytest.mark.slow
@pytest.mark.parametrize("is_pretrained", [True, False])
def test_all_layers_of_the_first_model_fire(is_pretrained, tmp_path):
    task, model = prepare(weights=write_tiny_resnet18(tmp_path) if is_pretrained else "random")
    images, trace = draw_images(), Trace()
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
        ("resnet18", {"max_spikes": "7"}, "with time steps; remove it, or use --preset resnet18-counts"),
        ("resnet18-counts", {"leak": "0.9"}, "'leak' has no effect on the ResNet-18 with integer spikes"),
        ("small", {"max_spikes": "7"}, "or use --preset resnet18-counts"),
        ("small", {"head": "two-stages"}, "'head' has no effect on a network without a backbone"),
        ("small", {"weights": "timm/resnet18.a1_in1k"}, "or use --preset resnet18"),
    ],
)
def test_wrong_settings_are_refused(preset, settings, message):
    with pytest.raises(ConfigError, match=message):
        WORKLOAD.settings(preset, settings)


@pytest.mark.slow
@pytest.mark.parametrize("preset", ["resnet18", "resnet18-counts"])
def test_its_onnx_export_gives_the_same_answers(preset):
    need("onnxruntime", "onnx")
    from support.interoperability import exports

    case = exports.Case(WORKLOAD.name, preset, {"weights": "random", "width": str(WIDTH), "size": "16"})
    row = exports.compare_onnx(*exports.train_briefly(case, 2, 8))
    assert row["largest_probability_difference"] < 1e-5


@pytest.mark.slow
@pytest.mark.parametrize("is_pretrained", [True, False])
def test_counts_use_their_range_and_cost_a_pass_for_each_bit(is_pretrained, tmp_path):
    task, model = prepare("resnet18-counts", weights=write_tiny_resnet18(tmp_path) if is_pretrained else "random")
    images, trace, outputs = draw_images(), Trace(), []
    model.layers["block4"].register_forward_hook(lambda _layer, _inputs, spikes: outputs.append(spikes))
    with torch.no_grad(), model.recording(trace):
        model.train()(task.encode(images))
    assert all(0.05 < trace.spike_rate(name) < 0.95 for name in trace.layers if "conv" in name)
    assert set(range(8)) <= set(outputs[0].unique().tolist()) <= set(range(16))
    trace.steps, trace.samples = 1, len(images)
    costs = cost(trace, Chip.load("core32_28nm")).layers
    assert [name for name in trace.layers if costs[name, Engine.FP].multiplies] == ["conv1", "readout"]
    assert {shape.input_spikes for name, shape in trace.geometry.items() if "block" in name} == {15}


def run_counts_in_torch(model, images, head):
    """The network in plain torch. The gradient passes the rounding wherever half a spike more or less would count."""

    def compute_current(layer, x):
        current = F.conv2d(x, layer.weight, None, layer.synapse.stride, layer.synapse.padding)
        return F.batch_norm(current, None, None, layer.norm.weight, layer.norm.bias, training=True)

    def fire(current):
        clipped = current.clamp(0, 15)
        return clipped + ((clipped + 0.5).floor() - clipped).detach()

    x = F.max_pool2d(fire(compute_current(model.layers["conv1"], images)), 2)
    maps = []
    for block in list_blocks(model):
        skip = x if block.shortcut is None else compute_current(block.shortcut, x)
        x = fire(compute_current(block.conv2, fire(compute_current(block.conv1, x))) + skip)
        maps.append(x)
    cells = [F.adaptive_avg_pool2d(maps[number], 2).flatten(1) for number in (5, 3)]
    features = torch.cat(cells, 1) if head == "two-stages" else x.mean((2, 3))
    return F.linear(features, model.layers["readout"].weight, model.layers["readout"].bias)


@pytest.mark.slow
@pytest.mark.parametrize(("head", "size"), [("last-stage", 32), ("two-stages", 32), ("two-stages", 40)])
def test_the_gradients_of_counts_are_those_of_autograd(head, size):
    task, model = prepare("resnet18-counts", weights="random", head=head, size=size)
    model.double().train()
    inputs, targets = task.encode(draw_images(size)).double(), torch.arange(8) % 2
    ours = torch.autograd.grad(F.cross_entropy(model(inputs), targets), model.parameters())
    logits = run_counts_in_torch(model, inputs[0], head)
    theirs = torch.autograd.grad(F.cross_entropy(logits, targets), model.parameters())
    torch.testing.assert_close(ours, theirs)
    assert all(gradient.any() for gradient in ours)


@pytest.mark.slow
@pytest.mark.skipif(native.library() is None, reason="needs the compiled kernels")
@pytest.mark.parametrize("preset", ["resnet18", "resnet18-counts"])
def test_a_step_of_two_stages_is_one_kernel_call_and_trains_all_layers(preset, tmp_path):
    task, model = prepare(preset, weights=write_tiny_resnet18(tmp_path), head="two-stages")
    assert len(list_blocks(model)) == 6
    assert train_at_once(model.train().layers, task.encode(draw_images())) is not None
    trained = [parameter for group in task.optimizer(model).param_groups for parameter in group["params"]]
    assert sorted(map(id, trained)) == sorted(map(id, model.parameters()))


@pytest.mark.slow
@pytest.mark.parametrize(("size", "width", "features"), [(32, 1, 1536), (224, 1, 1536), (8, 1, 384), (32, 1.5, 576)])
def test_the_head_of_two_stages_is_small_enough_for_the_refit(size, width, features):
    changes = {"weights": "random", "data": "own", "classes": "a,b", "size": str(size), "width": str(width)}
    task = WORKLOAD.prepare(WORKLOAD.settings("resnet18-counts", changes), 0)
    model = task.build_model()
    assert model.layers["readout"].weight.shape == (2, features)
    assert task.sums().list_sizes(model)
    assert task.settings.estimate_footprint().parameters <= sum(x.numel() for x in model.parameters())


@pytest.mark.slow
def test_two_stages_with_binary_spikes_are_exported_to_nir():
    need("nir", "interop")
    task, model = prepare(weights="random", head="two-stages")
    inputs = task.encode(draw_images())
    with torch.no_grad():
        found = from_nir(to_nir(model, inputs.shape[2:]))(inputs)
        model.eval().set_precision("fp32")
        torch.testing.assert_close(found if found.dim() == 2 else found.mean(0), model(inputs), atol=0.02, rtol=0)


@pytest.mark.parametrize(("examples", "sizes"), [(9000, {191, 192}), (2400, {100}), (180, {30}), (33, {16, 17})])
def test_a_small_worker_takes_smaller_batches_of_equal_size(examples, sizes):
    settings = WORKLOAD.settings("resnet18-counts", {"weights": "random", "data": "own", "classes": "a,b"})
    batches = list(WORKLOAD.prepare(settings, 0)._divide_epoch(list(range(examples))))
    assert set(map(len, batches)) == sizes
    assert sorted(number for batch in batches for number in batch) == list(range(examples))
