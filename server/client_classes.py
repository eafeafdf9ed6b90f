"""Describes a run's data for the table and the figures of a study: each client's classes, and what the data are."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import islice
from typing import Final

import numpy as np

from neurofed.options.compatibility import adds_noise, is_masked
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.fleet_pb2 import DataOffer
from neurofed.v1.monitor_pb2 import ClientClasses

MAX_CLIENTS: Final = 100
MAX_CLASSES: Final = 200
"""A figure can show no more, and the snapshot of a run must stay small."""


def count_told_classes(run: RunSpec, classes: Sequence[str], offers: Mapping[str, DataOffer]) -> list[ClientClasses]:
    """Those of the workers that report their counts. A run with a privacy mechanism records none."""
    if adds_noise(run) or is_masked(run) or not 0 < len(classes) <= MAX_CLASSES:
        return []
    names = sorted((name for name in offers if offers[name].class_examples), key=lambda name: (len(name), name))
    return [
        ClientClasses(name=name, examples=[offers[name].class_examples.get(one, 0) for one in classes])
        for name in islice(names, MAX_CLIENTS)
    ]


def count_divided_classes(run: RunSpec, task: object) -> list[ClientClasses]:
    """Those of the first partitions, if the run divides data that the aggregator has too."""
    from workloads.dataset_task import DatasetTask  # it imports torch

    if run.data or not (isinstance(task, DatasetTask) and task.data.partitioned):
        return []
    # Behind relays, the run's workers are not its partitions
    if adds_noise(run) or run.strategy == "tree" or not 0 < (count := len(task.classes)) <= MAX_CLASSES:
        return []
    all_labels = np.asarray(task.data.train.labels)
    if all_labels.ndim != 1 or all_labels.dtype.kind != "i":  # a user's task may have others
        return []
    parts = (all_labels[part] for part in task.partition_indices(run.workers)[:MAX_CLIENTS])
    return [
        ClientClasses(name=str(number), examples=np.bincount(labels[labels >= 0], minlength=count)[:count].tolist())
        for number, labels in enumerate(parts)
    ]


def identify_shared_data(run: RunSpec, task: object) -> str:
    """See `RunStarted.data_identity`."""
    from workloads.dataset_task import DatasetTask

    if run.data or not (isinstance(task, DatasetTask) and task.data.partitioned):
        return ""
    return task.data.identify()
