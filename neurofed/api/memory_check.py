"""Refuses a run on this machine that cannot fit into its memory, before a process starts."""

from __future__ import annotations

import functools
import math
import sys
from collections.abc import Sequence
from pathlib import Path

from neurofed.errors import ConfigError
from neurofed.local_fleet import LocalData
from neurofed.storage.folders import expand_home
from neurofed.v1.control_pb2 import RunSpec


def require_memory(
    run: RunSpec, settings: object, processes: int, devices: Sequence[str], data_folder: Path | None = None
) -> None:
    """Check the memory for training.

    Args:
        run: the run.
        settings: those of its workload.
        processes: number of processes that train.
        devices: where they train. A GPU holds the batches in its own memory.
        data_folder: has the private data of each worker.

    Raises:
        ConfigError: if the memory is too small; the message names the settings that take it.
    """
    from workloads.training.footprint import describe_shortage

    describe = functools.partial(describe_shortage, settings, frozen=run.late_layers > 0, processes=processes)
    if describe(sys.maxsize):  # a small partition may not fill a batch
        batch = _count_examples(settings, run.workers, data_folder) if "cpu" in devices else 0
        if shortage := describe(batch):
            raise ConfigError(shortage)


def _count_examples(settings: object, workers: int, data_folder: Path | None) -> int:
    """A number of training examples that some worker has at least."""
    from workloads.own_data import OwnData, list_examples
    from workloads.training.footprint import estimate_footprint
    from workloads.traits import describe_settings

    traits = describe_settings(settings)
    layout, shared = traits.takes, traits.data == "folder"
    if total := estimate_footprint(settings).train_examples:
        return math.ceil(total / workers)
    own = data_folder and LocalData("", data_folder).find_folder("worker-0")
    folder = own or (expand_home(traits.folder) if shared else None)
    if folder is None or layout is None or layout.loader or not folder.is_dir():
        return 1
    try:
        examples = list_examples(folder, layout)
    except ConfigError:  # a stored run may read it by earlier rules, and a new run reports this later
        return 1
    return math.ceil(len(OwnData(folder, examples).train) / (workers if shared else 1))
