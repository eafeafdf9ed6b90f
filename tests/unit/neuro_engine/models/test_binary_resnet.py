"""`spiking_resnet18` is one network for training and for the cost model, and its convolutions get binary spikes."""

from dataclasses import replace

import pytest
import torch
import torch.nn.functional as F
from support.common import need

from neuro_engine.calibration import calibrate
from neuro_engine.chip import Chip
from neuro_engine.core_group import CoreGroup
from neuro_engine.cost.networks import network
from neuro_engine.engines import dispatch
from neuro_engine.layers import BinaryResidual, SpikingConv2d
from neuro_engine.models import BuildOptions, build_backbone, build_classifier
from neuro_engine.network import SpikingNetwork
from neuro_engine.neuron import LIF
from neuro_engine.trace import Engine, Trace

STEPS, LABELS = 4, torch.tensor([0, 1, 2, 0, 1, 2])


def build_resnet(size=32, width=0.125, norm="batch"):
    torch.manual_seed(0)
    options = BuildOptions(width=width, norm=norm, leak=1.0, reset="soft", detach_reset=False)
    return build_classifier("spiking_resnet18", 3, size=size, options=options)


def draw_images(size=32):
    images = torch.randn(len(LABELS), 3, size, size, generator=torch.Generator().manual_seed(1))
    return images.expand(STEPS, *images.shape)


def fire(current):
    """Neurons without a leak and with a soft reset. The ramp's derivative is the triangle."""
    membrane, spikes = 0, []
    for now in current:
        membrane = membrane + now
        above = (membrane - 1).clamp(-1, 1)
        ramp = above - above * above.abs() / 2
        fired = (membrane >= 1).to(now.dtype)
        spikes.append(fired + (ramp - ramp.detach()))
        membrane = membrane - spikes[-1]
    return torch.stack(spikes)


def run_textbook_resnet(weights, x):
    """The ResNet-18 in plain torch. All its kernels are whole: the taps that ours lacks are 7."""

    def convolve(name, x, kernel, stride=1):
        weight = weights[f"layers.{name}.weight"]
        if (missing := kernel - weight.shape[2]) > 0:
            weight = F.pad(weight, (1, missing - 1) * 2, value=7.0)
        current = F.conv2d(x.flatten(0, 1), weight, None, stride, kernel // 2)
        gain, bias = (weights[f"layers.{name}.norm.{key}"] for key in ("weight", "bias"))
        return F.batch_norm(current, None, None, gain, bias, training=True).unflatten(0, (STEPS, -1))

    x = F.max_pool2d(fire(convolve("conv1", x, 7, 2)).flatten(0, 1), 2).unflatten(0, (STEPS, -1))
    for number in range(1, 9):
        stride = 2 if number in (3, 5, 7) else 1
        inner = fire(convolve(f"block{number}.conv1", x, 3, stride))
        skip = x if stride == 1 else convolve(f"block{number}.shortcut", x, 1, stride)
        x = fire(convolve(f"block{number}.conv2", inner, 3) + skip)
    return F.linear(x.mean((0, 3, 4)), weights["layers.readout.weight"], weights["layers.readout.bias"])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("dtype", "size", "width", "tolerance"),
    [(torch.float64, 32, 0.125, 1e-9), (torch.float64, 44, 0.0625, 1e-9), (torch.float32, 32, 0.125, 1e-4)],
    ids=["trimmed kernels", "whole kernels", "native kernels"],
)
def test_the_gradients_equal_those_of_autograd(dtype, size, width, tolerance):
    model, images = build_resnet(size, width).to(dtype), draw_images(size)
    weights = {name: x.detach().double().requires_grad_() for name, x in model.named_parameters()}
    expected = run_textbook_resnet(weights, images.double())
    F.cross_entropy(expected, LABELS).backward()
    logits = model(images[0].to(dtype).expand(images.shape))
    F.cross_entropy(logits, LABELS).backward()
    torch.testing.assert_close(logits.double(), expected, atol=tolerance, rtol=0)
    for name, parameter in model.named_parameters():
        wanted = weights[name].grad
        assert (parameter.grad - wanted).norm() < tolerance * wanted.norm(), name


def test_in_fp16_a_block_has_the_gradients_of_fp32():
    """A rounded membrane may fire otherwise. That would spread through further layers, so the body has only one."""
    torch.manual_seed(0)
    options = {"norm": "batch", "neuron": LIF(1.0, reset="soft", detach_reset=False)}
    block = BinaryResidual([SpikingConv2d(32, 64, 3, 2, 1, **options)], SpikingConv2d(32, 64, 1, 2, **options))
    found = []
    spikes, errors = (torch.rand(STEPS, 4, 32, 8, 8) < 0.3).float(), torch.randn(STEPS, 4, 64, 4, 4)
    for precision in ("fp32", "fp16"):
        x, one_block = spikes.clone().requires_grad_(), SpikingNetwork({"block": block})
        one_block.set_precision(precision)
        found.append(torch.autograd.grad((one_block(x) * errors).sum(), [x, *block.parameters()]))
    for exact, rounded in zip(*found, strict=True):
        assert (rounded - exact).norm() < 0.05 * exact.norm()


@pytest.mark.slow
def test_each_convolution_but_the_first_gets_binary_spikes(monkeypatch):
    model, inputs, compute_current = build_resnet(), [], dispatch.current

    def record(operand, *arguments, **options):
        inputs.append(operand.dense(torch.float32).unique().tolist())
        return compute_current(operand, *arguments, **options)

    monkeypatch.setattr(dispatch, "current", record)
    model.layers.register_forward_hook(lambda *_: None)  # the layers then run one by one, where `record` sees them
    group = CoreGroup(model, Chip.load("vcu128_x5"))
    step = group.train_step(draw_images(), LABELS, F.cross_entropy, torch.optim.SGD(model.parameters(), 0.01))
    assert step.applied
    assert inputs[1:20] == [[0.0, 1.0]] * 19
    for engine in (Engine.FP, Engine.WG):
        multiplying = [name for name in step.trace.layers if step.trace.count(name, engine).multiplies]
        assert multiplying == ["conv1", "readout"]
    assert len(step.trace.layers) == 21


@pytest.mark.slow
def test_with_the_weight_norm_calibration_makes_all_layers_fire():
    model, trace = build_resnet(norm="weight"), Trace()
    calibrate(model, draw_images())
    with model.recording(trace):
        model(draw_images())
    assert min(trace.spike_rate(name) for name in trace.layers if "conv" in name) > 0.01


@pytest.mark.slow
def test_the_cost_model_has_the_network_that_trains():
    model = build_classifier("spiking_resnet18", 1000, options=BuildOptions(norm="batch")).eval()
    trace, shape = Trace(), network("spiking_resnet18")
    with torch.no_grad(), model.recording(trace):
        model(torch.zeros(STEPS, 1, 3, 224, 224))
    trained = [trace.geometry[name] for name, _ in model.engine_layers()]
    assert trained == [replace(layer, sources=()) for layer in shape.layers.values()]
    assert sum(p.numel() for p in model.parameters()) == sum(map(shape.parameters, shape.layers)) == 11_689_512


def test_only_a_classifier_trims_its_kernels():
    def list_kernels(model):
        return [layer.weight.shape[2] for name, layer in model.named_modules() if ".conv" in name[-6:]][-4:]

    assert list_kernels(build_resnet(32)) == [2, 1, 1, 1]
    assert list_kernels(build_resnet(64)) == [3, 3, 3, 3]
    assert list_kernels(build_backbone("spiking_resnet18", size=32, options=BuildOptions(width=0.125))) == [3, 3, 3, 3]


def test_branches_of_different_shapes_are_refused():
    with pytest.raises(ValueError, match=r"expected a skip like its current \(2, 1, 4, 3, 3\), got \(2, 1, 4, 5, 5\)"):
        BinaryResidual([SpikingConv2d(4, 4, 3)])(torch.zeros(2, 1, 4, 5, 5))


@pytest.mark.slow
def test_its_nir_graph_computes_the_same():
    need("nir", "interop")
    from neuro_engine.nir_io import from_nir, to_nir

    model, images = build_resnet().double(), draw_images().double()
    with torch.no_grad():
        for _ in range(20):  # the running statistics approach those of the batch
            model(images)
        expected = model.eval()(images)
        assert expected.std(0).min() > 0
        torch.testing.assert_close(from_nir(to_nir(model, (3, 32, 32))).double()(images), expected)
