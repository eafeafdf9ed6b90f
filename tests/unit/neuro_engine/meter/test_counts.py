"""The meter counts a product as the engines do, in whichever form a module calls it, and changes no bit."""

import copy
from dataclasses import replace

import pytest
import torch
import torch.nn.functional as F
from support.own_networks import count_flop_operations
from torch import nn
from torch.nn.utils import prune
from torch.nn.utils.rnn import pack_padded_sequence
from torch.utils.checkpoint import checkpoint

from neuro_engine.engines.forward import LayerSpec
from neuro_engine.engines.function import run_synapse
from neuro_engine.interop.convert_layers import PendingSynapse, build_current_layer
from neuro_engine.kernels import native, reference
from neuro_engine.meter import counters
from neuro_engine.meter.coverage import Coverage
from neuro_engine.meter.step import record_module
from neuro_engine.neuron import LIF
from neuro_engine.precision import FP16, FP16_STOCHASTIC, FP32
from neuro_engine.trace import Engine, TensorClass, Trace

LAYERS = {
    "linear": (lambda: nn.Linear(21, 19), (8, 21)),
    "conv1d": (lambda: nn.Conv1d(2, 4, 3, padding=1), (8, 2, 6)),
    "conv2d": (lambda: nn.Conv2d(3, 5, 3, stride=2, padding=1), (8, 3, 7, 5)),
    "same": (lambda: nn.Conv2d(3, 5, (3, 5), padding="same"), (8, 3, 7, 5)),
    "groups": (lambda: nn.Conv2d(4, 4, (3, 1), groups=2, dilation=2, bias=False), (8, 4, 6, 6)),
    "transposed": (lambda: nn.ConvTranspose2d(2, 4, 3, stride=2, padding=1), (8, 2, 3, 3)),
    "frozen": (lambda: nn.Linear(6, 4).requires_grad_(False), (8, 6)),
}


class Calling(nn.Module):
    """Calls a function with its input and its parts."""

    def __init__(self, function, *parts):
        super().__init__()
        self.function, self.count = function, len(parts)
        for number, part in enumerate(parts):
            setattr(self, f"part{number}", nn.Parameter(part) if torch.is_tensor(part) else part)

    def forward(self, x):
        return self.function(x, *(getattr(self, f"part{number}") for number in range(self.count)))


def record(module, work, precision=FP32):
    trace, coverage = Trace(), Coverage()
    with record_module(module, trace, coverage, precision):
        work()
    return trace, coverage


def sum_operations(trace):
    """Dense and executed operations of each engine."""
    engines = Engine.FP, Engine.BP, Engine.WG
    counts = [[trace.count(layer, engine) for layer in trace.layers] for engine in engines]
    return [(sum(x.dense_ops for x in own), sum(x.executed_ops for x in own)) for own in counts]


@pytest.mark.parametrize(("precision", "kept", "analog"), [(FP16, 1 << 18, False), (FP32, 400, True)])
@pytest.mark.parametrize("name", LAYERS)
def test_calls_count_as_the_time_steps_of_the_engines(name, precision, kept, analog, monkeypatch) -> None:
    monkeypatch.setattr(counters, "MAX_KEPT", kept)
    torch.manual_seed(0)
    build, shape = LAYERS[name]
    layer = build()
    x = ((torch.rand(5, *shape) < 0.3) * (torch.randn(5, *shape) if analog else 1.0)).requires_grad_()
    module = Calling(lambda x, layer: torch.stack([layer(frame).mul_(1) for frame in x]), layer)
    output = module(x)
    gradient = torch.tensor([0.0, 1e-9, 1.0])[torch.randint(3, output.shape)]  # float16 loses the small ones
    metered, _ = record(module, lambda: module(x).backward(gradient), precision)

    converted, engines = build_current_layer(PendingSynapse("", layer)).layer, Trace()
    spec = LayerSpec("part0", converted.synapse, LIF(), None, analog, engines, precision)
    weight = converted.weight.requires_grad_(layer.weight.requires_grad)
    current = run_synapse(x.unsqueeze(3) if name == "conv1d" else x, weight, None, spec)
    current.backward(gradient.view(current.shape))

    assert sum_operations(metered) == sum_operations(engines)
    assert sum_operations(metered)[1][1] > 0
    for _, engine, expected in engines:
        count = metered.count("part0", engine)
        assert count.multiplies == expected.multiplies
        assert {kind: count.reads[kind] for kind in expected.reads} == expected.reads
        assert {kind: count.writes[kind] for kind in expected.writes} == expected.writes
    assert replace(metered.geometry["part0"], steps=5) == engines.geometry["part0"]


FORMS = {
    "keywords": lambda x, w: F.linear(input=x, weight=w.T),
    "operator": lambda x, w: x @ w,
    "weights first": lambda x, w: (w.T @ x.mT).mT,
    "mm": lambda x, w: x.flatten(0, 1).mm(w).view(3, 4, 5),
    "addmm": lambda x, w: torch.addmm(torch.ones(5), mat1=x.flatten(0, 1), mat2=w).view(3, 4, 5),
    "expanded weights": lambda x, w: torch.bmm(x, w.expand(3, 6, 5)),
    "einsum": lambda x, w: torch.einsum("io,...i->o...", w, x).movedim(0, -1).mul_(1),
    "implicit einsum": lambda x, w: torch.einsum("abi,ic", [x, w]),
    "tensordot": lambda x, w: torch.tensordot(w, x, ([0], [2])).movedim(0, -1),
    "convolution": lambda x, w: F.conv1d(x.mT, w.T.unsqueeze(2)).mT,
    "volume": lambda x, w: F.conv3d(x.movedim(2, 0)[None, :, None], w.T[..., None, None, None])[0, :, 0].movedim(0, 2),
}


@pytest.mark.parametrize("form", FORMS)
def test_each_form_of_a_product_has_the_same_counts(form) -> None:
    torch.manual_seed(0)
    x, weight = (torch.rand(3, 4, 6) < 0.4).float().requires_grad_(), torch.randn(6, 5)
    gradient = (torch.rand(3, 4, 5) < 0.5).float()
    module = Calling(FORMS[form], weight)
    trace, coverage = record(module, lambda: module(x).backward(gradient))
    pairs = int((x.sum(2) * gradient.sum(2)).sum())
    assert sum_operations(trace) == [(360, 5 * int(x.sum())), (360, 6 * int(gradient.sum())), (360, pairs)]
    assert (trace.layers, trace.geometry["part0"].weights, coverage.list_missing()) == (("part0",), 30, [])


def run_packed(x, lstm):
    return lstm(pack_padded_sequence(x, torch.tensor([5, 4, 2])))[1][0]


COMPOSITES = {
    "LSTM": (lambda x, layer: layer(x)[0], lambda: nn.LSTM(8, 6, 2, bidirectional=True), 15 * 2 * 24 * (14 + 18)),
    "packed": (run_packed, lambda: nn.LSTM(8, 6, bias=False), 11 * 24 * 14),
    "GRU": (lambda x, layer: layer(x)[1], lambda: nn.GRU(8, 6, batch_first=True), 15 * 18 * 14),
    "RNN": (lambda x, layer: layer(x)[0], lambda: nn.RNN(8, 6, nonlinearity="relu"), 15 * 6 * 14),
    "cell": (lambda x, layer: layer(x[0]), lambda: nn.GRUCell(8, 6), 3 * 18 * 14),
    "heads": (lambda x, layer: layer(x, x, x)[0], lambda: nn.MultiheadAttention(8, 2, 0.5), 15 * (4 * 64 + 2 * 40)),
    "attention": (
        lambda x, layer: F.scaled_dot_product_attention(layer(x), x, x, is_causal=True),
        lambda: nn.Linear(8, 8),
        15 * (64 + 2 * 24),
    ),
    "bilinear": (lambda x, layer: layer(x, x), lambda: nn.Bilinear(8, 8, 2), 15 * (128 + 16)),
    "three operands": (
        lambda x, w: torch.einsum("tbi,io,tco->tbc", x, w, x),
        lambda: torch.randn(8, 8),
        15 * (64 + 24),
    ),
}


@pytest.mark.parametrize("name", COMPOSITES)
def test_products_within_one_function_of_torch_are_counted(name) -> None:
    function, build, operations = COMPOSITES[name]
    plain, x = Calling(function, build()), torch.randn(5, 3, 8, requires_grad=True)
    module = copy.deepcopy(plain)

    def train(each):
        torch.manual_seed(0)
        each(x).square().sum().backward()

    trace, coverage = record(module, lambda: train(module))
    train(plain)
    assert all(torch.equal(a.grad, b.grad) for a, b in zip(plain.parameters(), module.parameters(), strict=True))
    forward, backward, weights = sum_operations(trace)
    assert forward[0] == weights[0] == operations
    assert 0 < backward[1] <= operations
    assert (coverage.counted_share, coverage.list_missing()) == (1, [])


@pytest.mark.filterwarnings("ignore:.*torch.jit")
def test_what_torchscript_hides_is_named_with_its_share() -> None:
    module = nn.Sequential(nn.Linear(6, 8), torch.jit.trace(nn.Linear(8, 2), torch.ones(1, 8)), nn.LayerNorm(2))
    x = torch.randn(3, 6)
    trace, coverage = record(module, lambda: module(x))
    assert (trace.layers, coverage.list_missing()) == (("0",), ["1", "2"])
    assert coverage.counted_share == sum_operations(trace)[0][0] / count_flop_operations(module, x) == 0.75


def test_a_product_within_an_autograd_function_gets_its_gradient() -> None:
    class Product(torch.autograd.Function):
        @staticmethod
        def forward(ctx, x, weight):
            ctx.save_for_backward(x)
            return x.mm(weight)

        @staticmethod
        def backward(ctx, gradient):
            return None, ctx.saved_tensors[0].T @ gradient

    module = Calling(lambda x, weight: 2 * Product.apply(x, weight), torch.ones(6, 5))
    trace, _ = record(module, lambda: module(torch.rand(3, 6)).sum().backward())
    assert sum_operations(trace) == [(90, 90), (0, 0), (90, 90)]


@pytest.mark.parametrize("form", ["calls", "time first", "batch first"])
def test_an_input_that_never_changes_is_computed_once(form) -> None:
    def forward(x, layer):
        if form == "calls":
            currents = [layer(x) for _ in range(4)]
        else:
            axis = int(form == "batch first")
            currents = layer(torch.stack([x] * 4, axis)).unbind(axis)
        return sum(current + (current > 0).float() for current in currents)

    module = Calling(forward, nn.Linear(6, 5))
    trace, _ = record(module, lambda: module(torch.rand(3, 6)).sum().backward())
    assert sum_operations(trace) == [(90, 90), (0, 0), (90, 90)]
    assert (trace.geometry["part0"].static, trace.geometry["part0"].steps) == (True, 4)
    assert trace.count("part0", Engine.FP).writes[TensorClass.SPIKES].elements == 4 * 3 * 5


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
def test_gradients_have_the_bits_of_torch(train, forward_passes, backward_passes) -> None:
    torch.manual_seed(0)
    plain, x = nn.Sequential(nn.Linear(6, 5), nn.Tanh(), nn.Linear(5, 4)), torch.randn(3, 6)
    plain[0].register_forward_hook(lambda _layer, _inputs, output: output * 3)
    plain[2].register_full_backward_hook(lambda _layer, gradients, _: (gradients[0].clamp(-0.1, 0.1),))
    module = copy.deepcopy(plain)
    for each in (plain, module):
        prune.l1_unstructured(each[0], "weight", 0.5)
    train(plain, x.clone().requires_grad_())
    trace, _ = record(module, lambda: train(module, x.clone().requires_grad_()))
    assert all(torch.equal(a.grad, b.grad) for a, b in zip(plain.parameters(), module.parameters(), strict=True))
    operations = [trace.count("0", engine).dense_ops for engine in (Engine.FP, Engine.WG)]
    assert operations == [3 * 6 * 5 * passes for passes in (forward_passes, backward_passes)]


@pytest.mark.parametrize("name", LAYERS)
def test_stochastic_rounding_reaches_the_layers(name) -> None:
    torch.manual_seed(0)
    build, shape = LAYERS[name]
    layer, x, outputs = build(), torch.rand(shape), []
    trace, _ = record(layer, lambda: outputs.extend([layer(x), layer(x)]), FP16_STOCHASTIC)
    assert not torch.equal(*outputs)
    torch.testing.assert_close(outputs[0], layer(x), atol=3e-3, rtol=0)
    assert sum_operations(trace)[0][0] == 2 * count_flop_operations(layer, x)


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
