"""The networks that have names."""

import re
from dataclasses import replace
from pathlib import Path

import pytest
import torch
from torch.nn.functional import cross_entropy

from neuro_engine.calibration import calibrate
from neuro_engine.chip import Chip
from neuro_engine.core_group import CoreGroup
from neuro_engine.cost.networks import NetworkShape, network
from neuro_engine.models import BuildOptions, backbone_names, build, build_classifier, find_backbone
from neuro_engine.trace import Trace

PAGE = Path(__file__).parents[4] / "docs/engine.md"


def weights(model):
    return [layer.weight.numel() for _, layer in model.engine_layers() if hasattr(layer, "weight")]


@pytest.mark.slow
@pytest.mark.parametrize("name", backbone_names())
def test_the_page_has_the_counted_layers_and_parameters(name):
    model = build(name, classes=10)
    row = re.search(rf"^\| `{name}` \|.*$", PAGE.read_text(), re.MULTILINE)
    assert row, f"no row for {name} in {PAGE.name}"
    cells = [cell.strip() for cell in row[0].split("|")]
    assert cells[4:6] == [str(len(weights(model))), f"{sum(p.numel() for p in model.parameters()):,}"]


@pytest.mark.slow
@pytest.mark.parametrize("name", ["conv3", "vgg9", "sew_resnet18_cifar", "nmnist_conv"])
def test_the_shape_for_the_cost_model_is_that_of_the_network_that_trains(name):
    model, spec, trace, shape = build(name, classes=10), find_backbone(name).input, Trace(), network(name)
    first = next(iter(shape.layers.values()))
    inputs = torch.zeros(1, spec.channels, spec.size, spec.size).expand(first.steps, -1, -1, -1, -1)
    with torch.no_grad(), model.recording(trace):
        model(inputs if first.static else inputs.contiguous())
    traced = NetworkShape.of_trace(trace)
    assert {key: replace(layer, sources=()) for key, layer in shape.layers.items()} == {
        key: replace(layer, sources=()) for key, layer in traced.layers.items()
    }
    assert (shape.values, shape.readouts) == (traced.values, traced.readouts)


@pytest.mark.parametrize(
    ("short", "trained", "profiled"),
    [("nmnist", "nmnist_conv", "nmnist_fc"), ("sew_resnet18", "sew_resnet18_cifar", "sew_resnet18_imagenet")],
)
def test_a_short_name_keeps_both_meanings(short, trained, profiled):
    assert find_backbone(short).name == trained
    assert network(short).layers == network(profiled).layers != network(trained).layers
    assert f"({profiled}; workload.model={short} is {trained})" in network(short).description


@pytest.mark.slow
def test_vgg11_has_the_weights_that_the_cost_model_knows():
    assert weights(build("vgg11", classes=10)) == [layer.weights for layer in network("vgg11").layers.values()]


@pytest.mark.slow
@pytest.mark.parametrize("name", ["vgg9", "vgg11", "sew_resnet18", "dvs_gesture", "nmnist", "transformer"])
@pytest.mark.parametrize("norm", ["weight", "batch"])
def test_each_network_trains_and_its_operations_are_counted(name, norm):
    torch.manual_seed(0)
    model = build(name, classes=3, side=32, norm=norm)
    inputs = torch.randn(2, 2, find_backbone(name).input.channels, 32, 32)
    rates = calibrate(model, inputs)
    assert min(rates.values()) > 0, "a layer never fires"
    group = CoreGroup(model, Chip.load("core20_28nm"), precision="fp32")
    step = group.train_step(inputs, torch.tensor([0, 2]), cross_entropy, torch.optim.SGD(model.parameters(), lr=0.01))
    assert set(step.trace.layers) == {layer for layer, _ in model.engine_layers()}


def test_a_wrong_name_lists_the_right_ones():
    with pytest.raises(ValueError, match="no network named 'vgg'; choose one of conv3, conv3_fc, vgg9, vgg11"):
        build("vgg", classes=10)


def test_an_input_that_is_too_small_is_refused():
    with pytest.raises(ValueError, match="vgg11: expected an input of at least 32 rows"):
        build("vgg11", classes=10, side=16)


@pytest.mark.slow
def test_half_the_width_has_a_quarter_of_the_hidden_weights():
    whole, half = (weights(build("sew_resnet18", classes=10, width=width)) for width in (1.0, 0.5))
    assert [a / b for a, b in zip(whole, half, strict=True)] == [2, *[4] * 19, 2]


@pytest.mark.slow
def test_a_batch_in_parts_has_the_update_and_the_operations_of_the_whole():
    found = []
    for micro_batch in (0, 2):
        torch.manual_seed(0)
        model, inputs = build("vgg9", classes=5, side=8, width=0.1).double(), torch.randn(2, 5, 3, 8, 8).double()
        calibrate(model, inputs)
        group = CoreGroup(model, Chip.load("core20_28nm"), precision="fp32")
        group.micro_batch = micro_batch
        step = group.train_step(inputs, torch.arange(5), cross_entropy, torch.optim.SGD(model.parameters(), lr=0.1))
        assert (step.trace.steps, step.trace.samples) == (3 if micro_batch else 1, 5)
        found.append((step.loss, step.outputs, model.state_dict(), [count.executed_ops for *_, count in step.trace]))
    torch.testing.assert_close(*found)


@pytest.mark.parametrize(("option", "value"), [("neuron", "relu"), ("reset", "soft"), ("detach_reset", False)])
def test_the_transformer_refuses_options_that_it_would_ignore(option, value):
    with pytest.raises(ValueError, match=f"does not take {option}={value!r}"):
        build_classifier("transformer", 3, options=BuildOptions(**{option: value}))
