"""Converted stages train in one kernel call for each direction. Their reference is the same layers, one by one."""

import pytest
import torch
from support.random_stages import draw_stages

from neuro_engine.kernels import native
from neuro_engine.models.pretrained.stages import run_stages
from neuro_engine.models.pretrained.trainable import list_trainable_convs
from neuro_engine.models.pretrained.trained_stages import compute_place_moments, train_stages_at_once
from neuro_engine.threads import use_threads
from neuro_engine.trace import Engine, Trace

pytestmark = pytest.mark.skipif(native.library() is None, reason="needs the compiled kernels")


def one_by_one(stages, x):
    return torch.cat([output.means for output in run_stages(stages, x, means=True)], 2)


def run_passes(function, network, x):
    with network.recording(trace := Trace()):
        output = function(list(network.layers.values()), x)
        weights = torch.randn(output.shape, generator=torch.Generator().manual_seed(0))
        return output, torch.autograd.grad(output, [p for p in network.parameters() if p.requires_grad], weights), trace


@pytest.mark.slow
@pytest.mark.parametrize("frozen", [0, 1, 4])
@pytest.mark.parametrize("seed", range(6))
def test_results_and_counts_are_those_of_the_layers(seed, frozen, monkeypatch):
    monkeypatch.setenv("NEUROFED_CROSSOVER", "2")
    network, x = draw_stages(seed)
    for conv in list_trainable_convs(network)[:frozen]:
        conv.requires_grad_(False)
    wanted_output, wanted, theirs = run_passes(one_by_one, network, x)
    output, found, ours = run_passes(train_stages_at_once, network, x)
    assert torch.equal(output, wanted_output)
    for a, b in zip(found, wanted, strict=True):
        assert (a - b).norm() < 2e-3 * b.norm()
    assert (ours.layers, ours.geometry) == (theirs.layers, theirs.geometry)
    for (layer, engine, a), (*key, b) in zip(ours, theirs, strict=True):
        assert [layer, engine] == key
        if engine is Engine.FP:
            assert a == b
        # Two gradients of a map may cancel in only one order of rounding
        assert a.executed_ops == pytest.approx(b.executed_ops, rel=0.005)
        assert list_sizes(a) == list_sizes(b)


@pytest.mark.parametrize("seed", range(4))
def test_moments_are_those_of_the_first_stages_maps(seed):
    def with_layers(stages, x):
        outputs = run_stages(stages, x, means=True)
        return torch.cat([*(output.means for output in outputs), compute_place_moments(outputs[0].maps)], 2)

    network, x = draw_stages(seed)
    wanted_output, wanted, _ = run_passes(with_layers, network, x)
    output, found, _ = run_passes(lambda stages, x: train_stages_at_once(stages, x, moments=True), network, x)
    assert torch.equal(output, wanted_output)
    for a, b in zip(found, wanted, strict=True):
        assert (a - b).norm() < 2e-3 * b.norm()


def list_sizes(count):
    moved = [{kind: tensor.elements for kind, tensor in way.items()} for way in (count.reads, count.writes)]
    return count.dense_ops, count.multiplies, count.neuron_updates, moved


@pytest.mark.parametrize("seed", range(3))
def test_bits_do_not_depend_on_threads(seed):
    results = []
    for threads in (3, 1):
        use_threads(threads)
        results.append(run_passes(train_stages_at_once, *draw_stages(seed)))
    torch.testing.assert_close(results[0][:2], results[1][:2], rtol=0, atol=0)
    assert list(results[0][2]) == list(results[1][2])


@pytest.mark.parametrize(
    "change",
    [
        lambda conv: conv.weight.data[-1, -1].fill_(torch.nan),
        lambda conv: conv.register_forward_hook(lambda *_: None),
        lambda conv: conv.requires_grad_(False),
        lambda conv: conv.double(),
        lambda conv: setattr(conv.weight, "data", conv.weight.data[:, :-1]),
        lambda conv: setattr(conv.weight, "data", conv.weight.data[:-1]),
        lambda conv: setattr(conv.bias, "data", conv.bias.data[:-1]),
    ],
)
def test_the_layers_get_what_the_kernel_cannot_run(change):
    network, x = draw_stages(0)
    change(list_trainable_convs(network)[-1])
    assert train_stages_at_once(list(network.layers.values()), x) is None
