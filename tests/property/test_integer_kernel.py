"""The integer kernel gives the bits of its reference, and refuses what it cannot compute."""

import contextlib
import itertools

import hypothesis.strategies as st
import pytest
import torch
from hypothesis import given, settings

from neuro_engine.kernels import integer_check, native
from neuro_engine.kernels.integer_check import Example, draw_example
from neuro_engine.kernels.native.integer import IntegerNetwork, IntegerWeights, MapFormat, Operands, Step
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


@pytest.mark.parametrize("weight", [-3641, -3640, 3640, 3641])
@pytest.mark.parametrize("channels", [64, 66])
def test_the_largest_sums_of_winograd_do_not_overflow(weight, channels):
    """Larger weights would exceed 16 bits in its transform, and more channels 32 bits in its sums."""
    weights = IntegerWeights(torch.full((3, channels, 3, 3), weight, dtype=torch.int16), torch.full((3,), 2**-23), 255)
    network = IntegerNetwork([Step(0, 3, 1, 1, 3, True, 255)], MapFormat((1, channels, 5, 7), 255))
    x = torch.full(network.formats[0].shape, 255)
    assert Example(network, x, [Operands(weights, torch.full((3,), 100.0))]).matches_reference(torch.float32)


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
