"""What the driver and an actor tell each other. Ray pickles these objects."""

from __future__ import annotations

import contextlib
import platform
import re
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

import numpy as np
import torch
from flwr.app import RecordDict

from neuro_engine.kernels import build
from neurofed import revision
from neurofed.simulation.on_ray.client_state import StateChanges
from neurofed.simulation.on_ray.parcels import ParcelLabel
from neurofed.simulation.on_ray.user_code import PackedCode
from neurofed.simulation.population import Client
from workloads.training import device


class NodeSetup(NamedTuple):
    """What all tasks of a run have in common.

    Attributes:
        run_id: the run's name.
        secret: a random text. With a node's id, it names the run's folder on that node.
        working_folder: the driver's. A node that has it works there too.
        data_name: the name of the clients' local data; empty if they have none.
        code: a user's workload, and its folder.
        settings: the files that the workload's settings name, by setting.
        chips: the chips that are files, by the text that names them.
        actors_per_gpu: how many actors share a GPU; 0 if they train on CPUs.
    """

    run_id: str
    secret: str
    working_folder: str
    data_name: str
    code: tuple[PackedCode, ParcelLabel] | None
    settings: Mapping[str, ParcelLabel]
    chips: Mapping[str, ParcelLabel]
    actors_per_gpu: int


class NodeTask(NamedTuple):
    """A client's task, without the model's arrays.

    Attributes:
        client: the client.
        header: a `fleet_pb2.Task`.
        state: the files of the client's state folder.
        memory: its secrets of secure aggregation; None if it has none.
        frozen_files: those that the task names.
        data: its local data.
    """

    client: Client
    header: bytes
    state: Mapping[str, bytes]
    memory: RecordDict | None
    frozen_files: tuple[ParcelLabel, ...]
    data: ParcelLabel | None


class NodeResult(NamedTuple):
    """The result of a `NodeTask`.

    Attributes:
        header: a `fleet_pb2.Result`.
        blob: the bytes of its arrays.
        state: what the task has changed.
        memory: as in `NodeTask`.
        output: what the task has written to standard output and to standard error.
        machine: the result of `describe_machine` on the node.
    """

    header: bytes
    blob: bytes
    state: StateChanges
    memory: RecordDict | None
    output: tuple[str, str]
    machine: Mapping[str, str]


def describe_machine() -> dict[str, str]:
    """What the last bits of this machine's results depend on."""
    processor = platform.machine()
    with contextlib.suppress(OSError):
        if found := re.search(r"^model name\s*: (.*)", Path("/proc/cpuinfo").read_text(), re.MULTILINE):
            processor = found[1]
    return {
        "the processor": f"{processor} ({torch.backends.cpu.get_cpu_capability()})",
        "the GPU": "none" if device.is_cpu() else torch.cuda.get_device_name(device.get_device()),
        "the kernels": str(build.level()) if build.find()[0] else "of torch",
        "torch": str(torch.__version__),
        "numpy": np.__version__,
        "NeuroFed": revision.version(),
    }
