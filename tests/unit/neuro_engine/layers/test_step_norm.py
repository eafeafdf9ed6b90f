"""The batch norm and the dropout of converted modules act as torch's do in a loop over time."""

import copy

import pytest
import torch
from torch import nn

from neuro_engine.layers import BatchNorm, SpikingConv2d
from neuro_engine.layers.shaping import StepDropout
from neuro_engine.layers.step_norm import StepBatchNorm
from neuro_engine.neuron import LIF
from neuro_engine.norm_statistics import measure_norms

STEPS, CHANNELS = 4, 5


def draw_current(*positions):
    """Its mean and variance grow with time."""
    torch.manual_seed(0)
    noise = torch.randn(STEPS, 3, CHANNELS, *positions)
    return (noise + 1) * torch.arange(1, STEPS + 1).view(-1, *[1] * (noise.dim() - 1))


def assert_same_statistics(ours, theirs):
    torch.testing.assert_close((ours.running_mean, ours.running_var), (theirs.running_mean, theirs.running_var))


@pytest.mark.parametrize("is_constant", [False, True])
@pytest.mark.parametrize("positions", [(), (6,), (2, 3)])
def test_the_norm_equals_a_loop_over_that_of_torch(positions, is_constant):
    leaf = draw_current(*positions).requires_grad_()
    current = leaf[:1].expand_as(leaf) if is_constant else leaf
    ours, theirs = StepBatchNorm(CHANNELS), (nn.BatchNorm2d if len(positions) == 2 else nn.BatchNorm1d)(CHANNELS)
    direction, results = torch.randn(leaf.shape), []
    for norm, output in ((ours, ours(current)), (theirs, torch.stack([theirs(step) for step in current]))):
        results.append((output, torch.autograd.grad(output, [leaf, norm.weight, norm.bias], direction)))
    torch.testing.assert_close(*results, atol=1e-4, rtol=1e-4)
    assert_same_statistics(ours, theirs)


@pytest.mark.parametrize(("kind", "is_constant"), [(StepBatchNorm, False), (StepBatchNorm, True), (BatchNorm, False)])
@pytest.mark.parametrize(
    "neuron",
    [LIF(), LIF(0.7, learn_leak=True, decay_input=True), LIF(0.7, 0.8, 0.9, "soft", False, learn_leak=True)],
    ids=["fixed", "parametric", "learned"],
)
def test_the_kernels_equal_the_norm_between_synapse_and_neurons(neuron, kind, is_constant):
    leaf = draw_current(6, 6).requires_grad_()
    x = leaf[:1].expand_as(leaf) if is_constant else leaf
    whole = SpikingConv2d(CHANNELS, 7, 3, norm=lambda c, _: kind(c, precise=True), neuron=neuron, analog_input=True)
    nn.init.uniform_(whole.norm.weight, 0.5, 2.0)
    nn.init.uniform_(whole.norm.bias, -0.5, 0.5)
    parts, direction, results = copy.deepcopy(whole), torch.randn(STEPS, 3, 7, 4, 4), []
    for layer, spikes in ((whole, whole(x)), (parts, parts.residual(x)[0])):
        results.append((spikes, torch.autograd.grad(spikes, [leaf, *layer.parameters()], direction)))
    torch.testing.assert_close(*results, atol=1e-4, rtol=1e-4)
    assert_same_statistics(whole.norm, parts.norm)


def test_measured_statistics_are_the_mean_of_all_steps_and_batches():
    batches = [(draw_current(), 3), (2 * draw_current(), 3)]
    ours, theirs = StepBatchNorm(CHANNELS), nn.BatchNorm1d(CHANNELS)
    measure_norms(ours, batches)
    measure_norms(theirs, batches, lambda current, _: [theirs(step) for step in current])
    assert_same_statistics(ours, theirs)
    assert not ours.averages_steps


def test_a_step_with_one_value_is_refused():
    with pytest.raises(ValueError, match="use a larger batch"):
        StepBatchNorm(CHANNELS)(draw_current()[:, :1])


def test_the_masks_of_the_time_steps_are_independent():
    torch.manual_seed(0)
    output = StepDropout(0.2)(torch.ones(1, 100, 200).expand(2, -1, -1))
    assert output.unique().tolist() == [0.0, 1.25]
    dropped = output == 0
    assert dropped.float().mean() == pytest.approx(0.2, abs=0.01)
    assert dropped.all(0).float().mean() == pytest.approx(0.2**2, abs=0.005)
