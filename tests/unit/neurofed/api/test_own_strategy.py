"""`strategy=` with an object: an own rule, or one of Flower's strategies. A plain torch loop gives the right values."""

import copy
import runpy
from pathlib import Path

import numpy as np
import pytest
import torch
from flwr.app import ArrayRecord, ConfigRecord, Context, Message, MetricRecord, RecordDict
from flwr.serverapp import strategy as flower_strategies
from flwr.serverapp.strategy import FedAdam, FedAvg
from support.common import need
from support.interoperability import flower_strategies as by_hand
from support.interoperability.flower_strategies import LIMIT, SIZES, federate, measure_error
from support.processes import run as run_process
from torch import nn
from torch.utils.data import TensorDataset

import neurofed
from neurofed import flower
from neurofed.errors import ConfigError, RunFailedError
from neurofed.options import spec
from server.rounds.grid import BaseGrid
from server.strategy_objects.attributes import restore_attributes, store_attributes
from worker.client_app import build_app
from workloads import registry

EXAMPLE = Path(__file__).parents[4] / "examples" / "fednova.py"
FedNova = runpy.run_path(str(EXAMPLE))["FedNova"]


class Momentum:
    """Has a state, which a new object lacks."""

    velocity = None

    def aggregate(self, model, updates):
        change = {name: sum(u.model[name] for u in updates) / len(updates) - x for name, x in model.items()}
        self.velocity = {name: x + (0.9 * self.velocity[name] if self.velocity else 0) for name, x in change.items()}
        return {name: x + self.velocity[name] + 1e-3 * torch.rand(()) for name, x in model.items()}


class Recorder:
    """Takes the first client's model, unless `change` makes another."""

    def __init__(self, change=dict):
        self.change, self.updates = change, []

    def aggregate(self, model, updates):
        self.updates += updates
        return self.change(updates[0].model)


def interrupt(strategy, out, run_id):
    def stop(_row):
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        federate(strategy, out, run_id=run_id, progress=stop)
    assert len([row for row in neurofed.open_run(out / run_id).rounds if row["model_sha256"]]) < by_hand.ROUNDS


@pytest.mark.slow
def test_the_example_is_fednova(tmp_path):
    def normalise(weights, results):
        shares, steps = torch.tensor(SIZES) / sum(SIZES), torch.tensor([1.0, 3, 2, 5, 2])
        return weights - (shares @ steps) * ((shares / steps) @ torch.stack([weights - r.weights for r in results]))

    run = federate(FedNova(), tmp_path)
    assert measure_error(run, by_hand.train_by_hand(normalise)) < LIMIT
    assert measure_error(run, by_hand.train_by_hand(by_hand.average)) > 0.1
    assert neurofed.open_run(run.folder).report["strategy"] == "own:FedNova"
    assert "own:FedNova" in (run.folder / "report.html").read_text()


@pytest.mark.slow
def test_the_example_learns_the_digits(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    runpy.run_path(str(EXAMPLE), run_name="__main__")
    assert neurofed.open_run(next(tmp_path.glob("runs/*/report.json")).parent).accuracy > 0.8


@pytest.mark.slow
def test_a_rule_sees_each_client_in_the_order_of_clients(tmp_path):
    clients = [TensorDataset(torch.rand(n + 1, 6), torch.zeros(n + 1).long()) for n in range(12)]
    module, rule = by_hand.build_module(), Recorder()
    run = neurofed.federate(module, clients, by_hand.TEST, strategy=rule, rounds=1, batch_size=4, out=tmp_path)
    seen = [(u.client, u.round, u.examples, u.steps) for u in rule.updates]
    assert seen == [(n, 1, n + 1, n // 4 + 1) for n in range(12)]
    assert sum(u.metrics["energy-j"] for u in rule.updates) == pytest.approx(run.report["final"]["energy_j"])
    torch.testing.assert_close(rule.updates[0].model, dict(run.load_into(module).state_dict()), rtol=0, atol=0)


@pytest.mark.slow
def test_a_converted_module_has_its_own_names_wherever_the_values_are_its_own(tmp_path):
    snn = need("snntorch", "interop")
    hidden, last = snn.Leaky(0.9, init_hidden=True, learn_threshold=True), snn.Leaky(0.8, init_hidden=True, output=True)
    module, rule = nn.Sequential(nn.Linear(6, 8), hidden, nn.Linear(8, 3), last), Recorder()
    run = neurofed.federate(module, by_hand.CLIENTS, by_hand.TEST, strategy=rule, rounds=1, steps=4, out=tmp_path)
    assert not any("not converted" in note for note in run.report["notes"])
    seen, trained = rule.updates[0].model, run.load_into(module).state_dict()
    assert {"0.weight", "0.bias", "2.weight", "2.bias"} <= seen.keys()
    assert all(torch.equal(x, trained[name]) for name, x in seen.items() if name in trained)


@pytest.mark.slow
def test_a_resumed_rule_continues_with_its_attributes(tmp_path):
    whole = federate(Momentum(), tmp_path)
    interrupt(Momentum(), tmp_path, "broken")
    for other, says in (("fedavg", "pass the object as strategy= again"), (FedNova(), "keeps its strategy own:Mom")):
        with pytest.raises(ConfigError, match=says):
            federate(other, tmp_path, resume="broken")
    resumed = federate(Momentum(), tmp_path, resume="broken")
    assert resumed.rounds[-1]["model_sha256"] == whole.rounds[-1]["model_sha256"]


@pytest.mark.slow
@pytest.mark.parametrize(("make", "says"), [(Recorder, "'updates' holds .* ClientUpdate"), (FedAdam, "Flower stores")])
def test_a_run_without_the_state_of_its_strategy_is_not_resumed(tmp_path, make, says):
    interrupt(make(), tmp_path, "broken")
    with pytest.raises(ConfigError, match=f"{says}.* initial='broken'"):
        federate(make(), tmp_path, resume="broken")
    assert neurofed.open_run(tmp_path / "broken").state == "stopped"
    assert federate(make(), tmp_path, initial="broken", rounds=1).state == "completed"


def test_attributes_come_back_with_their_types():
    first, second = Momentum(), Momentum()
    first.velocity = {3: (torch.tensor([[1.5, 2]]).double().T, np.float32(2), np.eye(2, dtype=bool)), "a": [None, {1}]}
    restore_attributes(second, store_attributes(first))
    assert repr(second.velocity) == repr(first.velocity)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "says"),
    [
        (lambda _model: None, "a dict of tensors, got NoneType"),
        (lambda model: {**model, "0.bias": None}, "no tensor '0.bias'"),
        (lambda model: {**model, "bias": 1}, "'bias', which the model does not have"),
        (lambda model: {name: x.t() for name, x in model.items()}, r"'0.weight' of the shape \(8, 6\), got \(6, 8\)"),
        (lambda model: {name: x / 0 for name, x in model.items()}, "NaN or infinity in '0.weight'"),
    ],
)
def test_a_wrong_model_from_a_rule_fails_the_run(tmp_path, change, says):
    with pytest.raises(RunFailedError, match=f"Recorder.aggregate.*{says}"):
        federate(Recorder(change), tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize("name", by_hand.CASES)
def test_flowers_strategies_train_and_evaluate_as_their_formulas_say(tmp_path, name):
    row = by_hand.compare_strategy(name, tmp_path)
    assert row["works"], row


class Decaying(FedAvg):
    """Halves the learning rate in each round, and sends its first client a model of zeros."""

    def configure_train(self, server_round, arrays, config, grid):
        config["lr"] *= 0.5
        first, *others = sorted(super().configure_train(server_round, arrays, config, grid), key=self.find_node)
        zeros = ArrayRecord({name: torch.zeros(x.shape) for name, x in arrays.items()})
        return [Message(RecordDict({"w": zeros, "c": config}), self.find_node(first), "train"), *others]

    def find_node(self, message):
        return message.metadata.dst_node_id


@pytest.mark.slow
def test_all_that_a_flower_strategy_chooses_and_sends_has_its_effect(tmp_path):
    def list_clients(replies, _key):
        return MetricRecord({"clients": [reply["metrics"]["partition-id"] for reply in replies]})

    options = {"arrayrecord_key": "w", "configrecord_key": "c", "weighted_by_key": "loss", "fraction_evaluate": 0.6}
    options |= {"train_metrics_aggr_fn": list_clients, "evaluate_metrics_aggr_fn": list_clients}
    run, again = (federate(Decaying(fraction_train=0.4, **options), tmp_path) for _ in range(2))
    weights = by_hand.flatten(by_hand.build_module())
    for row in run.rounds:
        starts = zip((0 * weights, weights), map(int, row["strategy_metrics"].values()), strict=True)
        results = [by_hand.train_client(x, client, by_hand.LR / 2 ** row["round"]) for x, client in starts]
        weights = by_hand.average(weights, [result._replace(examples=result.loss) for result in results])
        assert sum(name.startswith("strategy/clients/") for name in row["metrics"]) == 3
    assert measure_error(run, weights) < LIMIT
    assert len({tuple(row["strategy_metrics"].values()) for row in run.rounds}) > 1
    assert again.rounds[-1]["model_sha256"] == run.rounds[-1]["model_sha256"]


@pytest.mark.slow
def test_what_no_client_gets_from_a_flower_strategy_is_named(tmp_path):
    class Configuring(FedAvg):
        def configure_train(self, server_round, arrays, config, grid):
            config["epochs"] = 3
            return super().configure_train(server_round, arrays, config, grid)

    with pytest.raises(RunFailedError, match="sends 'epochs', which no client reads"):
        federate(Configuring(), tmp_path)
    with pytest.raises(RunFailedError, match="another model than the global one: leave out the codec"):
        federate(Decaying(), tmp_path, codec="int8")
    run = federate(FedAdam(eta_l=0.3, fraction_evaluate=0.0), tmp_path, rounds=1)
    assert "Flower sends eta_l=0.3 to no client: they train with lr=0.1" in run.report["notes"]
    assert run.accuracy is not None
    assert "strategy/loss" not in run.metrics


@pytest.mark.slow
@pytest.mark.parametrize(
    ("strategy", "options", "says"),
    [
        (FedNova, {}, r"write FedNova\(\)"),
        (len, {}, "a method aggregate"),
        (FedAvg(min_train_nodes=6), {}, "waits for min_train_nodes=6 clients, but the run has 5"),
        (FedAvg(), {"selection": "uniform"}, "use its fraction_train"),
        ("own:FedNova", {}, "names an object in a script"),
        *(
            (strategy, options, says)
            for strategy in (FedNova(), FedAvg())
            for options, says in (
                ({"privacy": "secure-aggregation"}, "sees each update"),
                ({"privacy": "dp"}, "sees each update"),
                ({"buffer": 2}, "need real workers"),
                ({"every_s": 5}, "need real workers"),
                ({"settings": {"strategy.mu": 1}}, "has no settings"),
                ({"max_drop": 0.1}, "cannot take back"),
                ({"late_layers": 1, "warm_up": 1}, "other tensors"),
                ({"codec": "top-k", "settings": {"codec.turns": True}}, "codec.turns=false"),
                ({"http": 8080}, "without a dashboard"),
            )
        ),
    ],
)
def test_what_cannot_work_is_refused_before_the_run(tmp_path, strategy, options, says):
    with pytest.raises(ConfigError, match=says):
        federate(strategy, tmp_path, **options)
    assert not list(tmp_path.iterdir())


@pytest.mark.slow
def test_flowers_strategy_waits_for_its_minimum_of_clients(tmp_path):
    def train(online):
        population = {"clients": [{"count": 4}, {"count": 1, "online": online}]}
        return federate(FedAvg(min_available_nodes=5), tmp_path, population=population, rounds=2)

    assert [row["updates"] for row in train([[500, 1e9]]).rounds] == [5, 5]
    with pytest.raises(RunFailedError, match="FedAvg waits for min_available_nodes=5 clients, but only 4 have come"):
        train([[0, 1e-30]])


def test_a_legacy_strategy_and_an_object_for_an_aggregator_are_refused(tmp_path):
    from flwr.server.strategy import FedMedian

    with pytest.raises(ConfigError, match=r"subclass flwr\.serverapp\.strategy\.FedMedian"):
        federate(FedMedian(), tmp_path)
    with pytest.raises(ConfigError, match="no object is sent to an aggregator"):
        neurofed.run_spec(strategy=FedNova())


class Mean:
    def aggregate(self, model, updates):
        total = sum(u.examples for u in updates)
        return {name: sum(u.examples / total * u.model[name] for u in updates) for name in model}


@pytest.mark.slow
@pytest.mark.parametrize(
    "options",
    [
        {"equal_weights": True, "local_steps": 2, "trace": False, "late_layers": 1, "baselines": True},
        {"updates": 3, "min_workers": 2, "scale_work": True, "replay": 4, "chip": ["core20_28nm", "fpga_worker"]},
        {"codec": "top-k", "settings": {"codec.down": "top-k", "codec.turns": False}},
    ],
)
def test_the_other_options_change_an_objects_mean_as_they_change_fedavg(tmp_path, options):
    expected = by_hand.flatten(federate("fedavg", tmp_path, **options).load_into(by_hand.build_module()))
    for strategy in (Mean(), FedAvg()):
        assert measure_error(federate(strategy, tmp_path, **options), expected) < (
            1e-2 if "codec" in options else LIMIT
        )


@pytest.mark.slow
def test_an_installed_workload_takes_an_object_and_another_process_opens_the_run(tmp_path):
    options = {"preset": "tiny", "workers": 2, "rounds": 1, "out": tmp_path, "progress": False}
    run = neurofed.run(strategy=FedAvg(), settings={"workload.precision": "fp32"}, **options)  # fp16 flips spikes
    assert run.metrics["strategy/loss"] == pytest.approx(run.metrics["loss"], rel=1e-5)
    done = run_process("simulate", "--resume", run.run_id, "--out", str(tmp_path), folder=tmp_path)
    assert "flower:FedAvg is an object in a script" in " ".join(done.stderr.split())


class AppGrid(BaseGrid):
    """Calls our ClientApp as Flower's runtimes do: only the node knows its partition."""

    def __init__(self, folder):
        self.app, self.folder = build_app(), folder

    def get_node_ids(self):
        return range(10, 10 + len(SIZES))

    def push_messages(self, messages):
        for message in messages:
            vars(message.metadata)["_message_id"] = str(message.metadata.dst_node_id)
        self.replies = [self.app(message, self.create_context(message.metadata.dst_node_id)) for message in messages]
        return [message.metadata.message_id for message in messages]

    def pull_messages(self, reply_to_message_ids):
        return self.replies

    def create_context(self, node):
        config = {"partition-id": node - 10, "num-partitions": len(SIZES), "state-dir": str(self.folder)}
        return Context(1, node, config, RecordDict(), {})

    get_nodes = send_and_receive = None


@pytest.mark.slow
@pytest.mark.parametrize("name", ["FedAdam", "QFedAvg"])
def test_flowers_own_loop_trains_and_evaluates_our_client_app(tmp_path, name):
    settings = {"lr": 1.0, "batch_size": by_hand.BATCH, "optimizer": "sgd", "momentum": 0, "precision": "fp32"}
    workload = neurofed.define_workload(by_hand.build_module(), by_hand.CLIENTS, by_hand.TEST, **settings)
    network = workload.create_task(workload.presets["small"], 0).build_model()
    arguments, aggregate = by_hand.CASES[name]
    config = {"workload": workload.name, "preset": spec.DEFAULT_PRESET}
    flower.set_identity(1, flower.SERVER_NODE_ID)
    with registry.provide(workload):
        result = getattr(flower_strategies, name)(**arguments).start(
            AppGrid(tmp_path),
            ArrayRecord(network.state_dict()),
            train_config=ConfigRecord({**config, "lr": by_hand.LR}),
            evaluate_config=ConfigRecord(config),
        )
    expected, module = by_hand.train_by_hand(copy.copy(aggregate)), by_hand.build_module()
    weights = np.concatenate([x.ravel() for x in result.arrays.to_numpy_ndarrays()])
    np.testing.assert_allclose(weights, expected, atol=1e-5)
    nn.utils.vector_to_parameters(expected, module.parameters())
    loss = nn.functional.cross_entropy(module(by_hand.TEST.tensors[0]), by_hand.TEST.tensors[1]).item()
    assert result.evaluate_metrics_clientapp[3]["loss"] == pytest.approx(loss, rel=LIMIT)
    assert result.train_metrics_clientapp[3]["energy-j"] > 0
    assert result.train_metrics_clientapp[3]["skipped-steps"] == 0  # Flower fails if only some clients report it
