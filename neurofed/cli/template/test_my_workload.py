"""Tests of the properties that a federation needs. Run them with `python -m pip install pytest` and `pytest`."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import torch

from my_workload import WORKLOAD
from my_workload.data import load_site, load_test, load_train


def test_all_workers_make_the_same_model_and_the_same_batches() -> None:
    one, other = (WORKLOAD.prepare(WORKLOAD.settings("small", {}), seed=0) for _ in range(2))
    its = other.build_model().state_dict()
    assert all(torch.equal(value, its[name]) for name, value in one.build_model().state_dict().items())
    for batch, other_batch in zip(one.train_batches(1, 5, 3, 0), other.train_batches(1, 5, 3, 0), strict=True):
        assert torch.equal(batch.inputs, other_batch.inputs)
        assert torch.equal(batch.targets, other_batch.targets)


def test_a_sites_file_has_examples_like_the_public_ones(tmp_path: Path) -> None:
    images, labels = load_train()
    np.savez(tmp_path / "data.npz", x=images[:100], y=labels[:100])
    inputs, targets = load_site(tmp_path)
    assert inputs.shape == (100, *load_test()[0].shape[1:])
    assert set(targets) <= set(range(10))
