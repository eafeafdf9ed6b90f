"""Runs of NeuroFed on a set of photos: with real processes and cold caches, or simulated in this process."""

from __future__ import annotations

import contextlib
import os
import shutil
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path

from safetensors.torch import save_file

import neurofed
from benchmarks.pretrained.photos import WORKERS
from benchmarks.support.boards import CACHE_VARIABLES, start_boards
from benchmarks.support.ledger import Row
from neuro_engine.models.pretrained.layout import ResNetLayout
from neuro_engine.models.pretrained.relu_resnet import ReluResNet
from neurofed.local_fleet import LocalData
from neurofed.simulation import run as simulation
from neurofed.v1.control_pb2 import RunSpec
from workloads.data.private.disk_cache import FOLDER_VARIABLE

WORKLOAD, _DATA = "image-classification", "files"


def share_caches(folder: Path) -> None:
    """Keep this process's features and converted backbones in `folder`, not in the user's cache."""
    os.environ.update(dict.fromkeys(CACHE_VARIABLES, str(folder)))


@contextlib.contextmanager
def open_work_folder(keep: Path | None) -> Iterator[Path]:
    """Context manager: a folder for data and caches. It stays beside the file of `--keep`, if there is one."""
    with tempfile.TemporaryDirectory() as temporary:
        work = keep.absolute().with_suffix(".work") if keep else Path(temporary)
        (work / "cache").mkdir(0o700, parents=True, exist_ok=True)
        share_caches(work / "cache")
        yield work


def write_tiny_backbone(work: Path) -> str:
    """Write a tiny ResNet with random weights, for `--quick`. Returns its path."""
    channels, file = (8, 8, 16, 16), str(work / "tiny.safetensors")
    tensors = ReluResNet(ResNetLayout(8, (1, 1, 1, 1), channels, channels, False), {}).state_dict()
    save_file({name: tensor.contiguous() for name, tensor in tensors.items()}, file)
    return file


def describe_run(preset: str, seed: int, settings: Mapping[str, str], workload: str = WORKLOAD) -> RunSpec:
    """A run on the workers' own files."""
    changed = {f"workload.{name}": value for name, value in settings.items()}
    return neurofed.run_spec(workload, preset=preset, workers=WORKERS, seed=seed, data=_DATA, settings=changed)


def run_in_processes(run: RunSpec, parts: Path, keep: Path | None = None) -> Row:
    """Train with `neurofed server` and five times `neurofed worker join`, each with its defaults and empty caches.

    The CPU time is that of all six processes from their start: with imports, the conversion and all evaluations.
    Afterwards, the caches of `share_caches` have the features and the backbone, and `keep` is the run's folder.
    """
    with (
        tempfile.TemporaryDirectory() as folder,
        start_boards(Path(folder), {_DATA: parts}, has_test_data=True, empty_caches=True) as boards,
    ):
        done = boards.train(run)
        cpu_s, peaks_mib = zip(*(read_usage(process.pid) for process in boards.processes), strict=True)
        for home in Path(folder, "homes").iterdir():
            shutil.copytree(home, os.environ[FOLDER_VARIABLE], dirs_exist_ok=True)
        report = _open_completed(done.folder).report
        if keep:
            shutil.rmtree(keep, ignore_errors=True)
            shutil.copytree(done.folder, keep)
    final = report["final"]
    backbone_bytes = sum(file["size_bytes"] for file in report["frozen_files"])  # a worker gets it once for all runs
    return {
        "accuracy": final["accuracy"],
        "backbone_bytes": backbone_bytes,
        "worker_bytes_down": (final["bytes_down"] + report["frozen_bytes_down"]) / WORKERS - backbone_bytes,
        "run_cpu_s": sum(cpu_s),
        "worker_peak_mib": max(peaks_mib[1:]),
        "bytes": final["bytes_up"] + final["bytes_down"] + report["frozen_bytes_down"],
        "frozen_bytes": report["frozen_bytes_down"],
        "energy_j_modelled": final["energy_j"],
        "backbone_j_modelled": final["backbone_j"],
    }


def read_usage(pid: int) -> tuple[float, float]:
    """The CPU seconds of a process and its ended children, and its peak resident memory in MiB."""
    status, stat = (Path(f"/proc/{pid}/{file}").read_text() for file in ("status", "stat"))
    ticks = sum(map(int, stat.rpartition(")")[2].split()[11:15]))
    return ticks / os.sysconf("SC_CLK_TCK"), int(status.partition("VmHWM:")[2].split()[0]) / 1024


def simulate(run: RunSpec, parts: Path, folder: Path) -> neurofed.Run:
    """Train as `neurofed simulate` does, in this process. The new run replaces what is in `folder`."""
    shutil.rmtree(folder, ignore_errors=True)
    data, options = LocalData(_DATA, parts), simulation.SimulationOptions(run.workers, (run.chip,))
    simulation.train(simulation.begin(folder, run, options, data), options, data=data)
    return _open_completed(folder)


def _open_completed(folder: Path) -> neurofed.Run:
    run = neurofed.open_run(folder)
    if run.state != "completed":
        raise RuntimeError(f"the run has not completed: {run.report['reason']}")
    return run
