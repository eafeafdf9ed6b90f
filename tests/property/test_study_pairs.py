"""Each argument that only `federate` has works with each other option, or is refused before the run starts."""

import itertools

import pytest
import torch
from support.near_copies import nudge
from torch.utils.data import TensorDataset

import neurofed
from neuro_engine.layers import Readout, SpikingLinear
from neurofed.errors import ConfigError
from neurofed.events.log import fold_log
from neurofed.storage.run_folder import EVENTS_FILE

CLIENTS, ROUNDS = 8, 3
LABELS = torch.arange(96) % 4
DATA = TensorDataset(torch.rand(96, 8, generator=torch.Generator().manual_seed(0)) + torch.eye(8)[LABELS], LABELS)
ARGUMENTS = {
    "per_round": {"per_round": 6},
    "client_dropout": {"client_dropout": 0.2},
    "population": {"population": {"clients": [{"count": CLIENTS - 1}, {"count": 1, "dropout": 1.0}]}},
    "deadline_s": {"deadline_s": 1000},
    "last_sums": {"last_sums": True},
}
OPTIONS = {
    **{name: {"strategy": name} for name in ("fedprox", "fedadam", "median")},
    "scaffold": {"strategy": "scaffold", "optimizer": "sgd", "momentum": 0},
    "codec": {"codec": "top-k"},
    "secure-aggregation": {"privacy": "secure-aggregation"},
    "dp": {"privacy": "dp", "settings": {"privacy.noise": 0.001}},
    "equal_weights": {"equal_weights": True},
    "local_steps": {"local_steps": 2},
    "buffer": {"buffer": 4},
    "late_layers": {"late_layers": 1, "warm_up": 1},
    "replay": {"replay": 3},
    "max_drop": {"max_drop": 0.5},
}
PAIRS = [*itertools.combinations(ARGUMENTS, 2), *itertools.product(ARGUMENTS, OPTIONS)]
REFUSED = {
    ("client_dropout", "population"),
    *itertools.product(["last_sums"], ["median", "dp", "replay"]),
    *itertools.product(ARGUMENTS, ["secure-aggregation", "buffer", "max_drop"]),
}


def federate(pair, out):
    first, second = ((ARGUMENTS | OPTIONS)[name] for name in pair)
    torch.manual_seed(0)
    network = torch.nn.Sequential(SpikingLinear(8, 16, analog_input=True), Readout(16, 4))
    common = {"workers": CLIENTS, "rounds": ROUNDS, "steps": 2, "out": out, "progress": False}
    return neurofed.federate(network, DATA, nudge(DATA), **common, **first, **second)


@pytest.mark.drill
@pytest.mark.parametrize("pair", PAIRS, ids=" and ".join)
def test_a_pair_works_or_is_refused(pair, tmp_path):
    if pair in REFUSED:
        with pytest.raises(ConfigError):
            federate(pair, tmp_path)
        assert not list(tmp_path.iterdir())
        return
    run = federate(pair, tmp_path)
    assert (run.report["state"], len(run.rounds)) == ("completed", ROUNDS)
    assert run.accuracy is not None
    updates = [row["updates"] for row in run.rounds]
    if "per_round" in pair:
        assert max(updates) <= 6
    is_someone_missing = bool({"per_round", "client_dropout", "population"} & set(pair))
    assert (min(updates) < CLIENTS) == is_someone_missing
    if "last_sums" in pair:
        assert fold_log(run.folder / EVENTS_FILE).sums.round == ROUNDS
