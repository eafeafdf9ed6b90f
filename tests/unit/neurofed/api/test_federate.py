"""`neurofed.federate`, `define_workload` and `profile`, with objects that only this process has."""

import dataclasses
import signal
import threading

import numpy as np
import pytest
import torch
from PIL import Image
from support.common import need
from support.near_copies import nudge
from torch import nn
from torch.utils.data import DataLoader, Subset, TensorDataset

import neurofed
from neuro_engine.layers import Readout, SpikingLinear
from neuro_engine.network import SpikingNetwork
from neurofed.errors import CheckpointError, ConfigError, RunStateError
from workloads.data.torch_datasets import TorchDataset, list_clients, stack_inputs

STEPS, FEATURES, CLASSES = 5, 8, 4


def make_data(count, seed, classes=range(CLASSES)):
    generator = torch.Generator().manual_seed(seed)
    labels = torch.tensor(classes)[torch.arange(count) % len(classes)]
    noise = torch.rand(count, STEPS, FEATURES, generator=generator)
    return TensorDataset(2 * noise + nn.functional.one_hot(labels, FEATURES)[:, None], labels)


CLIENTS, TEST = [make_data(48, 1, [0, 1, 2]), make_data(32, 2, [1, 2, 3])], make_data(60, 3)
QUICK = {"rounds": 2, "lr": 0.02, "batch_size": 16, "progress": False}


class Net(nn.Module):
    """Hand-written neurons, with the batch first."""

    def __init__(self, hidden=16):
        super().__init__()
        self.fc, self.norm, self.drop = nn.Linear(FEATURES, hidden), nn.BatchNorm1d(hidden), nn.Dropout(0.1)
        self.out = nn.Linear(hidden, CLASSES)
        self.register_buffer("mask", torch.arange(hidden) > 0)
        self.leak = nn.Parameter(torch.tensor(0.5))

    def forward(self, x):
        membrane = total = 0
        for frame in x.unbind(1):
            membrane = self.leak * membrane + self.norm(self.fc(frame))
            spikes = (membrane > 1).float() + membrane.sigmoid() - membrane.sigmoid().detach()
            total = total + self.out(self.drop(spikes * self.mask))
        return total


def make_ours():
    return SpikingNetwork({"hidden": SpikingLinear(FEATURES, 16), "out": Readout(16, CLASSES)})


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    torch.manual_seed(0)


@torch.no_grad()
def score(forward):
    inputs, labels = TEST.tensors
    return int((forward(inputs).argmax(1) == labels).sum()) / len(labels)


def are_equal(a, b):
    return a.keys() == b.keys() and all(torch.equal(a[name], b[name]) for name in a)


@pytest.mark.slow
def test_a_module_changes_only_with_load_into_and_then_has_the_runs_accuracy(capsys) -> None:
    net = Net()
    before, random_state = {name: x.clone() for name, x in net.state_dict().items()}, torch.get_rng_state()
    run = neurofed.federate(net, clients=CLIENTS, test=TEST, **{**QUICK, "rounds": 4, "progress": True})
    assert are_equal(net.state_dict(), before)
    assert net.training
    assert all(parameter.grad is None for parameter in net.parameters())
    assert torch.equal(torch.get_rng_state(), random_state)
    assert score(run.load_into(net).eval()) == run.accuracy > 0.6
    assert [worker["examples"] for worker in run.rounds[0]["workers"]] == [48, 32]
    assert run.report["settings"] == {"lr": 0.02, "batch_size": 16}
    assert run.report["final"]["energy_j"] > 0
    assert run.report["uncounted_layers"] == []
    for text in (capsys.readouterr().out, (run.folder / "report.html").read_text(), run._repr_html_()):
        assert "he cost includes 100 % of the module" in text
        assert "ot counted" not in text

    later = neurofed.open_run(run.folder)  # as after a restart of the kernel
    assert are_equal(later.load_into(Net()).state_dict(), net.state_dict())
    with pytest.raises(ConfigError, match=r"use run.load_into\(module\)"):
        later.model()
    other = Net(hidden=8)
    before = {name: x.clone() for name, x in other.state_dict().items()}
    with pytest.raises(CheckpointError, match=r"is \(8,\) in the module and \(16,\) in the run"):
        run.load_into(other)
    assert are_equal(other.state_dict(), before)
    assert score(run.load_into(net, "best")) == max(row["accuracy"] for row in run.rounds)


@pytest.mark.slow
def test_snntorch_trains_with_its_own_loss_and_an_optimizer_of_the_user() -> None:
    snn, functional = need("snntorch", "interop"), need("snntorch.functional", "interop")
    net = nn.Sequential(
        nn.Linear(FEATURES, 16),
        snn.Leaky(0.9, init_hidden=True, learn_threshold=True),
        nn.Linear(16, CLASSES),
        snn.Leaky(0.9, init_hidden=True, output=True),
    )
    options = {"loss": functional.ce_count_loss(), "optimizer": lambda parameters: torch.optim.Adam(parameters, 0.02)}
    run = neurofed.federate(net, CLIENTS, TEST, rounds=3, batch_size=8, micro_batch=3, progress=False, **options)
    run.load_into(net)
    assert score(lambda x: sum(net(frame)[0] for frame in x.unbind(1))) == run.accuracy > 0.4
    assert run.report["uncounted_layers"] == []
    assert run.report["notes"] == ["Sequential takes one time step in each call; the accuracy takes the spike counts"]
    assert run.report["final"]["spike_rate"] > 0


@pytest.mark.slow
def test_our_layers_are_calibrated_and_compared_with_baselines() -> None:
    net = make_ours()
    run = neurofed.federate(net, CLIENTS, TEST, baselines=True, strategy="fedprox", codec="top-k", **QUICK)
    run.load_into(net)
    assert score(lambda x: net(x.transpose(0, 1))) == run.accuracy
    steps = {model["name"]: model["steps"] for model in run.report["baselines"]["models"]}
    assert (steps["worker-0"], steps["worker-1"], steps["pooled"]) == (10, 10, 10), "each may take all steps"
    assert "Federated, alone and pooled" in run._repr_html_()


@pytest.mark.slow
def test_each_of_many_clients_trains_on_its_dataset() -> None:
    run = neurofed.federate(make_ours, [make_data(2 + n, n) for n in range(12)], TEST, rounds=1, progress=False)
    assert {w["name"]: w["examples"] for w in run.rounds[0]["workers"]} == {f"worker-{n}": 2 + n for n in range(12)}


@pytest.mark.slow
@pytest.mark.parametrize("how", ["ctrl-c", "error"])
def test_a_stopped_run_resumes_to_the_same_weights(how) -> None:
    def stop(row):
        assert threading.current_thread() is threading.main_thread()
        return signal.raise_signal(signal.SIGINT) if how == "ctrl-c" else 1 / 0

    net, options = Net(), {**QUICK, "rounds": 3}
    whole = neurofed.federate(net, CLIENTS, TEST, run_id="whole", **options)
    with pytest.raises(KeyboardInterrupt if how == "ctrl-c" else ZeroDivisionError):
        neurofed.federate(net, CLIENTS, TEST, run_id="cut", **{**options, "progress": stop})
    cut = neurofed.open_run("cut")
    assert (cut.state, score(cut.load_into(Net()).eval())) == ("stopped", cut.accuracy)
    with pytest.raises(CheckpointError):
        neurofed.federate(Net(hidden=8), CLIENTS, TEST, resume="cut")
    with pytest.raises(RunStateError, match="already exists"):
        neurofed.federate(net, CLIENTS, TEST, run_id="cut")
    rows = []
    resumed = neurofed.federate(net, CLIENTS, TEST, resume="cut", progress=rows.append)
    assert [row["round"] for row in rows] == [2, 3]
    assert resumed.rounds[-1]["model_sha256"] == whole.rounds[-1]["model_sha256"]


@pytest.mark.slow
def test_a_workload_object_has_the_settings_of_its_function_and_divides_one_dataset() -> None:
    def create_model(classes, hidden=16):
        return SpikingNetwork({"hidden": SpikingLinear(FEATURES, hidden), "out": Readout(hidden, classes)})

    static = TensorDataset(TEST.tensors[0][:, 0], TEST.tensors[1])
    workload = neurofed.define_workload(create_model, lambda: static, nudge(static), name="mine", steps=3, rounds=1)
    settings = {"workload.hidden": 6, "workload.partition": "dirichlet"}
    run = neurofed.run(workload, workers=3, settings=settings, progress=False)
    assert run.model().network.layers["out"].weight.shape == (CLASSES, 6)
    assert sum(worker["examples"] for worker in run.rounds[0]["workers"]) == len(static)
    assert next(run.task().train_batches(0, 1, 1, 0)).inputs.shape == (32, FEATURES)
    with pytest.raises(ConfigError, match="unknown workload 'mine'"):
        neurofed.run("mine")


@pytest.mark.slow
@pytest.mark.parametrize(
    "options",
    [
        {"strategy": "scaffold", "optimizer": "sgd"},
        {"late_layers": 1, "warm_up": 1, "replay": 8},
        {"codec": "top-k", "balance_classes": True, "trace": False},
        {"selection": "uniform", "settings": {"selection.fraction": 0.5}, "chip": ["core20_28nm", "single_core"]},
    ],
)
def test_a_module_with_its_own_forward_method_takes_the_options_of_run(options) -> None:
    net = Net()
    net.norm.requires_grad_(False)
    run = neurofed.federate(net, CLIENTS, TEST, **QUICK, **options)
    assert score(run.load_into(net).eval()) == run.accuracy
    assert run.rounds[0]["model_sha256"] != run.rounds[1]["model_sha256"]
    assert torch.equal(net.norm.weight, torch.ones(16))


@pytest.mark.slow
def test_a_workload_object_trains_on_folders_and_classifies_files(tmp_path) -> None:
    for worker in range(2):
        for name, grey in (("dark", 20), ("light", 200)):
            (folder := tmp_path / f"parts/worker-{worker}/{name}").mkdir(parents=True)
            for number in range(20):
                Image.new("L", (2, 4), grey + number).save(folder / f"{number}.png")

    def create_model(classes):
        return nn.Sequential(nn.Flatten(), nn.Linear(8, classes))

    def read(path):
        with Image.open(path) as image:
            return np.asarray(image) / 100 - 1

    blank = [(np.zeros((4, 2)), 0)]
    workload = neurofed.define_workload(create_model, blank, blank, read=read, lr=0.1, batch_size=8, rounds=2)
    run = neurofed.run(workload, workers=2, data={"camera": "parts"}, progress=False)
    files = [f"parts/worker-0/{name}/0.png" for name in ("dark", "light")]
    assert [prediction.label for prediction in neurofed.predict(files, run=run)] == ["dark", "light"]
    assert run.load_into(create_model(2))(torch.ones(1, 4, 2)).argmax() == 1


@pytest.mark.slow
def test_any_workload_object_trains() -> None:
    from workloads.image_classification import WORKLOAD

    run = neurofed.run(dataclasses.replace(WORKLOAD, name="mine"), preset="tiny", workers=2, rounds=1, progress=False)
    assert (run.state, run.report["workload"], run.report["uncounted_layers"]) == ("completed", "mine", [])
    assert are_equal(run.load_into(run.task().build_model()).state_dict(), run.model().state_dict())


@pytest.mark.slow
def test_other_targets_than_classes_are_scored_by_their_loss() -> None:
    data = TensorDataset(TEST.tensors[0], TEST.tensors[0].mean(1)[:, :CLASSES])
    with pytest.raises(ConfigError, match="pass loss="):
        neurofed.federate(Net(), [data], nudge(data))
    net = Net()
    run = neurofed.federate(net, [data, data], nudge(data), loss=nn.MSELoss(), **QUICK)
    loss = nn.functional.mse_loss(run.load_into(net).eval()(data.tensors[0]), data.tensors[1])
    assert (run.accuracy, run.metrics) == (None, {"loss": pytest.approx(loss.item())})
    assert "<svg" in run._repr_html_()


@pytest.mark.slow
def test_noise_of_differential_privacy_reaches_only_what_the_module_trains() -> None:
    need("dp_accounting", "privacy")
    snn = need("snntorch", "interop")
    net = nn.Sequential(nn.Linear(FEATURES, 16, False), snn.Leaky(0.9, init_hidden=True), nn.Linear(16, CLASSES, False))
    frozen = net[0].weight.requires_grad_(False).clone()
    run = neurofed.federate(net, CLIENTS, TEST, privacy="dp", settings={"privacy.noise": 0.1}, **QUICK)
    run.load_into(net)
    assert torch.equal(net[0].weight, frozen)
    assert score(lambda x: sum(net(frame) for frame in x.unbind(1))) == run.accuracy


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"clients": []}, "the list is empty"),
        ({"clients": [DataLoader(TEST)]}, r"clients\[0\]: expected a Dataset, got a DataLoader"),
        ({"clients": [TEST, Subset(TEST, [])]}, r"clients\[1\]: the Dataset is empty"),
        (
            {"clients": [TensorDataset(TEST.tensors[0], TEST.tensors[1] + 7)]},
            r"from 0 to 3, for the 4 outputs .*has the class 7",
        ),
        ({"clients": [TensorDataset(TEST.tensors[0][..., :3], TEST.tensors[1])]}, "differ in shape"),
        ({"test": TensorDataset(TEST.tensors[0])}, r"test\[0\]: expected a pair"),
        ({"workers": 3}, "expected 2 workers"),
        ({"batchsize": 3}, "did you mean 'batch_size'"),
        ({"lr": -1}, "'lr'"),
        ({"lr": 1, "settings": {"workload.lr": 2}}, "given twice"),
        ({"lr": 0.1, "optimizer": torch.optim.Adam}, "'lr' has no effect"),
        ({"optimizer": torch.optim.SGD(Net().parameters())}, "each round needs a new optimizer"),
        ({"loss": nn.CrossEntropyLoss(reduction="none")}, "mean loss"),
        ({"partition": "dirichlet"}, "each client has its own"),
        ({"classes": ["a", "b"]}, "each of the 2 classes, got 4"),
        ({"privacy": "secure-aggregation"}, "installed package"),
        ({"http": 8080}, "without a dashboard"),
        ({"data": {"camera": "."}}, "cannot use local data"),
        ({"model": nn.Linear(3, 3)}, r"does not run on examples of the shape \(5, 8\)"),
        ({"model": Net().requires_grad_(False)}, "nothing to train"),
        ({"model": "net"}, "expected a torch module"),
    ],
)
def test_mistakes_are_refused_before_the_run_has_a_folder(tmp_path, options, text) -> None:
    with pytest.raises(ConfigError, match=text):
        neurofed.federate(**{"model": Net(), "clients": CLIENTS, "test": TEST, **options})
    assert not list(tmp_path.iterdir())


def test_examples_in_the_forms_of_tonic_and_flwr_datasets() -> None:
    class Partitioner:
        num_partitions = 2

        def load_partition(self, index):
            return [{"writer": "w", "label": index, "image": Image.new("RGB", (3, 2), (255, 0, 51))}]

    clients = TorchDataset(dict(zip("ab", list_clients(Partitioner()), strict=True)))
    (image, _), _ = clients.read([0, 1])
    assert (image.shape, image[:, 0, 0].tolist()) == ((3, 2, 3), pytest.approx([1, 0, 0.2]))
    assert [int(label) for _, label in clients.read([0, 1])] == [0, 1]
    held = [stack_inputs([np.full(1 << 18, value)] * 2) for value in (1, 2)]  # large ones get reused memory
    assert [batch.unique().tolist() for batch in held] == [[1], [2]]
    frames = stack_inputs([np.ones((steps, 2), np.int16) for steps in (1, 3)])
    assert frames[..., 0].tolist() == [[1, 0, 0], [1, 1, 1]]
    with pytest.raises(ConfigError, match="ToFrame"):
        TorchDataset({"test": [(np.zeros(3, [("t", int), ("x", int)]), 0)]}).read([0])


@pytest.mark.slow
def test_profile_takes_a_batch_as_the_module_or_as_a_data_loader_has_it() -> None:
    net, (inputs, labels) = make_ours(), TEST[:12]
    before = {name: x.clone() for name, x in net.state_dict().items()}
    profile = neurofed.profile(net, inputs.transpose(0, 1))
    assert profile == neurofed.profile(net, (inputs, labels))
    assert profile == neurofed.profile(net, [TEST[n] for n in range(12)])
    assert profile == neurofed.profile(net, Subset(TEST, range(12)))
    assert are_equal(net.state_dict(), before)
    assert (profile.examples, [row["layer"] for row in profile.layers]) == (12, ["hidden", "out"])
    assert profile.notes == [
        "the gains of the new spiking layers are calibrated first",
        "the cost includes 100 % of the module's synaptic operations (counted)",
    ]
    assert profile.layers[0]["dense_ops"] == 2 * 12 * STEPS * FEATURES * 16  # FP and WG
    assert sum(row["energy_j"] for row in profile.layers) == pytest.approx(profile.energy_j)
    assert profile.energy_j > neurofed.profile(net, inputs[:, 0], steps=2).energy_j > 0
    own = neurofed.profile(Net(), inputs)
    assert own.examples == 12
    assert (own.counted_share, [row["layer"] for row in own.layers]) == (1, ["fc", "out"])
    assert "<table>" in own._repr_html_()
