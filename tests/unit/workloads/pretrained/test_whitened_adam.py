"""The optimizer of fine-tuning. Its kernel must do what its form in torch does."""

import pytest
import torch
from support.random_stages import draw_stages
from torch.utils.flop_counter import FlopCounterMode

from neuro_engine.kernels import native
from neuro_engine.kernels.native.weights import put_outputs_last, unscale
from neuro_engine.kernels.native.whitened_adam import update_convs
from neuro_engine.models.pretrained.trainable import InputMoments, list_trainable_convs, measure_inputs
from neuro_engine.threads import use_threads
from workloads.pretrained import whitened_adam

pytestmark = pytest.mark.skipif(native.library() is None, reason="needs the compiled kernels")


def prepare(rank):
    network, x = draw_stages(0)
    convs = list_trainable_convs(network)
    measured = zip(convs, measure_inputs(convs, lambda: network(x)), strict=True)
    return network, whitened_adam.WhitenedAdam(measured, [], 0.01, weight_decay=0.1, rank=rank)


def train(network, optimizer, steps=5):
    """The changes of the parameters."""
    before = [p.detach().clone() for p in network.parameters()]
    torch.manual_seed(0)
    for _ in range(steps):
        for p in network.parameters():
            p.grad = torch.randn(p.shape)
        optimizer.step()
    return [p.detach() - old for p, old in zip(network.parameters(), before, strict=True)]


@pytest.mark.slow
@pytest.mark.parametrize("rank", [0, 7])
def test_the_kernel_makes_the_steps_of_torch_on_any_threads(rank, monkeypatch):
    use_threads(3)
    on_three = train(*prepare(rank))
    use_threads(1)
    fused = train(*prepare(rank))
    assert all(map(torch.equal, fused, on_three))
    monkeypatch.setattr(whitened_adam, "can_update", lambda _: False)
    for found, wanted in zip(fused, train(*prepare(rank)), strict=True):
        assert (found - wanted).norm() < 1e-3 * wanted.norm()


def test_a_low_rank_is_exact_if_the_other_variances_are_equal():
    factors = torch.randn(20, 4, generator=torch.Generator().manual_seed(0))
    moments = InputMoments(torch.zeros(20), factors @ factors.T + torch.eye(20))
    low, full = (whitened_adam._Basis.fit(None, moments, rank) for rank in (4, 0))
    torch.testing.assert_close(low.gain * low.whiten(torch.eye(20)), full.whiten(torch.eye(20)))


@pytest.mark.slow
@pytest.mark.parametrize("rank", [0, 7])
def test_the_hosts_work_is_that_of_the_matrix_products_and_the_centring(rank, monkeypatch):
    monkeypatch.setattr(whitened_adam, "can_update", lambda _: False)
    network, optimizer = prepare(rank)
    with FlopCounterMode(display=False) as counter:
        train(network, optimizer, steps=1)
    convs = list_trainable_convs(network)
    centring = 2 * sum(conv.weight.numel() for conv in convs)
    assert whitened_adam.count_whitening_macs(convs, rank) == counter.get_total_flops() // 2 + centring


@pytest.mark.parametrize("spoil", [lambda x: x[1:], lambda x: x.double(), lambda x: torch.stack([x, x], -1)[..., 0]])
def test_the_kernel_refuses_tensors_that_it_cannot_read(spoil):
    network, optimizer = prepare(7)
    train(network, optimizer, steps=1)
    update = optimizer._describe_update(optimizer._bases[-1], 0.01)
    update = update._replace(weight_grad=put_outputs_last(update.weight_grad))
    update_convs([update], (0.9, 0.99), 1e-8)
    for name in ("weight", "bias", "weight_grad", "bias_grad", "to_bias", "mean", "axes", "corrections"):
        with pytest.raises(ValueError, match="expected"):
            update_convs([update._replace(**{name: spoil(getattr(update, name))})], (0.9, 0.99), 1e-8)


@pytest.mark.parametrize("last", [1.0, torch.inf, torch.nan])
def test_gradients_in_either_order_are_unscaled_and_checked(last):
    gradients = [torch.randn(3), torch.randn(0), put_outputs_last(torch.randn(70, 61, 3, 3)), torch.randn(16385)]
    gradients[-1][-1] = last
    wanted = [x / 4 for x in gradients]
    assert unscale(gradients, 0.25) == (last == 1)
    torch.testing.assert_close(gradients, wanted, rtol=0, atol=0, equal_nan=True)
