"""Measured statistics are those of the given batches, whatever a norm had before."""

import pytest
import torch
from torch import nn

from neuro_engine.layers import BatchNorm
from neuro_engine.norm_statistics import are_norms_stale, measure_norms


class Stepwise(nn.Module):
    def __init__(self, momentum):
        super().__init__()
        self.norm = nn.BatchNorm1d(3, momentum=momentum)

    def forward(self, x):
        return [self.norm(step) for step in x]


@pytest.mark.parametrize("network", [BatchNorm(3), Stepwise(0.1), Stepwise(None)])
def test_each_example_and_time_step_counts_once(network):
    norm = getattr(network, "norm", network)
    momentum = norm.momentum
    norm.running_mean.fill_(50)
    x = torch.randn(2, 12, 3, generator=torch.Generator().manual_seed(0))
    measure_norms(network, [(x[:, :8], 8), (x[:, 8:], 4)])
    torch.testing.assert_close(norm.running_mean, x.mean((0, 1)))
    assert norm.momentum == momentum


def test_a_norm_is_stale_until_its_old_statistics_count_one_percent():
    assert are_norms_stale(BatchNorm(3), 43)
    assert not are_norms_stale(BatchNorm(3), 44)


@pytest.mark.parametrize("norm", [BatchNorm(3).eval(), BatchNorm(3, momentum=0)])
def test_a_frozen_norm_keeps_its_statistics(norm):
    measure_norms(norm, [(torch.ones(2, 4, 3), 4)])
    assert not norm.running_mean.any()
    assert not are_norms_stale(norm, 1)
