"""`load=`, `train=`, `local=`, a strategy object and `own_forward` work with each other option, or are refused.

These runs are simulated. `tests/e2e/test_own_code.py` has real workers.
"""

import functools
import itertools
import sys
from pathlib import Path

import numpy as np
import pytest
import torch
from support.common import need
from support.offline_ray import ADDRESS, need_isolated_ray, start_cluster
from support.own_round import train
from support.user_networks.spikes import Triangle
from torch import nn

import neurofed
from neurofed.errors import ConfigError

CLIENTS, ROUNDS, EXAMPLES = 4, 3, 16
ROUNDING = 1e-6
INPUTS = torch.rand(CLIENTS + 1, EXAMPLES, 8, generator=torch.Generator().manual_seed(0))
*PARTS, TEST = ((inputs, inputs[:, :3].argmax(1)) for inputs in INPUTS)


def create_net():
    # Before a batch norm, a bias has only rounding errors as its gradient, and Adam would enlarge them
    return nn.Sequential(nn.Linear(8, 6, bias=False), nn.BatchNorm1d(6), nn.ReLU(), nn.Linear(6, 3))


def load(folder):
    return PARTS[int((folder / "part.txt").read_text())], TEST


class PlainMean:
    def aggregate(self, model, updates):
        return {name: np.mean([update.model[name] for update in updates], 0) for name in model}


ARGUMENTS = {
    "load": {"load": load},
    "train": {"train": train},
    "local": {"local": [nn.BatchNorm1d]},
    "strategy object": {"strategy": PlainMean()},
}
OPTIONS = {
    **{name: {"strategy": name} for name in ("fedprox", "fedadam", "median", "scaffold")},
    **{name: {"codec": name} for name in ("int8", "top-k", "low-rank")},
    "codec in both directions": {"codec": "int8", "settings": {"codec.down": "int8"}},
    "secure-aggregation": {"privacy": "secure-aggregation"},
    "dp": {"privacy": "dp", "settings": {"privacy.noise": 0.001}},
    "selection": {"selection": "utility"},
    "per_round": {"per_round": 3},
    "client_dropout": {"client_dropout": 0.2},
    "deadline_s": {"deadline_s": 1000},
    "equal_weights": {"equal_weights": True},
    "allow_other_code": {"allow_other_code": True},
    "local_steps": {"local_steps": 3},
    "buffer": {"buffer": 2},
    "late_layers": {"late_layers": 1, "warm_up": 1},
    "replay": {"replay": 3},
    "max_drop": {"max_drop": 0.5, "load": load},  # it needs local data
    "baselines": {"baselines": True},
    "no trace": {"trace": False},
    "last_sums": {"settings": {"workload.last_sums": True}},
    "bf16": {"settings": {"workload.precision": "bf16"}},
}
CHOICES = ARGUMENTS | OPTIONS
TOGETHER = {"load with train": ARGUMENTS["load"] | ARGUMENTS["train"]}
"""Neither may change a bit of the weights, so one run checks both. Each alone with each option is a drill."""
PAIRS = [
    (argument, other)
    for argument, other in [*itertools.combinations(ARGUMENTS, 2), *itertools.product(ARGUMENTS | TOGETHER, OPTIONS)]
    if (ARGUMENTS | TOGETHER)[argument].keys().isdisjoint(CHOICES[other].keys() - {"load"})
]
OF_AGGREGATOR = (
    *("strategy object", "fedadam", "median", "selection", "per_round", "client_dropout", "deadline_s"),
    *("equal_weights", "allow_other_code"),
)
"""A client's training is the same with each of these. So CI runs `own_forward` with the first, and drills the rest."""
NEED_WORKERS = ("secure-aggregation", "buffer")
REFUSED = {
    *itertools.product(ARGUMENTS | TOGETHER, NEED_WORKERS),
    *itertools.product(["local"], ["baselines", "last_sums"]),
    *itertools.product(["strategy object"], ["top-k", "dp", "late_layers", "max_drop", "last_sums"]),
}


def run(out, *, model=create_net, own_forward=False, load=None, train=None, local=(), **options):
    data = {"clients": PARTS, "test": TEST}
    if load:
        data = {"load": load, "input_shape": (8,)}
        for index in range(CLIENTS):
            (out / f"parts/worker-{index}").mkdir(parents=True, exist_ok=True)
            (out / f"parts/worker-{index}/part.txt").write_text(str(index))
        options |= {"data": {"site": out / "parts"}, "workers": CLIENTS}
    settings = {"batch_size": 8, "precision": "fp32", "classes": 3, "own_forward": own_forward}
    workload = neurofed.define_workload(model, **data, train=train, local=local, **settings)
    return neurofed.run(workload, rounds=ROUNDS, out=out / "runs", progress=False, **options)


def read_weights(ended):
    return ended.load_into(create_net()).state_dict()


@pytest.fixture(scope="module")
def usual_weights(tmp_path_factory):
    """Gives the weights of a run with only one argument or option, or with none."""

    @functools.cache
    def read(name=None):
        return read_weights(run(tmp_path_factory.mktemp("usual"), **((CHOICES | TOGETHER)[name] if name else {})))

    return read


def differ(weights, others):
    """Whether two models differ by more than rounding."""
    return any((weights[name] - others[name]).abs().max() > ROUNDING for name in weights)


def is_repeated(pair):
    argument, other = pair
    return argument in ("load", "train") and other in OPTIONS and pair not in REFUSED


@pytest.mark.slow
@pytest.mark.parametrize(
    "pair", [pytest.param(pair, marks=[pytest.mark.drill] * is_repeated(pair), id=" and ".join(pair)) for pair in PAIRS]
)
def test_a_pair_works_or_is_refused(pair, tmp_path, usual_weights):
    argument, other = pair
    options = CHOICES[other] | (ARGUMENTS | TOGETHER)[argument]
    if other == "dp":
        need("dp_accounting", "privacy")
    if pair in REFUSED:
        with pytest.raises(ConfigError):
            run(tmp_path, **options)
        assert not (tmp_path / "runs").exists()
        return
    ended = run(tmp_path, **options)
    assert (ended.report["state"], len(ended.rounds)) == ("completed", ROUNDS)
    assert len({row["model_sha256"] for row in ended.rounds}) == ROUNDS
    weights = read_weights(ended)
    assert bool(weights["1.running_mean"].any()) == ("local" not in pair)
    if other == "dp":  # its noise is secret
        assert differ(weights, usual_weights(argument))
    elif argument == "local":  # an option changes the weights with local layers exactly if it does without them
        assert differ(weights, usual_weights("local")) == differ(usual_weights(other), usual_weights())
    else:
        # `load` and `train` do what the run does without them. The object differs from FedAvg only in its rounding.
        # No round drops by half here, so `max_drop` changes nothing.
        expected = usual_weights() if other == "max_drop" else usual_weights(other)
        torch.testing.assert_close(weights, expected, rtol=0, atol=ROUNDING if argument == "strategy object" else 0)


class SpikingNet(nn.Module):
    """Hand-written neurons, which are converted by default."""

    def __init__(self):
        super().__init__()
        self.hidden, self.norm, self.scores = nn.Linear(8, 6, bias=False), nn.BatchNorm1d(6), nn.Linear(6, 3)

    def forward(self, x):
        current, membrane, spikes, record = self.norm(self.hidden(x)), 0, 0, []
        for _ in range(3):
            membrane = 0.5 * membrane * (1 - spikes) + current
            record.append(spikes := Triangle.apply(membrane - 0.5))
        return self.scores(torch.stack(record)).mean(0)


@pytest.mark.slow
@pytest.mark.parametrize(
    "other", [pytest.param(name, marks=[pytest.mark.drill] * (name in OF_AGGREGATOR[1:])) for name in CHOICES]
)
def test_own_forward_trains_as_the_converted_module_does(other, tmp_path):
    options = CHOICES[other] | {"model": SpikingNet}
    if other == "dp":
        need("dp_accounting", "privacy")
    if other in NEED_WORKERS:
        with pytest.raises(ConfigError):
            run(tmp_path, own_forward=True, **options)
        return
    own, usual = (run(tmp_path / str(flag), own_forward=flag, **options) for flag in (True, False))
    assert (own.report["state"], len({row["model_sha256"] for row in own.rounds})) == ("completed", ROUNDS)
    is_converted = [not any("was not converted" in note for note in x.report["notes"]) for x in (own, usual)]
    assert is_converted == [False, other not in ("train", "local")]
    if other != "dp":  # its noise is secret
        weights = (dict(x.load_into(SpikingNet()).named_parameters()) for x in (own, usual))
        torch.testing.assert_close(*weights, rtol=0, atol=1e-4)  # a codec may round the other way


RAY_ROWS = (
    ("load", "train", "local", "max_drop", "codec in both directions", "replay"),
    ("strategy object", "per_round", "client_dropout", "deadline_s", "int8"),
    ("load", "last_sums", "baselines", "selection"),
)
"""Each argument, and the options that `test_ray_meets_each_option` of the built-in workloads lacks."""


def compare_ray_rows():
    for index, row in enumerate(RAY_ROWS):
        options = {key: value for name in row for key, value in CHOICES[name].items()}
        here, on_ray = (run(Path(f"{index}-{bool(ray)}"), **options, ray=ray) for ray in (None, ADDRESS))
        assert [one["model_sha256"] for one in on_ray.rounds] == [one["model_sha256"] for one in here.rounds], row
        assert (on_ray.metrics, on_ray.report["baselines"]) == (here.metrics, here.report["baselines"]), row


@pytest.mark.drill
@pytest.mark.slow
def test_each_argument_gives_the_same_weights_on_ray(tmp_path):
    need_isolated_ray()
    tests = Path(__file__).parents[1]
    script = f"import sys; sys.path += {[str(tests), str(tests / 'property')]}; import {Path(__file__).stem} as rows"
    with start_cluster(tmp_path) as cluster, cluster.occupy_first_node():
        done = cluster.run([sys.executable, "-c", f"{script}; rows.compare_ray_rows()"], tmp_path / "driver")
    assert done.returncode == 0, done.stderr[-3000:]
