"""A layer that runs as a whole has the results and the trace of its two parts, bit for bit."""

import hypothesis.strategies as st
import pytest
import torch
from hypothesis import given, settings

from neuro_engine.engines import whole_layer
from neuro_engine.engines.forward import LayerSpec
from neuro_engine.engines.function import run_layer, run_neuron, run_synapse
from neuro_engine.engines.residual import run_residual
from neuro_engine.kernels import native
from neuro_engine.neuron import LIF
from neuro_engine.padded_synapse import conv_synapse
from neuro_engine.precision import BF16, FP16, FP32
from neuro_engine.surrogate import Surrogate
from neuro_engine.synapse import ConvSynapse, ConvTransposeSynapse, LinearSynapse
from neuro_engine.trace import Trace

pytestmark = pytest.mark.skipif(native.library() is None, reason="no kernels for this machine and no compiler")

channels = st.sampled_from([1, 3, 16, 17, 65])


@st.composite
def layers(draw):
    """A synapse with the shapes of its input without time and of its weights."""
    c, o, k, stride = draw(channels), draw(channels), draw(st.integers(1, 3)), draw(st.integers(1, 2))
    padding = draw(st.integers(0, k - 1))
    shape = (draw(st.integers(1, 3)), c, draw(st.integers(k, 7)), draw(st.integers(k, 7)))
    kind = draw(st.sampled_from(["linear", "convolution", "padded", "transposed"]))
    if kind == "linear":
        return LinearSynapse(), shape[:2], (o, c)
    if kind == "padded":
        return conv_synapse(stride, tuple(draw(st.integers(0, k)) for _ in range(4))), shape, (o, c, k, k)
    if kind == "convolution":
        return ConvSynapse(stride, padding), shape, (o, c, k, k)
    return ConvTransposeSynapse(stride, padding, stride - 1), shape, (c, o, k, k)


@pytest.mark.slow
@settings(max_examples=100, deadline=None)
@given(
    layers(), st.integers(1, 4), st.sampled_from([FP16, FP32, BF16]), st.sampled_from(["0", "0.3", "2"]),
    st.sampled_from([0.0, 0.1, 0.6]), st.booleans(), st.booleans(), st.integers(0, 2**31 - 1),
)  # fmt: skip
def test_whole_and_parts_agree(layer, steps, precision, crossover, density, graded, propagate, seed):
    synapse, shape, weight_shape = layer
    generator = torch.Generator().manual_seed(seed)
    mask = (torch.rand((steps, *shape), generator=generator) < density).to(precision.storage)
    x = mask * torch.rand(mask.shape, generator=generator).to(mask.dtype) if graded else mask
    weight = torch.randn(weight_shape, generator=generator)
    bias = torch.randn(synapse.output_shape(torch.Size(shape), weight.shape)[1], generator=generator)
    neuron, surrogate = LIF(reset=("hard", "soft", "none")[seed % 3]), Surrogate("triangle", 1.0)

    def results(run):
        trace = Trace()
        spec = LayerSpec("layer", synapse, neuron, surrogate, graded, trace, precision)
        leaves = [t.clone().requires_grad_(needed) for t, needed in ((x, propagate), (weight, True), (bias, True))]
        spikes = run(*leaves, spec)
        spikes.backward(torch.randn(spikes.shape, generator=torch.Generator().manual_seed(seed)).to(spikes.dtype))
        return [spikes.detach(), *(leaf.grad for leaf in leaves if leaf.requires_grad)], list(trace), trace.geometry

    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("NEUROFED_CROSSOVER", crossover)
        assert whole_layer.can_run(
            x, weight.to(precision.storage), LayerSpec("", synapse, neuron, surrogate, precision=precision)
        )
        (*found, found_bias), *counted = results(run_layer)
        (*wanted, wanted_bias), *expected = results(lambda x, w, b, spec: run_neuron(run_synapse(x, w, b, spec), spec))
    spikes, *gradients = zip(found, wanted, strict=True)
    assert torch.equal(*spikes)
    for pair in gradients:  # oneDNN rounds a dense product by how it lies in memory
        assert torch.equal(*pair) if crossover == "2" else torch.allclose(*pair, rtol=1e-2, atol=1e-3)
    torch.testing.assert_close(found_bias, wanted_bias, rtol=1e-3, atol=1e-3)  # added in another order
    assert counted == expected


@pytest.mark.slow
@settings(max_examples=60, deadline=None)
@given(
    st.integers(1, 4), st.sampled_from([1, 16, 33, 65]), st.integers(1, 4), st.integers(1, 3), st.integers(0, 2),
    st.sampled_from([(5, 5), (9, 13), (24, 24)]), st.sampled_from([FP16, FP32]), st.integers(0, 2**31 - 1),
)  # fmt: skip
def test_a_narrow_input_gives_the_same_bits_however_dense_it_is_taken_to_be(
    c, o, k, stride, padding, size, precision, seed
):
    """Few channels are multiplied by the kernels themselves, in the order in which they follow events."""
    generator = torch.Generator().manual_seed(seed)
    x = torch.rand(3, 2, c, *size, generator=generator) * (torch.rand(3, 2, c, *size, generator=generator) < 0.7)
    weight = torch.randn(o, c, k, k, generator=generator).to(precision.storage)
    spec = LayerSpec("", ConvSynapse(stride, padding), LIF(), Surrogate("triangle", 1.0), True, Trace(), precision)
    found = []
    for crossover in ("0", "2"):
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("NEUROFED_CROSSOVER", crossover)
            found.append(whole_layer.run_forward(x, weight, torch.randn(o, generator=generator.manual_seed(1)), spec))
    (spikes, membrane, _), (expected_spikes, expected_membrane, _) = found
    assert torch.equal(spikes, expected_spikes)
    assert torch.equal(membrane, expected_membrane)


@pytest.mark.slow
@settings(max_examples=100, deadline=None)
@given(
    layers(), st.integers(1, 4), st.sampled_from([FP16, FP32, BF16]), st.sampled_from(["0", "2"]),
    st.sampled_from(["none", "one step", "all steps"]), st.sampled_from(["unused", "planar", "by channel"]),
    st.integers(0, 2**31 - 1),
)  # fmt: skip
def test_residual_layer_and_parts_agree(layer, steps, precision, crossover, skipped, reused, seed):
    synapse, shape, weight_shape = layer
    generator = torch.Generator().manual_seed(seed)
    x = (torch.rand((steps, *shape), generator=generator) < 0.2).to(precision.storage)
    weight = torch.randn(weight_shape, generator=generator)
    output = (steps, *synapse.output_shape(torch.Size(shape), weight.shape))
    bias = torch.randn(output[2], generator=generator)
    skip = None if skipped == "none" else torch.randn((1, *output[1:]), generator=generator)
    further, of_spikes = (torch.randn(output, generator=generator) for _ in range(2))
    if reused == "by channel" and len(output) == 5:
        further = further.flatten(0, 1).contiguous(memory_format=torch.channels_last).view(output)
    neuron, surrogate = LIF(reset=("hard", "soft", "none")[seed % 3]), Surrogate("triangle", 1.0)

    def in_parts(x, weight, bias, skip, spec):
        current = run_synapse(x, weight, bias, spec)
        current = current if skip is None else current + skip
        return run_neuron(current, spec), current

    def results(run):
        trace = Trace()
        spec = LayerSpec("layer", synapse, neuron, surrogate, False, trace, precision)
        leaves = [None if t is None else t.clone().requires_grad_() for t in (x, weight, bias, skip)]
        added = leaves[3] if skipped != "all steps" else leaves[3].expand(output).clone()
        spikes, current = run(*leaves[:3], added, spec)
        outputs, gradients = [spikes], [of_spikes.to(spikes.dtype)]
        if reused != "unused":
            outputs, gradients = [spikes, current], [*gradients, further]
        torch.autograd.backward(outputs, gradients)
        grads = [leaf.grad for leaf in leaves if leaf is not None]
        return [spikes.detach(), current.detach(), *grads], list(trace), trace.geometry

    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("NEUROFED_CROSSOVER", crossover)
        found, *counted = results(run_residual)
        wanted, *expected = results(in_parts)
    for number, pair in enumerate(zip(found, wanted, strict=True)):
        if crossover == "2" or number < 2:
            assert torch.equal(*pair), number
        else:  # oneDNN rounds a dense product by how it lies in memory
            torch.testing.assert_close(*pair, rtol=1e-2, atol=1e-3)
    assert counted == expected


@pytest.mark.slow
@settings(max_examples=60, deadline=None)
@given(layers(), st.sampled_from([FP16, FP32]), st.booleans(), st.booleans(), st.integers(0, 2**31 - 1))
def test_the_kernels_compute_and_count_what_torch_does(layer, precision, graded, constant, seed):
    """Small whole numbers and quarters make every sum exact, in any order."""
    synapse, shape, weight_shape = layer
    generator = torch.Generator().manual_seed(seed)
    x = torch.randint(3 if graded else 2, (2, *shape), generator=generator).to(precision.storage)
    weight = torch.randint(-2, 3, weight_shape, generator=generator) / 4
    neuron, surrogate = LIF(), Surrogate("rectangle", 0.25)

    def results():
        trace, leaves = Trace(), [x.clone().requires_grad_(not constant), weight.clone().requires_grad_()]
        spec = LayerSpec("layer", synapse, neuron, surrogate, graded, trace, precision)
        spikes = run_layer(leaves[0][0].expand(x.shape) if constant else leaves[0], leaves[1], None, spec)
        spikes.backward(torch.randint(-1, 2, spikes.shape, generator=torch.Generator().manual_seed(seed)).to(x.dtype))
        return [spikes.detach(), *(leaf.grad for leaf in leaves if leaf.requires_grad)], list(trace)

    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("NEUROFED_CROSSOVER", "2")
        found, counted = results()
        patch.setattr(native, "library", lambda: None)
        wanted, expected = results()
    assert all(map(torch.equal, found, wanted))
    assert counted == expected


@pytest.mark.slow
@settings(max_examples=60, deadline=None)
@given(
    st.sampled_from([1, 3, 7, 70]), channels, st.sampled_from([3, 5]), st.integers(1, 2), st.integers(0, 3),
    st.sampled_from([(5, 5), (19, 13)]), st.integers(0, 1), st.integers(0, 2**31 - 1),
)  # fmt: skip
def test_kernels_for_few_channels_add_in_the_order_of_the_others(c, o, k, stride, padding, size, transposed, seed):
    """Values take the kernels for few channels. The same events as bits do not."""
    generator = torch.Generator().manual_seed(seed)
    sides = [side * stride + 1 if transposed else (side + 2 * padding - k) // stride + 1 for side in size]
    g, shape = native.Geometry(9, *size, c, *sides, o, k, k, stride, padding, transposed), (9, o, *sides)
    values = (torch.rand(9, c, *size, generator=generator) < 0.4).float()
    weight, grad = torch.randn(o, c, k, k, generator=generator), torch.randn(shape, generator=generator)
    both = values, native.pack(values)[0]
    assert torch.equal(*(native.gather(x, weight, None, g, shape, torch.float32) for x in both))
    assert torch.equal(*(native.scatter(x, grad, g, weight.shape) for x in both))


def test_an_empty_output_is_refused_whatever_the_crossover(monkeypatch):
    monkeypatch.setenv("NEUROFED_CROSSOVER", "0")  # everything is taken to be dense
    spec = LayerSpec("", ConvSynapse(), LIF(), Surrogate("triangle", 1.0), True, None, FP16)
    with pytest.raises(RuntimeError, match="size"):
        whole_layer.run_forward(torch.zeros(2, 1, 1, 2, 2), torch.zeros(4, 1, 3, 3).half(), None, spec)
