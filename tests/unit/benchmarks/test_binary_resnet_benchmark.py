import pytest
import torch
import torch.nn.functional as F
from support.common import need

from benchmarks.binary_resnet.__main__ import LARGE, TRIALS, VARIANTS, Experiment, list_targets, run_variants
from benchmarks.binary_resnet.relu_twin import RELU_TWIN
from benchmarks.binary_resnet.step import JellyResNet
from benchmarks.pretrained.photos import PhotoSet
from benchmarks.support.ledger import Ledger
from neuro_engine.models import BuildOptions, build_classifier
from workloads.image_classification import WORKLOAD


@pytest.mark.slow
def test_the_peer_has_our_logits_and_gradients():
    need("spikingjelly", "interop")
    torch.manual_seed(0)
    options = BuildOptions(width=0.0625, norm="batch", leak=1.0, reset="soft", detach_reset=False)
    ours = build_classifier("spiking_resnet18", 3, size=32, options=options).double()
    peer, images = JellyResNet(ours).double(), torch.randn(4, 3, 32, 32).double().expand(4, -1, -1, -1, -1)
    found = []
    for model in (ours, peer):
        logits = model(images)
        F.cross_entropy(logits, torch.tensor([0, 1, 2, 0])).backward()
        found.append([logits, *(parameter.grad for parameter in model.parameters())])
    torch.testing.assert_close(*found)


@pytest.mark.slow
def test_the_relu_twin_starts_with_the_weights_of_the_network_with_counts():
    found = []
    for workload in (WORKLOAD, RELU_TWIN):
        task = workload.prepare(workload.settings("resnet18-counts", {"weights": "random", "width": "0.0625"}), 0)
        model = task.build_model()
        task.calibrate(model)
        found.append(dict(model.named_parameters()))
    torch.testing.assert_close(*found, atol=0, rtol=0)


@pytest.mark.slow
@pytest.mark.drill
def test_a_quick_run_measures_the_targets_of_the_federations(tmp_path):
    keep = tmp_path / "rows.json"
    run_variants(Experiment(PhotoSet.unpack("digits", tmp_path), tmp_path, quick=True), VARIANTS, keep)
    ledger = Ledger.open(keep)
    unmeasured = [entry["name"] for entry in list_targets(ledger) if entry["value"] is None]
    assert ["SpikingJelly" in name or "memory" in name for name in unmeasured] == [True, True]
    assert all(("accuracy" in row) == (row["variant"] != TRIALS) for row in ledger.rows)
    counts, relu = (row for row in ledger.rows if row["variant"] == LARGE)
    assert counts["chips"] == relu["chips"] == ["vcu128_x5"]
    assert counts["training_j_modelled"] != relu["training_j_modelled"]
