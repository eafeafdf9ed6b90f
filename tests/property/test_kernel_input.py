"""Bad input to the kernels' Python entries is a ValueError that says what was wanted; the interpreter never crashes."""

import hypothesis.strategies as st
import pytest
import torch
from hypothesis import given, settings

from neuro_engine.engines.plan import plan_synapse
from neuro_engine.kernels import native
from neuro_engine.kernels.native import Geometry
from neuro_engine.neuron import LIF
from neuro_engine.surrogate import Surrogate
from neuro_engine.synapse import ConvSynapse

pytestmark = pytest.mark.skipif(native.library() is None, reason="no kernels for this machine and no compiler")
SETTINGS = settings(max_examples=150, deadline=None)
NEURON, SURROGATE = LIF(), Surrogate("triangle", 1.0)


@st.composite
def tensors(draw):
    """Any tensor: odd sizes, zero sizes, strides, types, all zeros, all ones, NaN."""
    shape = draw(st.lists(st.integers(0, 5), min_size=0, max_size=5))
    dtype = draw(st.sampled_from([torch.float32, torch.float16, torch.float64, torch.int32, torch.uint8]))
    fill = draw(st.sampled_from(["zeros", "ones", "random", "nan"]))
    x = torch.ones(shape) if fill == "ones" else torch.zeros(shape)
    if fill == "random":
        x = torch.rand(shape, generator=torch.Generator().manual_seed(draw(st.integers(0, 99))))
    if fill == "nan" and dtype.is_floating_point:
        x = torch.full(shape, float("nan"))
    x = x.to(dtype)
    if draw(st.booleans()) and x.dim() > 1:
        x = x.transpose(0, x.dim() - 1)
    if draw(st.booleans()) and x.dim() > 0:
        x = x[:: draw(st.integers(1, 3))]
    return x


sizes = st.integers(0, 4)
geometries = st.builds(
    Geometry, sizes, sizes, sizes, sizes, sizes, sizes, sizes, sizes, sizes, st.integers(1, 2), sizes, st.integers(0, 1)
)


def _answers(call, *arguments, **keywords):
    """The call's result, or None where it refused as it should."""
    refusal = result = None
    try:
        result = call(*arguments, **keywords)
    except ValueError as error:
        refusal = str(error)
    assert refusal is None or ("expected" in refusal and "got" in refusal), refusal
    return result


@pytest.mark.slow
@SETTINGS
@given(tensors())
def test_pack(x):
    spikes, _ = _answers(native.pack, x) or (None, None)
    if spikes is not None:
        assert torch.equal(native.unpack(spikes, torch.float32), x.float())


@pytest.mark.slow
@SETTINGS
@given(tensors(), tensors(), geometries, st.booleans())
def test_gather(x, weight, geometry, transposed):
    shape = (geometry.n, geometry.oc, geometry.oh, geometry.ow)
    _answers(native.gather, x, weight, None, geometry, shape, torch.float32, transposed=transposed)


@pytest.mark.slow
@SETTINGS
@given(tensors(), tensors(), geometries)
def test_scatter(x, grad, geometry):
    _answers(native.scatter, x, grad, geometry, (geometry.oc, geometry.c, geometry.kh, geometry.kw))


@pytest.mark.slow
@SETTINGS
@given(tensors(), tensors(), geometries)
def test_count_pairs(counts, grad_counts, geometry):
    _answers(native.count_pairs, geometry, counts, grad_counts)


@pytest.mark.slow
@SETTINGS
@given(tensors(), st.integers(-1, 4), tensors(), tensors())
def test_tally(counts, steps, by_row, by_column):
    _answers(native.tally, counts, steps, by_row, by_column)


@pytest.mark.slow
@SETTINGS
@given(tensors(), tensors(), st.integers(-1, 4), st.booleans())
def test_neurons(current, grad, steps, constant):
    found = _answers(native.neuron_forward, current, steps, NEURON, SURROGATE, torch.float16, constant=constant)
    membrane = found[1] if found else grad
    _answers(native.neuron_backward, grad, membrane, steps, NEURON, SURROGATE, constant=constant)
    _answers(native.leak_gradient, grad, membrane, steps, NEURON, decay_input=constant)


@pytest.mark.slow
@SETTINGS
@given(tensors(), tensors(), st.integers(-1, 17))
def test_pool(x, grad, k):
    found = _answers(native.pool_forward, x, k)
    winner = found[1] if found else torch.zeros(grad.shape, dtype=torch.uint8)
    _answers(native.pool_backward, grad, winner, tuple(x.shape), k)


def test_more_channels_than_the_lists_can_name():
    weight = torch.empty(1, 1).expand(2**17, 2**17)
    with pytest.raises(ValueError, match=r"expected inputs x outputs below 2\^32"):
        native.gather(
            torch.empty(0, 2**17), weight, None, Geometry(0, 1, 1, 2**17, 1, 1, 2**17, 1, 1, 1, 0, 0), (0, 2**17),
            torch.float32,
        )  # fmt: skip


@pytest.mark.slow
@SETTINGS
@given(tensors(), tensors(), tensors())
def test_weights(x, gain, grad):
    _answers(native.to_half, x)
    _answers(native.round_sequences, x)
    result = _answers(native.standardise, x, gain, 1e-5)
    if result is not None:
        _answers(native.standardise_backward, grad, x, gain, *result[1:])


def _layer(geometry, output_shape, weight_shape):
    """The forward and the backward pass of a layer, as functions of its operands."""
    shapes = plan_synapse(ConvSynapse(1, 1), torch.Size((4, 3, 5, 5)), weight_shape)
    partners = shapes.forward_partners, shapes.backward_partners
    layer = native.Layer(
        geometry, shapes.backward, torch.Size((4, 3, 5, 5)), torch.Size(output_shape), weight_shape, partners, 2,
        NEURON, SURROGATE, torch.float32, native.DensityLimits(2.0, 2.0, 2.0),
    )  # fmt: skip
    return layer.forward, lambda *operands: layer.backward(*operands, (True, True, True))


def _operands():
    """By entry, a call and operands that it takes."""
    maps, spikes = torch.rand(4, 3, 5, 5), (torch.rand(4, 3, 5, 5) < 0.5).float()
    weight, rows, channels = torch.rand(2, 3, 3, 3), torch.rand(2, 27), torch.rand(2)
    geometry, shape = Geometry(4, 5, 5, 3, 5, 5, 2, 3, 3, 1, 1, 0), (4, 2, 5, 5)
    out, counts = torch.rand(shape), torch.ones(4, 5, 5, dtype=torch.int32)
    half, winner = torch.float16, torch.zeros(4, 3, 2, 2, dtype=torch.uint8)
    dense = maps.contiguous(memory_format=torch.channels_last)
    three, five = torch.rand(3), torch.ones(5, dtype=torch.int32)

    def gather(events, weights, bias):
        return native.gather(events, weights, bias, geometry, shape, half)

    def layer(events, weights, bias):
        return native.layer_forward(events, weights, bias, geometry, shape, 2, NEURON, SURROGATE, half)

    def neurons(current, scale, shift, skip):
        return native.neuron_forward(current, 2, NEURON, SURROGATE, half, scale=scale, shift=shift, skip=skip)

    def backward(gradient, membrane, current):
        return native.neuron_backward(gradient, membrane, 2, NEURON, SURROGATE, current=current)

    def sequence(current, *others):
        return native.sequence_forward(current, native.SequenceTensors(*others), NEURON, SURROGATE, torch.float32)

    square = torch.rand(2, 2)
    step, back = _layer(geometry, shape, weight.shape)

    return {
        "Layer.forward": (step, [spikes.view(2, 2, 3, 5, 5), weight, channels]),
        "Layer.backward": (back, [*[out.view(2, 2, 2, 5, 5)] * 2, weight, spikes, counts]),
        "sequence_forward": (
            sequence,
            [out[:, :, 0, :2], channels, channels, square, out[:, :, 0, :2].clone(), square],
        ),
        "integrate": (lambda x: native.integrate(x, NEURON), [maps[0]]),
        "flatten_maps": (native.flatten_maps, [dense[None]]),
        "pack": (native.pack, [spikes]),
        "gather": (gather, [maps, weight, channels]),
        "layer_forward": (layer, [spikes, weight, channels]),
        "scatter": (lambda x, grad: native.scatter(x, grad, geometry, weight.shape), [maps, out]),
        "count_pairs": (lambda *both: native.count_pairs(geometry, *both), [counts, counts]),
        "tally": (lambda counts, *weights: native.tally(counts, 2, *weights), [counts, five, five]),
        "neuron_forward": (neurons, [maps, three, three, maps]),
        "neuron_backward": (backward, [maps, maps, maps]),
        "leak_gradient": (lambda *both: native.leak_gradient(*both, 2, NEURON, decay_input=True), [maps, maps]),
        "channel_statistics": (native.channel_statistics, [maps]),
        "norm_backward_": (native.norm_backward_, [dense, dense, three, three, three]),
        "pool_forward": (lambda x: native.pool_forward(x, 2), [maps]),
        "pool_backward": (lambda *both: native.pool_backward(*both, maps.shape, 2), [maps[..., :2, :2], winner]),
        "round_half": (native.round_half, [maps]),
        "round_sequences": (native.round_sequences, [maps]),
        "to_half": (native.to_half, [weight]),
        "standardise": (lambda *both: native.standardise(*both, 1e-5), [rows, channels]),
        "standardise_backward": (native.standardise_backward, [rows, rows, channels, channels, channels]),
    }


@pytest.mark.parametrize("entry", _operands())
def test_operands_of_another_device_or_type_are_refused(entry):
    """Torch's device "meta" stands for any other: its tensors have an address that is no memory of ours."""
    call, operands = _operands()[entry]
    call(*operands)
    for place, operand in enumerate(operands):
        for wrong in (operand.to("meta"), operand.to(torch.complex64)):
            with pytest.raises(ValueError, match=r"^[a-z -]+: expected .* got"):
                call(*operands[:place], wrong, *operands[place + 1 :])


def test_a_default_device_does_not_lead_results_astray():
    with torch.device("meta"), pytest.raises(ValueError, match="on meta"):
        native.channel_statistics(torch.ones(2, 3, device="cpu"))
