"""`federate(last_sums=True)` refits the linear layer in which a module ends, and refuses other modules."""

import pytest
import torch
from support.common import need
from support.near_copies import nudge
from torch import nn
from torch.utils.data import TensorDataset

import neurofed
from neuro_engine.layers import Readout, SpikingLinear
from neurofed.errors import ConfigError
from workloads.torch_module.last_layer import find_head

LABELS = torch.arange(60) % 3
INPUTS = torch.rand(60, 5, 6, generator=torch.Generator().manual_seed(0)) + 3 * torch.eye(6)[LABELS, None]
DATA = TensorDataset(INPUTS, LABELS)
ONE_CLASS_EACH = {"workers": 3, "partition": "classes", "classes_per_worker": 1, "rounds": 1, "progress": False}


class Net(nn.Module):
    def __init__(self, end=lambda out, x: out(x).mean(1), bias=True):
        super().__init__()
        self.out, self.hidden, self.end = nn.Linear(12, 3, bias), nn.Linear(6, 12), end

    def forward(self, x):
        return self.end(self.out, self.hidden(x).relu())


def create_ours():
    return nn.Sequential(SpikingLinear(6, 24), Readout(24, 3))


def create_snntorch(bias=True):
    need("snntorch", "interop")
    import snntorch

    return nn.Sequential(nn.Linear(6, 24), snntorch.Leaky(beta=0.9, init_hidden=True), nn.Linear(24, 3, bias))


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    torch.manual_seed(0)


@pytest.mark.parametrize(
    "create",
    [
        Net,
        create_ours,
        lambda: Net(lambda out, x: out(x.sum(1)).log_softmax(1)),
        lambda: Net(lambda out, x: sum(out(step) for step in x.unbind(1))),
        lambda: Net(lambda out, x: out(x.transpose(0, 1))[-1]),
    ],
)
def test_the_features_and_the_layer_give_the_modules_probabilities(create):
    workload = neurofed.define_workload(create(), DATA, nudge(DATA))
    task = workload.create_task(workload.presets["small"], 0)
    head, model, batch = find_head(task.prepared), task.build_model().eval(), task.prepared.draw_batch(5)
    layer = head.find_layer(model)
    logits = layer.gain * (head.compute_features(model, batch) @ layer.weight.T + layer.bias)
    torch.testing.assert_close(logits.softmax(1), model(batch.inputs).softmax(1))


@pytest.mark.slow
@pytest.mark.parametrize("create", [Net, create_ours, create_snntorch])
def test_last_sums_change_only_the_last_layer_and_separate_the_classes(create):
    module, states, accuracies = create(), [], []
    for run in [neurofed.federate(module, DATA, nudge(DATA), last_sums=on, **ONE_CLASS_EACH) for on in (False, True)]:
        run.load_into(module)
        states.append({name: x.clone() for name, x in module.named_parameters()})
        accuracies.append(run.accuracy)
    assert accuracies[0] < 0.7 < 0.95 < accuracies[1]
    assert [len(x) for name, x in states[0].items() if not torch.equal(x, states[1][name])] == [3, 3]


@pytest.mark.slow
def test_a_module_with_a_fixed_batch_size_sums_each_example_once():
    biases = []
    for size in (-1, 16):
        torch.manual_seed(0)
        module = Net(lambda out, x, size=size: out(x.reshape(size, 5, 12)).mean(1))
        neurofed.federate(module, DATA, nudge(DATA), last_sums=True, batch_size=16, lr=0, **ONE_CLASS_EACH).load_into(
            module
        )
        biases.append(module.out.bias)
    torch.testing.assert_close(*biases)


@pytest.mark.parametrize(
    ("create", "options", "cause"),
    [
        (lambda: nn.Sequential(SpikingLinear(6, 3)), {}, "come from neurons"),
        (lambda: Net(bias=False), {}, "layer out has no bias"),
        pytest.param(lambda: create_snntorch(bias=False), {}, "has no bias", marks=pytest.mark.slow),
        (lambda: Net(lambda out, x: out(x).mean(1).tanh()), {}, "not the sum, the mean or the last"),
        (lambda: Net(lambda out, x: out(x).amax(1)), {}, "not the sum, the mean or the last"),
        (lambda: Net(lambda out, x: (out(x) + x[..., :3]).mean(1)), {}, "not the sum, the mean or the last"),
        (Net, {"strategy": "median"}, "--strategy median"),
    ],
)
def test_last_sums_are_refused_with_the_cause(tmp_path, create, options, cause):
    with pytest.raises(ConfigError, match=f"last_sums: .*{cause}"):
        neurofed.federate(create(), DATA, nudge(DATA), last_sums=True, **ONE_CLASS_EACH, **options)
    assert not list(tmp_path.iterdir())
