"""Tells whether two machines have the same Datasets, without reading all examples.

A digest would differ with the last bits of a decoder or a transform. Random projections of some examples do not.
"""

from __future__ import annotations

import json
from typing import Any

import numpy as np
import torch
from torch.utils._pytree import tree_leaves

from neuro_engine.nesting import parse_json
from neurofed.errors import ConfigError
from workloads.data.torch_datasets import Collate, TorchDataset, spread_indices
from workloads.training.random_state import preserve_random_state

_EXAMPLES, _PROJECTIONS = 32, 6
_TOLERANCE = 0.02
"""Of a projection of values with a standard deviation of 1. Those of unrelated data differ by about 1."""


def compute_fingerprint(dataset: TorchDataset, collate: Collate | None) -> str:
    """The number of examples, and the projections if the examples can be read, and are the same each time."""
    try:
        first, second = (_project(dataset, collate) for _ in range(2))
    except Exception:  # a machine may be able to read only its own client's files
        first = second = []
    return json.dumps([len(dataset), first if first == second else []])


def require_same_data(own: str, aggregators: str) -> None:
    """Compare two results of `compute_fingerprint`. Raises `ConfigError` if the data differ."""
    if own == aggregators:
        return
    (size, numbers), (other_size, other_numbers) = parse_json(own), parse_json(aggregators)
    are_close = len(numbers) != len(other_numbers) or np.allclose(numbers, other_numbers, rtol=0, atol=_TOLERANCE)
    if size != other_size or not are_close:
        detail = f"{size} examples here, {other_size} there" if size != other_size else "in their values"
        raise ConfigError(
            f"the data of clients= differ from the aggregator's ({detail}): if each site has its own, pass load= to "
            "define_workload, and use --data"
        )


def _project(dataset: TorchDataset, collate: Collate | None) -> list[float]:
    rng, totals = np.random.default_rng(0), np.zeros(_PROJECTIONS)
    with preserve_random_state(0):
        examples = dataset.read(spread_indices(len(dataset), _EXAMPLES))
        leaves = [leaf for x, y in examples for leaf in tree_leaves(collate([x]) if collate else (x, y))]
    arrays = [values for leaf in leaves if (values := _to_numbers(leaf)).size]
    for values in arrays:
        scaled = (values - values.mean()) / (values.std() or 1.0) if values.size > 1 else np.cos(values)
        weights = rng.integers(0, 2, (_PROJECTIONS, values.size), np.int8) * 2 - 1
        totals += [row @ scaled / np.sqrt(values.size * len(arrays)) for row in weights]
    return [round(float(total), 4) for total in totals]


def _to_numbers(leaf: Any) -> np.ndarray[Any, Any]:
    array = np.asarray(leaf.detach().float().cpu() if torch.is_tensor(leaf) else leaf)
    values = array.astype(np.float64).ravel() if array.dtype.kind in "biuf" else np.empty(0)
    return np.nan_to_num(values, posinf=0.0, neginf=0.0)
