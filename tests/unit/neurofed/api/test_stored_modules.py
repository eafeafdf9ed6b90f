"""A module that version 0.9 trained with its own forward method keeps it, although it can be converted today."""

import json

import pytest
import torch
from support.common import need
from support.user_networks import NETWORKS
from torch.utils.data import TensorDataset

import neurofed
from neurofed.storage import state_file
from workloads import registry
from workloads.prediction import model_file

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module", params=["learned_beta", "by_hand"])
def network(request):
    need(NETWORKS[request.param].library, "interop")
    return NETWORKS[request.param]


def remove_settings(folder):
    """Make the log one of version 0.9, whose runs store no settings."""
    log = folder / "events.jsonl"
    first, *others = log.read_text().splitlines(keepends=True)
    event = json.loads(first)
    event["run_submitted"]["version"] = "0.9.0"
    del event["run_submitted"]["spec"]["resolved_settings"]
    log.write_text("".join([json.dumps(event), "\n", *others]))


@pytest.fixture(scope="module")
def stored(network, tmp_path_factory):
    """Today's workload, a whole run of version 0.9, and some inputs. The run `cut` beside it lacks its last round."""
    out = tmp_path_factory.mktemp("runs")
    torch.manual_seed(0)
    module, (inputs, targets) = network.build(), network.draw(24, max_steps=5)
    data = [TensorDataset(inputs[:12], targets[:12])], TensorDataset(inputs[12:], targets[12:])
    earlier = neurofed.define_workload(module, *data, rounds=3, own_forward=True)
    whole = neurofed.run(earlier, out=out, run_id="whole", progress=False)
    with pytest.raises(ZeroDivisionError):
        neurofed.run(earlier, out=out, run_id="cut", progress=lambda _: 1 / 0)
    for name in ("whole", "cut"):
        remove_settings(out / name)
    today = neurofed.define_workload(module, *data, rounds=3)
    return today, neurofed.open_run(whole.folder, workload=today), inputs


def test_a_run_resumes_to_the_same_weights(stored):
    today, whole, _ = stored
    resumed = neurofed.run(today, out=whole.folder.parent, resume="cut", progress=False)
    assert resumed.rounds[-1]["model_sha256"] == whole.rounds[-1]["model_sha256"]


@torch.no_grad()
def test_its_model_has_the_outputs_of_the_module(network, stored):
    _, whole, inputs = stored
    assert torch.equal(whole.model()(inputs), whole.load_into(network.build())(inputs))


def test_a_new_run_starts_from_its_model(stored):
    today, whole, _ = stored
    new = neurofed.run(today, out=whole.folder.parent, initial="whole", rounds=1, progress=False)
    assert new.settings().own_forward
    assert new.report["gain"]["before"] == whole.accuracy


def test_its_model_file_predicts(stored, tmp_path):
    today, whole, inputs = stored
    path = tmp_path / "model.safetensors"
    with registry.provide(today):
        model_file.write(whole._load_model(None), path)
        arrays, metadata = state_file.read(path)
        del metadata["settings"]["own_forward"], metadata["settings"]["force_conversion"]
        state_file.write(path, arrays, metadata)
        network = model_file.read(path).predictor().network
    with torch.no_grad():
        assert torch.equal(network(inputs[None]), whole.model()(inputs))
