"""Studies in Python: skewed partitions, sampled clients, dropouts and last sums."""

import pytest
import torch
from torch.utils.data import TensorDataset

import neurofed
from neuro_engine.layers import Readout, SpikingLinear
from neurofed.errors import ConfigError
from workloads import registry

LABELS = torch.arange(48) % 4
DATA = TensorDataset(torch.rand(48, 8, generator=torch.Generator().manual_seed(0)) + torch.eye(8)[LABELS], LABELS)
QUICK = {"workers": 4, "rounds": 1, "steps": 2, "trace": False, "progress": False}
SKEWED = {"workers": 8, "partition": "dirichlet", "alpha": 0.01}


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def create_network():
    return torch.nn.Sequential(SpikingLinear(8, 16, analog_input=True, norm="batch"), Readout(16, 4))


def federate(model=create_network, **options):
    return neurofed.federate(model, DATA, DATA, **QUICK | options)


def count_smallest(run):
    return min(worker["examples"] for worker in run.rounds[0]["workers"])


@pytest.mark.slow
def test_a_new_dirichlet_partition_has_a_least_size():
    assert count_smallest(federate(**SKEWED)) == 2
    assert count_smallest(federate(**SKEWED, min_partition_size=5)) == 5
    with pytest.raises(ConfigError, match="expected at most 6 for 48 examples and 8 workers, got 7"):
        federate(**SKEWED, min_partition_size=7)


def test_a_run_that_was_stored_without_a_least_size_keeps_its_partition():
    workload = registry.load("video-classification")
    settings = workload.settings("tiny", {"partition": "dirichlet", "alpha": "0.01"})
    assert min(workload.prepare(settings, 0).partition_sizes(20)) == 1
