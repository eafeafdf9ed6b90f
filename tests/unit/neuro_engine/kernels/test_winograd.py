"""BP and WG of dense maps use Winograd's algorithm. Whole numbers show that: their direct sums are exact."""

import pytest
import torch

from neuro_engine.engines import dispatch
from neuro_engine.engines.plan import plan_synapse
from neuro_engine.kernels import native
from neuro_engine.kernels.choice import kernels_of
from neuro_engine.precision import FP16
from neuro_engine.synapse import ConvSynapse, ConvTransposeSynapse
from neuro_engine.threads import use_threads

CONV, TRANSPOSED = ConvSynapse(1, 1), ConvTransposeSynapse(1, 1)
# Images, inputs, outputs, rows, columns: squares that are cut off, one square an image, several blocks, two chunks,
# few channels
SHAPES = [(2, 48, 16, 13, 18), (19, 80, 96, 4, 4), (1, 144, 32, 15, 12), (3, 48, 48, 23, 31), (3, 16, 32, 9, 14)]


@pytest.fixture(autouse=True)
def kernels():
    if kernels_of(torch.zeros(1)) is not native:
        pytest.skip("the kernels are not compiled")
    torch.manual_seed(0)
    yield
    use_threads(1)


def draw(images, inputs, outputs, rows, columns):
    """The input, the weights, and the gradient of the current."""
    x = torch.randint(0, 32, (images, inputs, rows, columns))
    return x.half(), torch.randn(outputs, inputs, 3, 3).half(), torch.randn(images, outputs, rows, columns).half()


def propagate(synapse, x, weight, grad):
    geometry = plan_synapse(synapse, x.shape, weight.shape).backward
    return native.gather(grad, weight, None, geometry, x.shape, torch.float16, transposed=synapse is CONV).clone()


def learn(x, weight, grad, *, as_bits=False):
    source = native.pack(x)[0] if as_bits else x
    return native.scatter(source, grad, plan_synapse(CONV, x.shape, weight.shape).forward, weight.shape).clone()


def compute_exactly(x, weight, grad):
    error = CONV.input_gradient(grad.double(), weight.double(), x.shape)
    return error, CONV.weight_gradient(grad.double(), x.double(), weight.shape)


def assert_near(found, exact, rounding=0.0):
    torch.testing.assert_close(found.double(), exact, rtol=rounding, atol=2e-5 * float(exact.abs().max()))


@pytest.mark.parametrize("shape", SHAPES)
def test_the_gradients_are_those_of_the_direct_sums_on_any_number_of_threads(shape):
    operands = draw(*shape)
    error, weight_grad = compute_exactly(*operands)
    found = propagate(CONV, *operands), learn(*operands)
    assert_near(found[0], error, 2**-11)
    assert_near(found[1], weight_grad)
    use_threads(3)
    assert torch.equal(propagate(CONV, *operands), found[0])
    assert torch.equal(learn(*operands), found[1])


@pytest.mark.parametrize("shape", [SHAPES[0], SHAPES[-1]])
def test_a_layer_leaves_no_dense_gradient_to_torch(shape, monkeypatch):
    x, weight, grad = draw(*shape)
    monkeypatch.delenv("NEUROFED_CROSSOVER", raising=False)
    monkeypatch.setattr(ConvSynapse, "input_gradient", None)
    assert torch.equal(
        dispatch.input_gradient(grad, 1.0, weight, x.shape, CONV, FP16), propagate(CONV, x, weight, grad)
    )


def test_dense_spikes_give_the_weight_gradient_of_their_values():
    x, weight, grad = draw(*SHAPES[1])
    spikes = (x > 4).half()
    assert torch.equal(learn(spikes, weight, grad, as_bits=True), learn(spikes, weight, grad))
    assert_near(learn(spikes, weight, grad), compute_exactly(spikes, weight, grad)[1])


def test_only_dense_maps_leave_the_direct_sums():
    x, weight, grad = (one.round() for one in draw(*SHAPES[0]))
    assert not torch.equal(learn(x, weight, grad).double(), compute_exactly(x, weight, grad)[1])
    x *= torch.rand(x.shape) < 0.05
    assert torch.equal(learn(x, weight, grad).double(), compute_exactly(x, weight, grad)[1])


@pytest.mark.parametrize("synapse", [CONV, TRANSPOSED])
def test_the_forward_pass_stays_exact(synapse):
    x, weight, _ = draw(2, 48, 48, 16, 16)
    x, weight = x + 1000, weight.sign()  # large sums that cancel show any rounding
    weight[:, 24:] = -weight[:, :24]
    stored = weight.transpose(0, 1).contiguous() if synapse is TRANSPOSED else weight
    geometry = plan_synapse(synapse, x.shape, weight.shape).forward
    found = native.gather(x, stored, None, geometry, x.shape, torch.float16, transposed=synapse is TRANSPOSED)
    assert torch.equal(found.double(), synapse.current(x.double(), stored.double(), None))


def test_the_error_of_a_transposed_convolution_is_right():
    x, weight, grad = draw(2, 48, 48, 13, 18)
    exact = TRANSPOSED.input_gradient(grad.double(), weight.double(), x.shape)
    assert_near(propagate(TRANSPOSED, x, weight, grad), exact, 2**-11)


@pytest.mark.parametrize("shape", SHAPES)
def test_a_sum_without_a_term_is_exactly_zero(shape):
    x, weight, grad = draw(*shape)
    grad *= 500  # so that noise would not vanish in binary16
    grad[0, :, :3, :3] = 0
    grad[:, :4] *= torch.rand(grad[:, :4].shape) < 0.01
    x[:, :6] *= torch.rand(x[:, :6].shape) < 0.01
    x[:, 6, :-1] = 0  # the upper taps never meet it
    weight[4:, 0] = 0  # only rare gradients reach this input
    weight[:, 1, :2] = 0  # no gradient reaches its first row
    terms = compute_exactly(*((one != 0) for one in (x, weight, grad)))
    found = propagate(CONV, x, weight, grad), learn(x, weight, grad)
    for result, count, exact, rounding in zip(found, terms, compute_exactly(x, weight, grad), (2**-11, 0), strict=True):
        assert (count == 0).any()
        assert not result[count == 0].any()
        assert_near(result, exact, rounding)


def test_an_overflow_of_the_gradient_shows_in_both_results():
    x, weight, grad = draw(*SHAPES[0])
    grad[1, 3, 5, 6] = torch.inf
    assert not propagate(CONV, x, weight, grad)[1, :, 5, 6].isfinite().any()
    assert not learn(x, weight, grad)[3].isfinite().all()
