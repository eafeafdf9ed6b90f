"""The kernels for GPUs against the C kernels. Without a GPU, Triton's interpreter runs them."""

import os
import subprocess
import sys
import weakref
from itertools import product
from pathlib import Path

import pytest
import torch

from neuro_engine.kernels import choice, native, reference
from neuro_engine.layers import Flatten, MaxPool2d, SpikingConv2d, SpikingLinear
from neuro_engine.network import SpikingNetwork
from neuro_engine.neuron import LIF
from neuro_engine.spike_units import rounding_neuron
from neuro_engine.surrogate import Surrogate
from neuro_engine.trace import Trace

triton = pytest.importorskip("triton", reason="triton is not installed: it comes with the extra dev")
fused = pytest.importorskip("neuro_engine.kernels.fused")

INTERPRETED = os.environ.get("TRITON_INTERPRET") == "1"
DEVICE = "cpu" if INTERPRETED else "cuda"
if not INTERPRETED:
    torch.backends.cudnn.conv.fp32_precision = "ieee"  # torch's default for GPUs is TF32
ROUNDS_TWICE = INTERPRETED and tuple(map(int, triton.__version__.split(".")[:2])) < (3, 9)
pytestmark = pytest.mark.skipif(native.library() is None, reason="no kernels for this machine and no compiler")
same_bits = pytest.mark.skipif(ROUNDS_TWICE, reason="the interpreter of triton before 3.9 rounds an fma twice")

NEURONS = [LIF(0.9, 0.7, 1.0, *reset) for reset in product(("hard", "soft", "none"), (True, False))]
SURROGATES = [Surrogate(name, 0.8, 0.7) for name in ("rectangle", "triangle", "atan", "fast_sigmoid")]
STEPS, BATCH = 3, 2


def _there(*tensors):
    return [None if x is None else x.to(DEVICE) for x in tensors]


def _equal(found, wanted):
    return torch.equal(found.cpu(), wanted)


def _map(seed, images, channels, dtype):
    x = torch.randn((images, channels, 3, 5), generator=torch.Generator().manual_seed(seed)) * 1.5
    return x.to(dtype).contiguous(memory_format=torch.channels_last)


@pytest.mark.drill
@pytest.mark.slow
@same_bits
@pytest.mark.parametrize("surrogate", SURROGATES, ids=lambda surrogate: surrogate.name)
@pytest.mark.parametrize("neuron", NEURONS, ids=lambda neuron: f"{neuron.reset}-{neuron.detach_reset}")
def test_neurons_have_the_bits_of_the_c_kernels(neuron, surrogate):
    for seed, (dtype, constant) in enumerate(product((torch.float16, torch.float32), (False, True))):
        channels = (48, 3)[seed // 2]
        current = _map(seed, BATCH if constant else STEPS * BATCH, channels, dtype)
        wanted = native.neuron_forward(current, STEPS, neuron, surrogate, dtype, constant=constant)
        found = fused.neuron_forward(*_there(current), STEPS, neuron, surrogate, dtype, constant=constant)
        assert all(map(_equal, found, wanted))
        grad = _map(seed + 9, STEPS * BATCH, channels, dtype)
        operands = grad, wanted[1]
        wanted = native.neuron_backward(*operands, STEPS, neuron, surrogate, constant=constant, current=current)
        operands, (current,) = _there(*operands), _there(current)
        found = fused.neuron_backward(*operands, STEPS, neuron, surrogate, constant=constant, current=current)
        assert _equal(found[0], wanted[0])
        assert _equal(found[2], wanted[2])
        torch.testing.assert_close(found[1].cpu(), wanted[1], rtol=1e-5, atol=1e-4)  # added in another order


@pytest.mark.slow
@same_bits
@pytest.mark.parametrize(
    ("neuron", "surrogate", "steps"),
    [
        (rounding_neuron(255), Surrogate("rectangle", 1.0), 1),
        (LIF(0.9, 0.7, 0.6, "soft", False, reset_by=0.3, max_spikes=7), SURROGATES[1], STEPS),
    ],
    ids=["rounding", "leaky"],
)
@pytest.mark.parametrize("dtype", [torch.float16, torch.float32])
def test_integer_spikes_have_the_bits_of_the_c_kernels(neuron, surrogate, steps, dtype):
    current, grad = (_map(seed, steps * BATCH, 24, dtype) for seed in range(2))
    current *= neuron.max_spikes * neuron.drop / 2
    current[0, :4, 0, 0] = torch.tensor([0.5, 1.0, 1.5, 2.0])  # on a threshold, and midway between two
    neurons = steps, neuron, surrogate
    wanted = native.neuron_forward(current, *neurons, dtype)
    assert {0, 1, neuron.max_spikes} <= set(wanted[0].unique().tolist())
    found = fused.neuron_forward(*_there(current), *neurons, dtype)
    assert all(map(_equal, found, wanted))
    bits, counts = fused.pack(found[0])
    assert bits is None
    assert _equal(counts, reference.count_nonzeros(wanted[0]))
    grad_current = native.neuron_backward(grad, wanted[1], *neurons)[0]
    assert _equal(fused.neuron_backward(*_there(grad, wanted[1]), *neurons)[0], grad_current)
    operands = _there(grad, current, torch.ones(24), torch.zeros(24))
    assert _equal(fused.neuron_backward_again(*operands, *neurons)[0], grad_current)


@pytest.mark.slow
@pytest.mark.parametrize("constant", [False, True])
def test_neurons_normalise_their_current(constant):
    generator = torch.Generator().manual_seed(0)
    current = torch.randint(-24, 41, (4, 70, 3, 2), generator=generator) / 16  # exact, however it is rounded
    scale, shift = torch.randint(1, 5, (70,), generator=generator) / 2, torch.arange(70) / 64
    arguments = 2, LIF(), SURROGATES[1], torch.float16
    wanted = native.neuron_forward(current, *arguments, constant=constant, scale=scale, shift=shift)
    current, scale, shift = _there(current, scale, shift)
    found = fused.neuron_forward(current, *arguments, constant=constant, scale=scale, shift=shift)
    assert all(map(_equal, found, wanted))
    wanted = native.neuron_forward(
        current.cpu(), *arguments, constant=constant, scale=torch.ones(70), shift=shift.cpu()
    )
    found = fused.neuron_forward(current, *arguments, constant=constant, shift=shift)
    assert all(map(_equal, found, wanted))


@pytest.mark.slow
@pytest.mark.parametrize("constant", [False, True])
@pytest.mark.parametrize("neuron", NEURONS[1::2], ids=lambda neuron: neuron.reset)
def test_membranes_computed_again_are_the_same(neuron, constant):
    current, grad = _there(
        _map(0, BATCH if constant else STEPS * BATCH, 20, torch.float16), _map(1, 6, 20, torch.float16)
    )
    factors = _there(torch.linspace(0.5, 1.5, 20), torch.linspace(-1, 1, 20))
    neurons = STEPS, neuron, SURROGATES[2]
    normal = dict(zip(("scale", "shift"), factors, strict=True))
    spikes, membrane, _ = fused.neuron_forward(current, *neurons, current.dtype, constant=constant, **normal)
    found = fused.neuron_forward(current, *neurons, current.dtype, constant=constant, **normal, keep=False)
    assert torch.equal(found[0], spikes)
    assert found[1] is None
    wanted = fused.neuron_backward(grad, membrane, *neurons, constant=constant, current=current)
    found = fused.neuron_backward_again(grad, current, *factors, *neurons, constant=constant)
    assert all(map(torch.equal, found, wanted))


@pytest.mark.parametrize("shape", [(4, 13, 3, 5), (2, 1), (3, 1100), (0, 4)])
def test_spikes_become_bits_and_spikes_again(shape):
    x = (torch.rand(shape, generator=torch.Generator().manual_seed(0)) < 0.3).half()
    (there,) = _there(x)
    spikes, counts = fused.pack(there, known=True)
    assert _equal(counts, reference.count_nonzeros(x))
    assert _equal(fused.unpack(spikes, torch.float32), x.float())
    assert fused.pack(there)[0] is None  # nobody said that these are spikes


@pytest.mark.slow
def test_the_bits_of_neurons_are_known_until_their_map_changes():
    (current,) = _there(_map(0, 4, 20, torch.float16))
    made, _, _ = fused.neuron_forward(current, 2, LIF(), SURROGATES[0], torch.float16)
    spikes, counts = fused.pack(made.unflatten(0, (2, 2)).flatten(0, 1))
    assert _equal(fused.unpack(spikes, torch.float16), made.cpu())
    assert _equal(counts, reference.count_nonzeros(made.cpu()))
    assert fused.pack(made[:2])[0] is None
    made.mul_(2)
    assert fused.pack(made)[0] is None


def test_bits_live_as_long_as_their_map(monkeypatch):
    monkeypatch.setattr("neuro_engine.kernels.fused.neuron.run", lambda *_, **__: None)  # the interpreter keeps more
    (current,) = _there(_map(0, 4, 20, torch.float16))
    made, _, _ = fused.neuron_forward(current, 2, LIF(), SURROGATES[0], torch.float16)
    bits = weakref.ref(fused.pack(made)[0].bits)
    made = made.detach()
    assert bits() is not None
    del made
    assert bits() is None


@pytest.mark.slow
@pytest.mark.parametrize("k", [2, 3])
def test_pools_are_those_of_the_c_kernels(k):
    x = _map(0, 3, 20, torch.float16)
    grad = torch.randn((3, 20, 3 // k, 5 // k), generator=torch.Generator().manual_seed(1)).half()
    (there, grad_there) = _there(x, grad)
    wanted, found = native.pool_forward(x, k), fused.pool_forward(there, k)
    assert all(map(_equal, found, wanted))
    wanted, found = (
        native.pool_backward(grad, wanted[1], x.shape, k),
        fused.pool_backward(grad_there, found[1], x.shape, k),
    )
    assert _equal(found, wanted)


@pytest.mark.slow
def test_pooled_spikes_have_bits():
    (current,) = _there(_map(0, 4, 20, torch.float16))
    made, _, _ = fused.neuron_forward(current, 2, LIF(), SURROGATES[0], torch.float16)
    pooled, _ = fused.pool_forward(made, 2)
    assert _equal(fused.unpack(fused.pack(pooled)[0], torch.float16), pooled.cpu())


@pytest.mark.slow
@pytest.mark.parametrize("dtype", [torch.float16, torch.float32])
@pytest.mark.parametrize("channels", [3, 64, 1100])
def test_batch_norms_are_those_of_the_c_kernels(channels, dtype):
    x, grad = _map(0, 4, channels, torch.float32).add(4).to(dtype), _map(1, 4, channels, dtype)
    factors = [torch.randn(channels, generator=torch.Generator().manual_seed(seed)) for seed in range(3)]
    there, grad_there = _there(x, grad)
    wanted = native.normalisation(x, *factors[:2], 1e-5)
    for y, z in zip(fused.normalisation(there, *_there(*factors[:2]), 1e-5), wanted, strict=True):
        torch.testing.assert_close(y.cpu(), z, rtol=1e-5, atol=1e-5)
    operands = torch.stack(factors[1:]).double(), factors[0], wanted.mean, wanted.inverse
    *wanted, factors_wanted = native.norm_gradients(*operands, 7)
    *found, factors_found = fused.norm_gradients(*_there(*operands), 7)
    for y, z in zip((*found, *factors_found), (*wanted, *factors_wanted), strict=True):
        torch.testing.assert_close(y.cpu(), z.float(), rtol=1e-5, atol=1e-5)
    counts = fused.norm_backward_(grad_there, there, *_there(*factors))
    assert _equal(counts, native.norm_backward_(grad, x, *factors))
    torch.testing.assert_close(grad_there.cpu(), grad)


@pytest.mark.slow
@pytest.mark.parametrize("shape", [(4, 27), (3, 2500)])
def test_weights_are_standardised_as_by_the_c_kernels(shape):
    rows, grad = torch.randn((2, *shape), generator=torch.Generator().manual_seed(0)).unbind()
    gain = torch.arange(1.0, 1 + len(rows))
    rows_there, grad_there, gain_there = _there(rows, grad, gain)
    wanted, found = native.standardise(rows, gain, 1e-5), fused.standardise(rows_there, gain_there, 1e-5)
    back = native.standardise_backward(grad, rows, gain, *wanted[1:])
    back_there = fused.standardise_backward(grad_there, rows_there, gain_there, *found[1:])
    for x, y in zip((*found, *back_there), (*wanted, *back), strict=True):
        torch.testing.assert_close(x.cpu(), y, rtol=1e-4, atol=1e-5)


@pytest.mark.slow
@pytest.mark.parametrize("transposed", [False, True])
@pytest.mark.parametrize(("kernel", "stride", "padding"), [(3, 1, 1), (3, 2, 0), (1, 2, 0)])
def test_operations_are_counted_as_by_the_c_kernels(kernel, stride, padding, transposed):
    wide, narrow = (7, 5), tuple((side + 2 * padding - kernel) // stride + 1 for side in (7, 5))
    (h, w), (oh, ow) = (narrow, wide) if transposed else (wide, narrow)
    g = native.Geometry(6, h, w, 9, oh, ow, 9, kernel, kernel, stride, padding, transposed)
    generator = torch.Generator().manual_seed(0)
    inputs, outputs = (
        torch.randint(0, 10, (6, *sides), generator=generator, dtype=torch.int32) for sides in ((h, w), (oh, ow))
    )
    inputs_there, outputs_there = _there(inputs, outputs)
    for x, y in ((inputs, outputs), (inputs, None), (None, outputs)):
        ones = [torch.ones_like(like) if map_ is None else map_ for map_, like in ((x, inputs), (y, outputs))]
        wanted = native.count_pairs(g, *ones).view(3, 2).sum(1) * 4
        found = fused.count_connections(
            g, 3, None if x is None else inputs_there, None if y is None else outputs_there, 4
        )
        assert _equal(found, wanted)


def _step(norm, precision):
    """Spikes, gradients and counts of a step of a small network."""
    torch.manual_seed(0)
    layers = [
        SpikingConv2d(2, 8, 3, padding=1, norm=norm, analog_input=True), MaxPool2d(2),
        SpikingConv2d(8, 16, 3, padding=1, norm=norm), Flatten(), SpikingLinear(64, 10, norm=norm),
    ]  # fmt: skip
    network, trace = SpikingNetwork({str(n): layer for n, layer in enumerate(layers)}).to(DEVICE), Trace()
    network.set_precision(precision)
    with network.recording(trace):
        spikes = network(torch.randn(3, 2, 2, 4, 4).to(DEVICE) * 3)
        (spikes.float() * torch.linspace(0, 64, 10).to(DEVICE)).sum().backward()
    return spikes, [x.grad.cpu() for x in network.parameters()], list(trace)


@pytest.mark.drill
@pytest.mark.slow
@pytest.mark.parametrize("precision", ["fp16", "fp32"])
@pytest.mark.parametrize("norm", ["weight", "batch"])
def test_a_network_trains_as_on_the_c_kernels(monkeypatch, norm, precision):
    monkeypatch.setattr(choice, "_uses_interpreter", lambda: INTERPRETED)
    found = _step(norm, precision)
    monkeypatch.setattr(choice, "_uses_interpreter", lambda: False)
    monkeypatch.setitem(globals(), "DEVICE", "cpu")
    wanted = _step(norm, precision)
    assert _equal(found[0], wanted[0])
    assert found[2] == wanted[2]
    for x, y in zip(found[1], wanted[1], strict=True):
        assert (x - y).norm() <= {"fp16": 2e-3, "fp32": 1e-5}[precision] * y.norm()


@pytest.mark.slow
def test_layers_keep_few_bytes(monkeypatch):
    """By neuron and step: 2 bytes for the current, a bit for the spike. Counts take 4 bytes a pixel."""
    monkeypatch.setattr(choice, "_uses_interpreter", lambda: INTERPRETED)
    layers = [SpikingConv2d(64, 64, 1, norm="batch") for _ in range(2)]
    network = SpikingNetwork({str(n): layer for n, layer in enumerate(layers)}).to(DEVICE)
    network.set_precision("fp16")
    x = (torch.rand(2, 2, 64, 8, 8) < 0.3).half().to(DEVICE)
    kept = {}

    def keep(tensor):
        kept[tensor.untyped_storage().data_ptr()] = tensor.untyped_storage().nbytes()
        return tensor

    between = layers[0](x)
    with torch.autograd.graph.saved_tensors_hooks(keep, lambda tensor: tensor):
        layers[1](between)
    weights_and_factors = 64 * 64 * 2 + 64 * (2 * 8 + 4 * 4)  # by channel: two float64, four float32
    assert sum(kept.values()) - weights_and_factors <= (2 + 1 / 8 + 4 / 64) * between.numel()


@pytest.mark.slow
@pytest.mark.skipif(not INTERPRETED, reason="the other tests compile the kernels for this machine's GPU")
@pytest.mark.parametrize("capability", ["90", "87"], ids=["H200", "Jetson Orin"])
@pytest.mark.drill
def test_the_kernels_compile_for_a_gpu(tmp_path, capability):
    environment = {k: v for k, v in os.environ.items() if k != "TRITON_INTERPRET"}
    done = subprocess.run(
        [sys.executable, Path(__file__).parents[1] / "support/gpu_compiler.py", capability],
        env=environment | {"TRITON_CACHE_DIR": str(tmp_path), "PYTHONPATH": str(Path(__file__).parents[2])},
        capture_output=True,
        check=False,
        text=True,
    )
    assert done.returncode == 0, done.stderr
    widest = {}
    for name, wide, size in (line.split() for line in done.stdout.splitlines()):
        assert int(size) > 0
        widest[name] = max(widest.get(name, 0), int(wide))
    assert widest.keys() == {
        "forward",
        "backward",
        "backward_again",
        "connections",
        "pack",
        "unpack",
        "pool",
        "unpool",
        "sums",
        "norm_backward",
        "norm_gradients",
        "normalisation",
        "standardise",
        "standardise_backward",
    }
    for name in ("connections", "norm_gradients", "normalisation"):  # they have little to load
        del widest[name]
    assert all(widest.values()), f"expected loads or stores of 16 bytes in every kernel, got {widest}"


def test_a_gpu_without_triton_is_served_by_torch(monkeypatch, caplog):
    monkeypatch.setattr(choice, "_missing_for_triton", lambda: "triton is not installed")
    choice._load_triton_kernels.cache_clear()
    try:
        assert choice._load_triton_kernels(DEVICE) is None
        assert choice._load_triton_kernels(DEVICE) is None
        assert [record.getMessage() for record in caplog.records] == [
            "the GPU trains slower, with torch's own operations for the neurons: triton is not installed"
        ]
    finally:
        choice._load_triton_kernels.cache_clear()


def test_the_kernels_can_be_switched_off(monkeypatch, caplog):
    monkeypatch.setenv("NEUROFED_KERNELS", "reference")
    choice._load_triton_kernels.cache_clear()
    try:
        assert choice._load_triton_kernels(DEVICE) is None
        assert not caplog.records
    finally:
        choice._load_triton_kernels.cache_clear()


def test_the_interpreter_must_be_asked_for(monkeypatch):
    monkeypatch.setenv("NEUROFED_KERNELS", "fused")
    monkeypatch.delenv("TRITON_INTERPRET", raising=False)
    choice._uses_interpreter.cache_clear()
    try:
        with pytest.raises(RuntimeError, match="set TRITON_INTERPRET=1"):
            choice.kernels_of(torch.ones(1))
    finally:
        choice._uses_interpreter.cache_clear()
