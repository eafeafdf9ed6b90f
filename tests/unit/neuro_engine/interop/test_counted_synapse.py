"""Torch computes the layers of a module with its own forward method, and their counts are those of the engines."""

import copy

import pytest
import torch
from torch import nn
from torch.nn.utils import prune
from torch.utils.checkpoint import checkpoint

from neuro_engine.interop import call_counter, counted_synapse
from neuro_engine.interop.counted_synapse import count_synapses
from neuro_engine.kernels import native, reference
from neuro_engine.network import SpikingNetwork
from neuro_engine.trace import Engine, Trace

LAYERS = {
    "linear": (lambda: nn.Linear(21, 19), (8, 21)),
    "sequence": (lambda: nn.Linear(6, 4), (8, 3, 6)),
    "conv1d": (lambda: nn.Conv1d(2, 4, 3, padding=1), (8, 2, 6)),
    "conv2d": (lambda: nn.Conv2d(3, 5, 3, stride=2, padding=1), (8, 3, 7, 5)),
    "groups": (lambda: nn.Conv2d(4, 4, (3, 1), groups=2, dilation=2, bias=False), (8, 4, 6, 6)),
    "unbatched": (lambda: nn.Conv2d(8, 8, 1), (8, 3, 3)),
    "transposed": (lambda: nn.ConvTranspose2d(2, 4, 2, stride=2), (8, 2, 3, 3)),
    "frozen": (lambda: nn.Linear(6, 4).requires_grad_(False), (8, 6)),
}


def count(module, precision="fp16"):
    """A network with a counted copy of the module, and this copy."""
    module = copy.deepcopy(module)
    count_synapses(module)
    network = SpikingNetwork({"module": module})
    network.set_precision(precision)
    return network, module


def trace_calls(layer, shape, precision):
    """Calls with spikes, values and zeros, and two backward passes, the last of them after the recording."""
    (network, layer), trace, losses = count(layer, precision), Trace(), []
    torch.manual_seed(1)
    with network.recording(trace):
        for step in range(7):
            x = (torch.rand(shape) < 0.1 * step) * (torch.randn(shape) if step % 3 == 1 else torch.ones(shape))
            output = layer(x.requires_grad_(step > 1)).mul_(2)
            sizes = torch.tensor([0.0, 1e-9, 1.0])[torch.randint(3, output.shape)]  # float16 loses the small ones
            losses.append((output * sizes).sum())
        with torch.no_grad():
            layer(scratch := torch.ones(shape))
            scratch.zero_()
        sum(losses[:-1]).backward(retain_graph=True)
    losses[4].backward()
    return trace


@pytest.mark.slow
@pytest.mark.parametrize(("precision", "kept"), [("fp16", 1 << 18), ("fp32", 400)])
@pytest.mark.parametrize("name", LAYERS)
def test_the_counts_are_those_of_the_engines(name, precision, kept, monkeypatch) -> None:
    build, shape = LAYERS[name]
    monkeypatch.setattr(call_counter, "_MAX_KEPT", kept)
    counted = trace_calls(build(), shape, precision)
    monkeypatch.setattr(counted_synapse, "_ONLY_ON_ENGINES", (precision,))
    computed = trace_calls(build(), shape, precision)
    assert {engine: part for _, engine, part in counted} == {engine: part for _, engine, part in computed}
    assert counted.geometry == computed.geometry
    assert counted.count(counted.layers[0], Engine.BP).executed_ops > 0


def train_plainly(module, x):
    module(x).square().sum().backward()


def train_with_gradient_penalty(module, x):
    (gradient,) = torch.autograd.grad(module(x).square().sum(), x, create_graph=True)
    gradient.square().sum().backward()


def train_twice(module, x):
    train_plainly(module, x)
    for tensor in (x, *module.parameters()):
        tensor.data += 0.01 * tensor.grad
    train_plainly(module, x)


@pytest.mark.parametrize(
    ("train", "forward_passes", "backward_passes"),
    [
        (train_plainly, 1, 1),
        (train_twice, 2, 2),
        (train_with_gradient_penalty, 1, 2),
        (lambda module, x: checkpoint(module, x, use_reentrant=True).square().sum().backward(), 2, 1),
        (lambda module, x: checkpoint(module, x, use_reentrant=False).square().sum().backward(), 2, 1),
    ],
)
@pytest.mark.parametrize("counts", [False, True])
def test_gradients_have_the_bits_of_torch(train, forward_passes, backward_passes, counts) -> None:
    torch.manual_seed(0)
    plain, x = nn.Sequential(nn.Linear(6, 5), nn.Tanh(), nn.Linear(5, 4)), torch.randn(3, 6)
    plain[0].register_forward_hook(lambda _layer, _inputs, output: output * 3)
    plain[2].register_full_backward_hook(lambda _layer, gradients, _: (gradients[0].clamp(-0.1, 0.1),))
    (network, module), trace = count(plain), Trace()
    for each in (plain, module):
        prune.l1_unstructured(each[0], "weight", 0.5)
    with network.recording(trace if counts else None):
        for each in (plain, module):
            train(each, x.clone().requires_grad_())
    assert all(torch.equal(a.grad, b.grad) for a, b in zip(plain.parameters(), module.parameters(), strict=True))
    operations = [trace.count("module.0.on_engines", engine).dense_ops for engine in (Engine.FP, Engine.WG)]
    assert operations == [3 * 6 * 5 * passes * counts for passes in (forward_passes, backward_passes)]


def test_stochastic_rounding_reaches_the_layers() -> None:
    torch.manual_seed(0)
    _, layer = count(nn.Linear(6, 4), "fp16-stochastic")
    assert not torch.equal(layer(torch.ones(2, 6)), layer(torch.ones(2, 6)))


@pytest.mark.skipif(native.library() is None, reason="no kernels for this machine and no compiler")
@pytest.mark.parametrize(("channels", "area"), [(1, 1), (19, 1), (3, 35), (32, 16)])
def test_the_kernel_counts_as_its_reference(channels, area) -> None:
    torch.manual_seed(0)
    spikes, others = [0.0, -0.0, 2.0**-25, 6e-8, 1.0, 1 - 2.0**-12, 1 + 2.0**-11], [2e-6, 1.001, -1.0, float("nan")]
    choices = [spikes, *([0.0, other] for other in others)]
    tensors = [torch.tensor(values)[torch.randint(len(values), (9, area, channels))].mT for values in choices]
    counts, graded = native.count_planes(tensors, channels, area, 2.0**-25)
    expected = reference.count_planes(tensors, channels, area, 2.0**-25)
    assert torch.equal(counts, expected[0])
    assert graded == expected[1] == [False, True, True, True, True]
    for wrong in ([], [tensors[0].half()], [tensors[0], tensors[1][1:]]):
        with pytest.raises(ValueError, match="expected float32"):
            native.count_planes(wrong, channels, area, 0.0)
