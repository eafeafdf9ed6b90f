"""The kernel for neurons with more state has the results and the trace of torch's steps."""

from contextlib import ExitStack

import hypothesis.strategies as st
import pytest
import torch
from hypothesis import given, settings

from neuro_engine import layers
from neuro_engine.kernels import native
from neuro_engine.network import SpikingNetwork
from neuro_engine.neuron import LIF
from neuro_engine.surrogate import Surrogate
from neuro_engine.trace import Engine, TensorClass, Trace

pytestmark = pytest.mark.skipif(native.library() is None, reason="no kernels for this machine and no compiler")

NEURONS = [
    LIF(0.75),
    LIF(0.75, reset="none", detach_reset=False),
    LIF(0.6, gain=0.5, threshold=0.4, synapse_leak=0.5, detach_reset=False),
    LIF(0.6, reset="soft", adaptation=0.3, adaptation_leak=0.8),
    LIF(0.6, reset="soft", adaptation=0.3, detach_reset=False, reset_by=0.7),
    LIF(0.7, learn_leak=True, detach_reset=False),
    LIF(0.6, gain=2.0, learn_leak=True, decay_input=True, synapse_leak=0.3),
    LIF(0.6, gain=2.0, reset="soft", learn_leak=True, decay_input=True, reset_after_leak=True),
    LIF(0.7, reset="soft", learn_leak=True, reset_after_leak=True, leak_by_channel=True, learn_threshold=True),
    LIF(0.7, reset="soft", learn_threshold=True, threshold=0.8, detach_reset=False),
    LIF(0.7, learn_threshold=True),
    LIF(0.9, threshold=0.3, reset="soft", max_spikes=3, detach_reset=False, adaptation=0.1),
]
SURROGATES = [Surrogate("triangle", 1.0), Surrogate("atan", 2.0), Surrogate("sigmoid", 4.0)]


def _build(kind, channels, neuron, surrogate):
    options = {"norm": "none", "neuron": neuron, "surrogate": surrogate, "analog_input": True}
    if kind == "convolution":
        return layers.SpikingConv2d(3, channels, 2, **options), (3, 3, 3)
    return (layers.SpikingRecurrent if kind == "recurrent" else layers.SpikingLinear)(6, channels, **options), (6,)


def _train(network, parts, *, stepwise, detach=False):
    """Recorded membranes make the neurons run step by step in torch."""
    network.zero_grad()
    parts, trace, outputs = [x.clone().requires_grad_() for x in parts], Trace(), []
    with ExitStack() as stack:
        stack.enter_context(network.recording(trace))
        state = stack.enter_context(layers.keep_state(network)) if len(parts) > 1 else None
        if stepwise:
            stack.enter_context(layers.record_membranes(network))
        for x in parts:
            outputs.append(network(x))
            if detach:
                state.detach()
        output = torch.cat(outputs)
        output.backward(torch.randn(output.shape, generator=torch.Generator().manual_seed(0)).to(output.dtype))
    gradients = [*(x.grad for x in parts), *(p.grad for p in network.parameters())]
    return output.detach(), [torch.zeros(()) if x is None else x for x in gradients], trace


@pytest.mark.slow
@settings(max_examples=120, deadline=None, derandomize=True)
@given(
    st.sampled_from(["recurrent", "linear", "convolution"]), st.sampled_from([3, 16, 70]), st.sampled_from(NEURONS),
    st.sampled_from(SURROGATES), st.sampled_from(["fp16", "fp32"]), st.sampled_from([[5], [1], [3, 1, 2]]),
    st.sampled_from([1, 8, 40]),
)  # fmt: skip
def test_kernel_and_steps_agree(kind, channels, neuron, surrogate, precision, lengths, batch):
    torch.manual_seed(channels)
    layer, features = _build(kind, channels, neuron, surrogate)
    network = SpikingNetwork({"layer": layer})
    network.set_precision(precision)
    parts = (2 * torch.randn(sum(lengths), batch, *features)).split(lengths)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("NEUROFED_CROSSOVER", "2")
        (spikes, gradients, _), (wanted_spikes, wanted, _) = (_train(network, parts, stepwise=s) for s in (False, True))
    assert torch.equal(spikes, wanted_spikes)
    limit = 4e-3 if precision == "fp16" else 1e-5  # fp16: torch also rounds the sum of a spike's gradients
    for found, expected in zip(gradients, wanted, strict=True):
        assert (found - expected).norm() <= limit * max(expected.norm(), spikes.numel() ** 0.5 * (found.dim() == 0))


@pytest.mark.parametrize("lengths", [[6], [1], [3, 1, 2]])
@pytest.mark.parametrize("neuron", [LIF(), LIF(reset="soft", max_spikes=3, threshold=0.3)], ids=["spikes", "several"])
def test_a_recurrent_layer_has_the_trace_of_its_steps(neuron, lengths, monkeypatch):
    monkeypatch.setenv("NEUROFED_CROSSOVER", "2")
    torch.manual_seed(0)
    network = SpikingNetwork({"layer": _build("recurrent", 24, neuron, SURROGATES[0])[0]})
    parts = (2 * torch.randn(sum(lengths), 5, 6)).split(lengths)
    found, wanted = (_train(network, parts, stepwise=stepwise)[2] for stepwise in (False, True))
    assert list(found) == list(wanted)
    assert found.geometry == wanted.geometry


def test_no_error_is_counted_for_spikes_that_were_detached(monkeypatch):
    monkeypatch.setenv("NEUROFED_CROSSOVER", "2")
    torch.manual_seed(0)
    network = SpikingNetwork({"layer": _build("recurrent", 24, LIF(), SURROGATES[0])[0]})
    parts = (2 * torch.randn(6, 5, 6)).split(3)
    found, wanted = (_train(network, parts, stepwise=stepwise, detach=True) for stepwise in (False, True))
    torch.testing.assert_close(found[1], wanted[1])
    counts = [trace.count("layer.recurrent", Engine.BP) for _, _, trace in (found, wanted)]
    assert counts[0] == counts[1]
    assert counts[0].reads[TensorClass.WEIGHTS].elements == 2 * 24 * 24  # once in each call
    assert counts[0].step_ops[0] == 0 < counts[0].step_ops[1]


def test_a_readout_continues_from_call_to_call():
    torch.manual_seed(0)
    network = SpikingNetwork({"readout": layers.Readout(6, 4, leak=0.8, analog_input=True, mean=False)})
    x = torch.randn(6, 2, 6)
    found, wanted = _train(network, x.split([3, 1, 2]), stepwise=False), _train(network, [x], stepwise=False)
    torch.testing.assert_close(found[0], wanted[0])
    torch.testing.assert_close(torch.cat(found[1][:3]), wanted[1][0])
    torch.testing.assert_close(found[1][3:], wanted[1][1:])


def test_the_spikes_may_be_changed_in_place():
    torch.manual_seed(0)
    layer, x = _build("recurrent", 16, LIF(), SURROGATES[0])[0], 2 * torch.randn(4, 3, 6)
    found = []
    for double in (torch.Tensor.mul, torch.Tensor.mul_):
        with layers.keep_state(layer):
            total = sum(double(layer(x), 2).sum() for _ in range(2))
        found.append((total, *torch.autograd.grad(total, layer.recurrent_weight)))
    assert all(map(torch.equal, *found))
