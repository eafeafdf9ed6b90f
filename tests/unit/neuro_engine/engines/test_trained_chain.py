"""A chain trains in one kernel call for each direction. Its reference is the same layers, one by one."""

import copy
import gc
import itertools
import pickle
import random
import weakref
from dataclasses import replace

import pytest
import torch
import torch.nn.functional as F
from support.random_chains import draw_converted

from neuro_engine import layers
from neuro_engine.chip import Chip
from neuro_engine.core_group import CoreGroup
from neuro_engine.kernels import native
from neuro_engine.layers.shaping import JoinSteps
from neuro_engine.layers.step_norm import StepBatchNorm
from neuro_engine.network import SpikingNetwork
from neuro_engine.neuron import LIF, alif
from neuro_engine.precision import FP32
from neuro_engine.surrogate import atan, rectangle, triangle
from neuro_engine.trace import Engine, TensorClass, Trace
from neuro_engine.trained_chain import train_at_once

pytestmark = pytest.mark.skipif(native.library() is None, reason="needs the compiled kernels")

NEURONS = (
    LIF(threshold=0.3),
    LIF(0.9, threshold=0.3, reset="soft", detach_reset=False),
    LIF(threshold=0.3, reset="soft", max_spikes=4),
    LIF(threshold=0.3, learn_threshold=True),
    LIF(threshold=0.3, learn_leak=True),
    LIF(threshold=0.3, learn_leak=True, leak_by_channel=True),
    LIF(threshold=0.3, synapse_leak=0.5),
    alif(),
)


def draw_network(seed):
    """With sizes that fill no register, and all that a chain may have."""
    torch.manual_seed(seed)
    draw = random.Random(seed)
    axes, steps, batch, analog = draw.randrange(3), draw.randint(2, 4), draw.randint(2, 7), draw.random() < 0.5
    shape = steps, batch, draw.choice((2, 5, 19)), *(draw.randint(7, 11) for _ in range(axes))
    x = torch.randn(shape) if analog else (torch.rand(shape) < 0.4).float()
    x, parts = x[:1].expand(shape) if draw.random() < 0.3 else x, {}

    def add(kind, *window):
        neurons = [n for n in NEURONS if not (n.leak_by_channel and kind is layers.SpikingConv1d)]
        options = {"neuron": draw.choice(neurons), "surrogate": draw.choice((triangle(), rectangle(), atan()))}
        norm = draw.choice(("weight", "batch", "threshold", "none"))
        sizes = find_features()[0], draw.choice((3, 16, 21, 70))
        parts[f"layer{len(parts)}"] = kind(*sizes, *window, norm=norm, analog_input=analog and not parts, **options)

    @torch.no_grad()
    def find_features():
        return torch.nn.Sequential(*parts.values())(x).shape[2:]

    for _ in range(draw.randint(1, 2) if axes else 0):
        side = draw.choice((1, 2, 3, 5))
        padding = draw.randint(0 if min(find_features()[1:]) >= side else side // 2, side)
        kernel = side if axes == 1 else (draw.randint(1, side), side)
        add((layers.SpikingConv1d, layers.SpikingConv2d)[axes - 1], kernel, draw.choice((1, 1, 2)), padding)
        if axes == 2 and min(find_features()[1:]) > 3 and draw.random() < 0.7:
            parts[f"pool{len(parts)}"] = draw.choice((layers.MaxPool2d, layers.AvgPool2d))(draw.choice((2, 3)))
    if axes:
        parts["flatten"] = layers.Flatten()
    for _ in range(draw.randint(not axes, 2)):
        add(draw.choice((layers.SpikingLinear, layers.SpikingRecurrent)))
    if seed % 5 == 4:
        parts["steps"] = JoinSteps()
    readout = layers.Readout(find_features()[0], 5, leak=draw.choice((0.0, 0.5)), mean=draw.random() < 0.7)
    return SpikingNetwork({**parts, "readout": readout}), x


def draw_blocks(seed):
    """Blocks of one to three layers, with and without a shortcut. A block may also be first, or fully connected."""
    torch.manual_seed(seed)
    draw = random.Random(seed)
    is_conv, channels, parts = seed % 4 != 3, draw.choice((5, 16)), {}
    shape = draw.randint(1, 3), draw.randint(3, 5), channels, *([draw.randint(5, 8), draw.randint(5, 8)] * is_conv)
    x = (torch.rand(shape) < 0.4).float()

    def make_layer(inputs, outputs, kernel, stride=1):
        options = {"neuron": draw.choice((*NEURONS[:3], *NEURONS)), "norm": draw.choice(("batch", "weight", "none"))}
        if is_conv:
            return layers.SpikingConv2d(inputs, outputs, kernel, stride, kernel // 2, **options)
        return layers.SpikingLinear(inputs, outputs, **options)

    if draw.random() < 0.6:
        parts["stem"] = make_layer(channels, channels, 3)
        x = x[:1].expand(shape) if draw.random() < 0.5 else x
    for number in range(draw.randint(1, 2)):
        has_shortcut = draw.random() < 0.5
        outputs, stride = (draw.choice((7, 32, 70)), draw.choice((1, 2))) if has_shortcut else (channels, 1)
        widths = [channels, *(draw.choice((6, 24)) for _ in range(draw.randrange(3))), outputs]
        body = [make_layer(*widths[k : k + 2], draw.choice((1, 3)), 1 if k else stride) for k in range(len(widths) - 1)]
        shortcut = make_layer(channels, outputs, 1, stride) if has_shortcut else None
        parts[f"block{number}"], channels = layers.BinaryResidual(body, shortcut), outputs
    if is_conv and draw.random() < 0.5:
        parts["pool"] = layers.MaxPool2d(2)
    if is_conv:
        parts |= {"mean": layers.GlobalAvgPool2d(keepdim=draw.random() < 0.5), "flatten": layers.Flatten()}
    parts["readout"] = layers.Readout(channels, 5, mean=seed % 5 > 0)
    if seed % 5 == 0:
        parts["sum"] = layers.OverTime("sum")
    return SpikingNetwork(parts), x


def build_fork(main, side):
    sources = {name: [source] for branch in (main, side) for source, name in itertools.pairwise(["", *branch])}
    ends = [list(main)[-1], list(side)[-1]]
    return layers.Graph({**main, **side, "join": layers.Concatenate()}, {**sources, "join": ends})


def draw_fork(seed):
    """A readout that also gets the means of an earlier map. A layer, or a layer with its pool, makes that map."""
    torch.manual_seed(seed)
    draw = random.Random(seed)
    shape = draw.randint(1, 3), draw.randint(3, 5), 5, 8, 4 * draw.randint(2, 3)
    x, channels = (torch.rand(shape) < 0.4).float(), draw.choice((7, 16))

    def make_conv(inputs, outputs, kernel, stride=1):
        options = {"neuron": draw.choice((*NEURONS[:3], *NEURONS)), "norm": draw.choice(("batch", "weight", "none"))}
        return layers.SpikingConv2d(inputs, outputs, kernel, stride, kernel // 2, **options)

    parts = {"stem": make_conv(5, channels, 3)}
    if seed % 4 < 2:
        parts = {"stem": layers.SpikingConv2d(5, channels, 3, 1, 1, neuron=NEURONS[0]), "pool": layers.MaxPool2d(2)}
    first = (
        make_conv(channels, 21, 3),
        layers.BinaryResidual([make_conv(channels, channels, 3)]),
        layers.BinaryResidual([make_conv(channels, 21, 3, 2), make_conv(21, 21, 1)], make_conv(channels, 21, 1, 2)),
    )[seed % 3]
    main = {"first": first, "mean": layers.AvgPool2d(draw.choice((1, 2))), "flat": layers.Flatten()}
    if draw.random() < 0.3:
        with torch.no_grad():
            features = torch.nn.Sequential(*parts.values(), *main.values())(x).shape[2]
        main["linear"] = layers.SpikingLinear(features, 9, neuron=NEURONS[0])
    side = draw.choice(({}, {"cells": layers.AvgPool2d(2)}, {"cells": layers.AvgPool2d(3)})) | {"all": layers.Flatten()}
    parts["fork"] = build_fork(main, side if seed % 5 else {"all": layers.GlobalAvgPool2d()})
    with torch.no_grad():
        features = torch.nn.Sequential(*parts.values())(x).shape[2]
    return SpikingNetwork({**parts, "readout": layers.Readout(features, 5)}), x


def draw_pooled(seed):
    """Default neurons in whole units of channels before pools, which the chain computes together."""
    torch.manual_seed(seed)
    draw = random.Random(seed)
    shape = (
        draw.randint(1, 4),
        draw.randint(1, 3),
        draw.choice((1, 2, 8)),
        4 * draw.randint(1, 4),
        4 * draw.randint(1, 5),
    )
    x = (torch.rand(shape) < 0.4).float()
    first, second = (draw.choice((16, 32, 48, 80)) for _ in range(2))
    parts = {
        "conv1": layers.SpikingConv2d(shape[2], first, 5, 1, 2, neuron=NEURONS[0]),
        "pool1": layers.MaxPool2d(2),
        "conv2": layers.SpikingConv2d(first, second, 3, 1, 1, neuron=NEURONS[0]),
        "pool2": layers.MaxPool2d(2),
        "flatten": layers.Flatten(),
        "readout": layers.Readout(second * shape[3] * shape[4] // 16, 5),
    }
    return SpikingNetwork(parts), x[:1].expand(shape) if seed % 3 == 0 else x


def one_by_one(network):
    """A copy with a hook, which a chain must not pass over."""
    other = copy.deepcopy(network)
    other.layers.register_forward_hook(lambda *_: None)
    return other


def run_passes(network, x, trace):
    torch.manual_seed(0)  # of the dropouts
    with network.recording(trace):
        output = network(x)
        weights = torch.randn(output.shape, generator=torch.Generator().manual_seed(0))
        return output, [
            *torch.autograd.grad(output, list(network.parameters()), 64 * weights),
            *network.buffers(),
        ]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("draw", "seed"), [*itertools.product([draw_network, draw_blocks], range(60)), *((draw_fork, n) for n in range(24))]
)
def test_results_and_counts_are_those_of_the_layers(draw, seed, monkeypatch):
    monkeypatch.setenv("NEUROFED_CROSSOVER", ("2", "0", "0.3")[seed % 3])
    network, x = draw(seed)
    network.set_precision(("fp16", "fp32")[seed % 2])
    ours, theirs = Trace(), Trace()
    wanted_output, wanted = run_passes(one_by_one(network), x, theirs)
    assert train_at_once(copy.deepcopy(network).layers, x) is not None
    output, found = run_passes(network, x, ours)
    torch.testing.assert_close(output, wanted_output)
    scale = max(float(x.abs().max()) for x in wanted)
    for a, b in zip(found, wanted, strict=True):
        torch.testing.assert_close(a, b, rtol=0, atol=scale * (2e-3, 1e-5)[seed % 2])
    assert (ours.layers, ours.geometry) == (theirs.layers, theirs.geometry)
    if draw is draw_fork and seed % 2 == 0:  # in fp16, the last bit decides whether both branches' gradients cancel
        ours, theirs = ([row for row in trace if row[0] != "stem" or row[1] is Engine.FP] for trace in (ours, theirs))
    assert list(ours) == list(theirs)


@pytest.mark.parametrize("seed", range(12))
def test_neurons_with_their_pool_give_the_bits_of_the_layers(seed, monkeypatch):
    monkeypatch.setenv("NEUROFED_CROSSOVER", "2")  # the layers then leave nothing to torch
    network, x = draw_pooled(seed)
    network.set_precision("fp16")
    ours, theirs = Trace(), Trace()
    assert train_at_once(copy.deepcopy(network).layers, x) is not None
    wanted = run_passes(one_by_one(network), x, theirs)
    torch.testing.assert_close(run_passes(network, x, ours), wanted, rtol=0, atol=0)
    assert list(ours) == list(theirs)
    assert 0 < ours.spike_rate("conv2") < 1


def assert_similar(found, wanted, tolerance):
    scale = max(float(x.abs().max()) for x in wanted[1])
    torch.testing.assert_close(found[0], wanted[0])
    torch.testing.assert_close(found[1], wanted[1], rtol=0, atol=scale * tolerance)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(60))
def test_converted_networks_have_the_results_and_counts_of_the_layers(seed, monkeypatch):
    monkeypatch.setenv("NEUROFED_CROSSOVER", "2")
    # In fp16, the layers round a current once more if each step has its own statistics, which flips single spikes
    network, x = draw_converted(seed) if seed % 2 else draw_converted(seed, ("batch", "none"))
    network.set_precision(("fp16", "fp32")[seed % 2])
    ours, theirs = Trace(), Trace()
    assert train_at_once(copy.deepcopy(network).layers, x) is not None
    wanted = run_passes(other := one_by_one(network), x, theirs)
    assert_similar(run_passes(network, x, ours), wanted, (2e-3, 1e-4)[seed % 2])
    torch.testing.assert_close(list(network.buffers()), list(other.buffers()), rtol=1e-3, atol=1e-3)
    assert [row for row in ours if row[1] is Engine.FP] == [row for row in theirs if row[1] is Engine.FP]
    for name, engine, count in theirs:  # the last bit decides whether a gradient is 0
        assert ours.count(name, engine).dense_ops == count.dense_ops
        assert ours.count(name, engine).executed_ops == pytest.approx(count.executed_ops, rel=0.02)


@pytest.mark.parametrize("channels", [16, 48, 5])
@pytest.mark.parametrize("pool", [layers.MaxPool2d(2), layers.MaxPool2d(1)], ids=["pooled", "alone"])
def test_the_statistics_of_each_step_give_the_gradients_of_fp32(channels, pool):
    """The steps have very different statistics. Few spikes flip in fp16, because the current is exact."""
    torch.manual_seed(0)
    options = {"norm": lambda outputs, _: StepBatchNorm(outputs), "neuron": LIF(reset="none"), "surrogate": atan()}
    conv = layers.SpikingConv2d(2, channels, 3, 1, 1, **options)
    conv.weight.data = torch.randint(-8, 9, conv.weight.shape) / 8
    x = (torch.rand(3, 4, 2, 4, 6) < torch.tensor([0.2, 0.5, 0.9]).view(3, 1, 1, 1, 1)).float()
    readout = layers.Readout(channels * 24 // pool.kernel_size**2, 3)
    network = SpikingNetwork({"conv": conv, "pool": pool, "flatten": layers.Flatten(), "readout": readout})
    wanted = run_passes(one_by_one(network), x, None)[1]
    network.set_precision("fp16")
    for found, expected in zip(run_passes(network, x, None)[1], wanted, strict=True):
        assert (found - expected).norm() <= 0.05 * expected.norm()


@pytest.mark.parametrize("seed", range(6))
@pytest.mark.parametrize("draw", [draw_network, draw_blocks, draw_fork, draw_pooled, draw_converted])
def test_bits_depend_neither_on_threads_nor_on_counting(draw, seed, monkeypatch):
    monkeypatch.setattr("neuro_engine.kernels.native.training._VALUES_OF_TASK", 1)
    (network, x), before, results = draw(seed), torch.get_num_threads(), []
    network.set_precision("fp16")
    try:
        for threads, trace in ((1, Trace()), (3, None)):
            torch.set_num_threads(threads)
            results.append(run_passes(copy.deepcopy(network), x.repeat_interleave(9, 1), trace))
    finally:
        torch.set_num_threads(before)
    torch.testing.assert_close(*results, rtol=0, atol=0)


def make_small_network():
    torch.manual_seed(0)
    hidden = layers.SpikingRecurrent(9, 20, neuron=NEURONS[0])
    return SpikingNetwork({"hidden": hidden, "readout": layers.Readout(20, 3)}), (torch.rand(3, 6, 9) < 0.5).float()


@pytest.mark.slow
@pytest.mark.parametrize("micro_batch", [0, 3])
def test_the_sum_of_unread_traces_is_that_of_their_counts(micro_batch):
    (network, x), sums = make_small_network(), []
    for model in (one_by_one(network), network):
        group, total = CoreGroup(model, Chip.load("single_core")), Trace()
        group.micro_batch, optimizer = micro_batch, torch.optim.Adam(model.parameters(), 0.0)
        for size in (6, 6, 6, 6, 6, 6, 4, 6, 6):
            inputs = x.roll(total.steps, 2)[:, :size]
            total += group.train_step(inputs, torch.arange(size) % 3, F.cross_entropy, optimizer).trace
        total = pickle.loads(pickle.dumps(total))
        sums.append((total.steps, total.samples, dict(total.geometry), list(total)))
        sums[-1] += tuple((part.samples, list(part)) for part in total.split_by_kind())
        assert [part.samples for part in total.split_by_kind()] == [48, 4]
    assert sums[0] == sums[1]


def test_passes_may_overlap_and_be_repeated():
    network, x = make_small_network()
    first, _ = network(x).sum(), network(1 - x)
    once, again = (torch.autograd.grad(first, list(network.parameters()), retain_graph=True) for _ in range(2))
    torch.testing.assert_close(once, again, rtol=0, atol=0)
    torch.testing.assert_close(once, torch.autograd.grad(network(x).sum(), list(network.parameters())), rtol=0, atol=0)


@pytest.mark.parametrize("precision", ["fp16", "fp32"])
@pytest.mark.parametrize("name", ["hidden.weight", "hidden.recurrent_weight", "readout.weight"])
def test_weights_that_are_not_finite_are_refused(name, precision):
    network, x = make_small_network()
    network.set_precision(precision)
    network.layers.get_parameter(name).data[-1, -1] = torch.nan
    with pytest.raises(ValueError, match="contain NaN or infinity"):
        network(x)


def test_the_layers_run_what_the_chain_cannot():
    network, x = make_small_network()
    assert train_at_once(network.layers, x[:1]) is None  # the recurrent weights get no gradient
    assert train_at_once(network.layers, x.clone().requires_grad_()) is None
    with pytest.raises(ValueError, match="hidden: expected an input"):
        network(x[..., :8])
    network.layers["hidden"].weight.requires_grad_(False)
    assert train_at_once(network.layers, x) is None


@pytest.mark.parametrize("case", ["weights on the side", "no layer first", "other order", "a sum", "flat side"])
def test_the_layers_run_the_graphs_that_are_no_simple_fork(case):
    def linear():
        return layers.SpikingLinear(4, 4)

    def flatten():
        return {"flat": layers.Flatten()}

    conv = {"conv": layers.SpikingConv2d(4, 4, 1), "all": layers.Flatten()}
    graph = {
        "weights on the side": build_fork(conv, {**flatten(), "linear": linear()}),
        "no layer first": build_fork({"all": layers.Flatten(), "linear": linear()}, flatten()),
        "flat side": build_fork({"linear": linear()}, flatten()),
    }.get(case, build_fork(conv, flatten()))
    graph.sources |= {"other order": {"join": ("flat", "all")}, "a sum": {"flat": ("", "conv")}}.get(case, {})
    stem = {"stem": layers.SpikingConv2d(2, 4, 1), **(flatten() if case == "flat side" else {})}
    network, x = SpikingNetwork({**stem, "graph": graph, "readout": layers.Readout(8, 3)}), torch.ones(2, 3, 2, 1, 1)
    assert train_at_once(network.layers, x) is None
    assert network(x).shape == (3, 3)


def test_the_layers_refuse_a_skip_of_another_shape():
    block = layers.BinaryResidual([layers.SpikingLinear(9, 4)])
    network = SpikingNetwork({"block": block, "readout": layers.Readout(4, 3)})
    with pytest.raises(ValueError, match="expected a skip like its current"):
        network(torch.ones(2, 3, 9))


def widen_readout(parts):
    parts["readout"].weight.data, parts["readout"].bias.data = torch.ones(4, 20), torch.ones(4)


CHANGES = {
    "neuron": lambda parts: setattr(parts["hidden"], "neuron", replace(NEURONS[0], threshold=0.1)),
    "mean": lambda parts: setattr(parts["readout"], "mean", False),
    "norm": lambda parts: setattr(parts["hidden"].norm, "factor", 2.0),
    "evaluation": lambda parts: parts.eval(),
    "parameter": lambda parts: setattr(parts["readout"], "bias", torch.nn.Parameter(torch.ones(3))),
    "shape of data": widen_readout,
    "strides of data": lambda parts: setattr(parts["readout"].weight, "data", torch.ones(20, 3).T),
    "layer": lambda parts: parts.update({"readout": layers.Readout(20, 7)}),
    "hook": lambda parts: parts["hidden"].register_forward_hook(lambda *seen: 1 - seen[2]),
    "hook of the chain": lambda parts: parts.register_forward_hook(lambda *seen: -seen[2]),
    "hook of a weight": lambda parts: parts["readout"].weight.register_hook(lambda grad: 2 * grad),
    "frozen weight": lambda parts: parts["hidden"].weight.requires_grad_(False),
    "precision": lambda parts: [setattr(layer, "precision", FP32) for layer in parts.values()],
}


@pytest.mark.parametrize("change", CHANGES)
def test_a_change_between_steps_acts_as_in_a_new_network(change):
    results = []
    for earlier_steps in (0, 3):
        torch.manual_seed(0)
        hidden = layers.SpikingLinear(9, 20, norm="batch", neuron=NEURONS[0])
        network = SpikingNetwork({"hidden": hidden, "readout": layers.Readout(20, 3)})
        hidden.norm.momentum, x = 0.0, (torch.rand(3, 6, 9) < 0.5).float()
        group, optimizer = CoreGroup(network, Chip.load("single_core")), torch.optim.SGD(network.parameters(), 0.0)
        for _ in range(earlier_steps):
            group.train_step(x, torch.arange(6), lambda output, _: output.square().mean(), optimizer)
        CHANGES[change](network.layers)
        network.zero_grad()
        step = group.train_step(x, torch.arange(6), lambda output, _: output.square().mean(), optimizer)
        results.append(([step.outputs, *(p.grad for p in network.parameters())], list(step.trace)))
    torch.testing.assert_close(results[0][0], results[1][0], rtol=0, atol=0)
    assert results[0][1] == results[1][1]


def test_the_update_is_counted_again_for_another_optimizer():
    network, x = make_small_network()
    group, state_sizes = CoreGroup(network, Chip.load("single_core")), []
    for kind in (torch.optim.Adam, torch.optim.SGD, torch.optim.Adam):
        step = group.train_step(x, torch.arange(6) % 3, F.cross_entropy, kind(network.parameters(), 0.01))
        state_sizes.append(step.trace.count("readout", Engine.UPDATE).reads[TensorClass.OPTIMIZER].elements)
    assert state_sizes == [3 * 63, 63, 3 * 63]


def test_a_trained_network_is_copied_and_freed_like_any_other():
    network, x = make_small_network()
    optimizer = torch.optim.Adam(network.parameters())
    CoreGroup(network, Chip.load("single_core")).train_step(x, torch.arange(6) % 3, F.cross_entropy, optimizer)
    for other in (copy.deepcopy(network), pickle.loads(pickle.dumps(network))):
        other.layers["readout"].bias.data += 1
        assert not torch.equal(other(x), network(x))
    weight = weakref.ref(network.layers["hidden"].weight)
    gc.disable()
    try:
        del network, optimizer
        assert weight() is None
    finally:
        gc.enable()
