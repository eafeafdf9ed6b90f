"""Tests of the properties that a federation needs. Run them with `python -m pip install pytest` and `pytest`."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import torch
from PIL import Image

from my_workload import WORKLOAD
from workloads.own_data import Layout, OwnData, list_examples


def test_all_workers_make_the_same_model_and_the_same_batches() -> None:
    one, other = (WORKLOAD.prepare(WORKLOAD.settings("small", {}), seed=0) for _ in range(2))
    its = other.build_model().state_dict()
    assert all(torch.equal(value, its[name]) for name, value in one.build_model().state_dict().items())
    for batch, other_batch in zip(one.train_batches(1, 5, 3, 0), other.train_batches(1, 5, 3, 0), strict=True):
        assert torch.equal(batch.inputs, other_batch.inputs)
        assert torch.equal(batch.targets, other_batch.targets)


def test_a_worker_trains_on_its_own_folder(tmp_path: Path) -> None:
    for name, grey in (("dark", 50), ("light", 200)):
        (tmp_path / name).mkdir()
        for round_number in range(30):
            Image.fromarray(np.full((20, 30), grey + round_number, np.uint8)).save(
                tmp_path / name / f"{round_number}.png"
            )
    settings = WORKLOAD.settings("small", {"data": "own", "classes": "dark,light"})
    task = WORKLOAD.prepare(settings, seed=0)
    own = OwnData(tmp_path, list_examples(tmp_path, Layout(("images",))))
    task.use_own_data(own)
    assert task.partition_sizes(2) == [len(own.train)] * 2
    assert sum(batch.size for batch in task.train_batches(0, 2, 1, 0)) == len(own.train)
    assert task.evaluate(task.build_model()).keys() == {"accuracy", "loss"}
