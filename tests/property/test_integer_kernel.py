"""The integer kernel gives the bits of its reference, and refuses what it cannot compute."""

import contextlib
import itertools

import hypothesis.strategies as st
import pytest
import torch
from hypothesis import given, settings

from neuro_engine.kernels import integer_check, native, reference
from neuro_engine.kernels.integer_check import Example, draw_example
from neuro_engine.kernels.native.integer import (
    IntegerNetwork,
    IntegerWeights,
    MapFormat,
    Operands,
    Step,
    measure_winograd_range,
)
from neuro_engine.kernels.native.tokens import TokenWeights

pytestmark = pytest.mark.skipif(native.library() is None, reason="needs the compiled kernels")


@pytest.mark.slow
@settings(max_examples=25, deadline=None)
@given(
    seed=st.integers(0, 1000),
    shape=st.tuples(st.integers(1, 3), st.integers(1, 4), st.integers(1, 30), st.integers(1, 30)),
    channels=st.sampled_from([1, 7, 16, 33, 70, 130]),
    max_spikes=st.sampled_from([1, 31, 127, 128, 255]),
    dtype=st.sampled_from([torch.float16, torch.float32]),
    threads=st.integers(1, 3),
    dot=st.booleans(),
)
def test_it_equals_the_reference(seed, shape, channels, max_spikes, dtype, threads, dot):
    before = torch.get_num_threads()
    torch.set_num_threads(threads)
    try:
        assert draw_example(seed, shape, channels, max_spikes, dot=dot).matches_reference(dtype)
    finally:
        torch.set_num_threads(before)


@pytest.mark.parametrize("limit", [1, 31, 32, 33, 127, 128, 255])
@pytest.mark.parametrize("weight", [-128, -8, 9, 127])
def test_the_largest_sums_do_not_overflow(limit, weight):
    """The bias cancels the exact sum, so any other sum gives other spikes."""
    whole = torch.full((20, 300, 1, 1), weight, dtype=torch.int8)
    whole[:19, ::2] //= 2
    x = torch.full((1, 300, 3, 3), limit)
    bias = 7.0 - limit * whole.sum((1, 2, 3)).float()
    for dot in (False, True):
        weights = IntegerWeights(whole, torch.ones(20), limit, dot)
        assert (weights.unpack() == whole.numpy()).all()
        network = IntegerNetwork([Step(0, 1, 1, 0, 20, weights.is_wide, 31)], MapFormat(x.shape, limit))
        assert (network.run(x, [Operands(weights, bias)], torch.float16, [1]).maps[1] == 7).all()


def _sum_exactly(whole, x, limit):
    expected = torch.conv2d(x.double(), whole.double(), padding=1)
    network = IntegerNetwork([Step(0, 3, 1, 1, len(whole), True)], MapFormat(x.shape, limit))
    operands = [
        Operands(IntegerWeights(whole, torch.ones(len(whole)), limit, dot), torch.zeros(len(whole)))
        for dot in (False, True)
    ]
    return all(torch.equal(network.run(x, [one], torch.float32, ()).current, expected.float()) for one in operands)


@pytest.mark.parametrize(
    ("channels", "weight", "fits"), [(2, 668, True), (2, 669, False), (64, 228, True), (64, 229, False)]
)
@pytest.mark.parametrize("sign", [-1, 1])
def test_the_largest_sums_of_winograd_do_not_overflow(channels, weight, fits, sign):
    """Larger weights would exceed 16 bits in its transform, and with more channels 26 bits in its sums."""
    whole = torch.full((3, channels, 3, 3), sign * weight, dtype=torch.int16)
    assert (measure_winograd_range(whole, 255).max() < 1) == fits
    assert _sum_exactly(whole, torch.full((1, channels, 9, 11), 255), 255)


@pytest.mark.parametrize(("limit", "fits"), [(327, True), (328, False)])
def test_the_largest_inputs_of_winograd_do_not_overflow(limit, fits):
    signs = torch.tensor([1, 1, -1, -1]).repeat(4)
    whole = torch.arange(-9, 9, dtype=torch.int16).view(1, 2, 3, 3)
    assert (measure_winograd_range(whole, limit).max() < 1) == fits
    for shift in range(4):  # one of them has the signs of the transform's rows
        assert _sum_exactly(whole, limit * signs.outer(signs).roll((shift, shift), (0, 1)).expand(1, 2, 16, 16), limit)


@pytest.mark.slow
@settings(max_examples=25, deadline=None)
@given(
    seed=st.integers(0, 1000),
    shape=st.tuples(st.integers(1, 2), st.sampled_from([2, 16, 48, 66, 130]), st.integers(8, 14), st.integers(8, 60)),
    outputs=st.sampled_from([1, 16, 24, 48, 64, 81]),
    least=st.sampled_from([0, -256]),
)
def test_winograd_gives_exact_sums(seed, shape, outputs, least):
    generator, limit = torch.Generator().manual_seed(seed), max(255, -least)
    whole = torch.randint(-100, 101, (outputs, shape[1], 3, 3), generator=generator, dtype=torch.int16)
    assert measure_winograd_range(whole, limit).max() < 1
    assert _sum_exactly(whole, torch.randint(least, 256, shape, generator=generator), limit)


@pytest.mark.parametrize("side", [1, 3, 5])
@pytest.mark.parametrize("dtype", [torch.int8, torch.int16])
@pytest.mark.parametrize("parts", [[(0, 3, 37)], [(0, 1, 18), (0, 30, 31), (0, 0, 40)]])
def test_a_convolution_reads_the_parts_of_a_gather_that_nothing_else_needs(parts, dtype, side):
    generator, inputs = torch.Generator().manual_seed(0), sum(stop - start for _, start, stop in parts)
    x = torch.randint(100, (2, 40, 9, 13), generator=generator)
    whole = torch.randint(-99, 99, (5, inputs, side, side), generator=generator, dtype=dtype)
    weights = IntegerWeights(whole, torch.ones(5), 99)
    steps = [Step.gather(parts), Step(1, side, 1, side // 2, 5, weights.is_wide)]
    network, operands = IntegerNetwork(steps, MapFormat(x.shape, 99)), [None, Operands(weights, torch.zeros(5))]
    expected, _ = reference.run_integer_network(network, x, operands, torch.float32)
    assert torch.equal(network.run(x, operands, torch.float32, ()).current, expected[-1])


def test_neurons_round_as_the_engines_do():
    currents = torch.tensor([-1e30, 0.49999997, 0.4998, 0.5, 1.4996, 1.5, 30.49, 30.495, 1e5, 1e30])
    weights = IntegerWeights(torch.zeros(10, 1, 1, 1, dtype=torch.int8), torch.ones(10), 1)
    network = IntegerNetwork([Step(0, 1, 1, 0, 10, max_spikes=31)], MapFormat((1, 1, 1, 1), 1))
    wanted = {torch.float16: [0, 1, 0, 1, 2, 2, 30, 31, 31, 31], torch.float32: [0, 0, 0, 1, 1, 2, 30, 30, 31, 31]}
    for dtype, spikes in wanted.items():
        found = network.run(torch.ones(1, 1, 1, 1), [Operands(weights, currents)], dtype, [1])
        assert found.maps[1].flatten().tolist() == spikes


@pytest.mark.slow
@pytest.mark.parametrize("field", [field for field in Step._fields if field != "parts"])  # it has its own test
def test_any_step_is_computed_or_refused(field):
    network, x, operands = draw_example(0, (1, 3, 19, 19), 2, 31)
    for (index, step), value in itertools.product(enumerate(network.steps), [-1, 0, 1, 2, 3, 4, 9, 256]):
        steps = list(network.steps)
        steps[index] = step._replace(**{field: value})
        with contextlib.suppress(ValueError):
            changed = Example(IntegerNetwork(steps, network.formats[0]), x, operands)
            assert changed.matches_reference(torch.float16), steps[index]


def test_wrong_operands_are_refused():
    network, x, (first, *others) = draw_example(0, (1, 3, 9, 9), 2, 31)
    biases = (first.bias[:1], first.bias.double(), first.bias.to("meta"), torch.ones(4)[::2])
    for wrong in (None, others[1], first._replace(factors=first.bias), *(first._replace(bias=b) for b in biases)):
        with pytest.raises(ValueError, match="operands: expected"):
            network.run(x, [wrong, *others], torch.float16, [6])
    with pytest.raises(ValueError, match="operands: expected"):
        network.run(x, [first, first, *others[1:]], torch.float16, [6])
    with pytest.raises(ValueError, match="input: expected the shape"):
        network.run(x[..., 1:], [first, *others], torch.float16, [6])
    with pytest.raises(ValueError, match="outputs: expected maps of spikes"):
        network.run(x, [first, *others], torch.float16, [4])
    with pytest.raises(ValueError, match="exceed 32 bits"):
        IntegerWeights(torch.full((1, 300, 1, 1), -(2**15), dtype=torch.int16), torch.ones(1), 255)


def test_instructions_that_differ_from_the_reference_are_not_used(monkeypatch, caplog):
    assert integer_check.choose_instructions() is not None
    monkeypatch.setattr(integer_check, "kernel", lambda _: lambda: True)
    monkeypatch.setattr(integer_check, "draw_example", lambda *_, dot: Example(None, dot, []))
    for works, chosen in (({False}, "plain"), ((), None)):
        monkeypatch.setattr(Example, "matches_reference", lambda self, _, works=works: self.x in works)
        assert integer_check._check_instructions.__wrapped__() == chosen
    assert "differs from its reference" in caplog.text


@pytest.mark.parametrize("dot", [False, True])
@pytest.mark.parametrize("sizes", [(0, 64, 64), (1, 64, 64), (13, 192, 320), (111, 3072, 128)])
def test_tokens_equal_their_reference_on_any_number_of_threads(sizes, dot, monkeypatch):
    for threads in (1, 3):
        monkeypatch.setattr(native.binding, "count_threads", lambda threads=threads: threads)
        assert integer_check.tokens_match_reference(threads, *sizes, dot=dot)


def test_tokens_and_weights_of_other_shapes_or_types_are_refused():
    whole, ones = torch.ones(64, 64, dtype=torch.int8), torch.ones(64)
    for wrong in (whole[:32], whole[:0], whole[0], whole.short()):
        with pytest.raises(ValueError, match="weights: expected"):
            TokenWeights(wrong, ones, ones, ones, ones)
    for wrong in (ones[:63], ones.double(), torch.ones(128)[::2]):
        with pytest.raises(ValueError, match="gain: expected"):
            TokenWeights(whole, ones, wrong, ones, ones)
        with pytest.raises(ValueError, match="tokens: expected"):
            TokenWeights(whole, ones, ones, ones, ones).multiply(wrong[None], dot=False)
