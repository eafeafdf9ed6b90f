"""Other packages that train the same network on the same data: pfl in this process, Flower's Ray engine in others."""

from __future__ import annotations

import contextlib
import io
import itertools
import json
import os
import subprocess
import sys
import time
import types
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import torch
from support.offline_ray import isolate, prepare_offline_ray
from support.testbed.journal import Journal
from torch.nn import functional

from benchmarks.simulate import workload
from benchmarks.simulate.hand import PlainNetwork
from neurofed.storage.run_folder import EVENTS_FILE, REPORT_FILE

_POLL_S, _PATIENCE_S = 0.05, 500.0
_TICKS_PER_S = os.sysconf("SC_CLK_TCK")


def pfl_rounds_s(net: str, clients: int, cohort: int, rounds: int, *, with_metrics: bool) -> list[float]:
    """CPU time of each of pfl's rounds except the first.

    Args:
        net: name of the network.
        clients: number of clients.
        cohort: number of clients that train in a round.
        rounds: number of rounds, without the first.
        with_metrics: whether to compute loss and accuracy of each client before and after training, as pfl does.
    """
    from pfl.aggregate.simulate import SimulatedBackend
    from pfl.aggregate.weighting import WeightByUser
    from pfl.algorithm.base import NNAlgorithmParams
    from pfl.algorithm.federated_averaging import FederatedAveraging
    from pfl.callback.base import TrainingProcessCallback
    from pfl.data.dataset import Dataset
    from pfl.data.federated_dataset import FederatedDataset
    from pfl.data.sampling import get_user_sampler
    from pfl.hyperparam import NNEvalHyperParams, NNTrainHyperParams
    from pfl.metrics import Metrics
    from pfl.model.pytorch import PyTorchModel

    def dataset(user: int) -> Any:
        inputs, targets = workload.block(user)
        return Dataset((inputs[0], targets))  # all time steps are the same; pfl needs the batch first

    stamps: list[float] = []

    class Clock(TrainingProcessCallback):  # type: ignore[misc]
        def after_central_iteration(self, _aggregate: Any, _model: Any, *, central_iteration: int) -> Any:
            stamps.append(time.process_time())
            return False, Metrics()

    module = _adapt_to_pfl(PlainNetwork(net))
    model = PyTorchModel(
        model=module,
        local_optimizer_create=torch.optim.SGD,
        central_optimizer=torch.optim.SGD(list(module.parameters()), 1.0),
    )
    backend = SimulatedBackend(
        training_data=FederatedDataset(dataset, get_user_sampler("random", list(range(clients)))),
        val_data=None,
        postprocessors=[WeightByUser()],
    )
    with contextlib.redirect_stdout(io.StringIO()):  # pfl prints a table in each round
        FederatedAveraging().run(
            algorithm_params=NNAlgorithmParams(
                central_num_iterations=rounds + 1,
                evaluation_frequency=1 if with_metrics else 10**6,
                train_cohort_size=cohort,
                val_cohort_size=None,
            ),
            backend=backend,
            model=model,
            model_train_params=NNTrainHyperParams(
                local_learning_rate=workload.LR, local_num_epochs=1, local_batch_size=workload.BATCH
            ),
            model_eval_params=NNEvalHyperParams(local_batch_size=workload.EXAMPLES),
            callbacks=[Clock()],
        )
    return _differences(stamps)


def _adapt_to_pfl(network: Any) -> Any:
    """Add the methods that pfl calls to a network."""

    def outputs(self: Any, inputs: torch.Tensor) -> torch.Tensor:
        result: torch.Tensor = self(inputs.expand(workload.STEPS, *inputs.shape))
        return result

    def loss(self: Any, inputs: torch.Tensor, targets: torch.Tensor, eval: bool = False) -> torch.Tensor:
        self.train(not eval)
        return functional.cross_entropy(outputs(self, inputs), targets)

    @torch.no_grad()
    def metrics(self: Any, inputs: torch.Tensor, targets: torch.Tensor, eval: bool = True) -> Any:
        from pfl.metrics import Weighted

        self.train(not eval)
        found, count = outputs(self, inputs), len(targets)
        wrong = functional.cross_entropy(found, targets, reduction="sum").item()
        return {
            "loss": Weighted(wrong, count),
            "accuracy": Weighted((found.argmax(-1) == targets).float().sum().item(), count),
        }

    network.loss, network.metrics = types.MethodType(loss, network), types.MethodType(metrics, network)
    return network


def ray_rounds_s(folder: Path, net: str, clients: int, rounds: int) -> list[float]:
    """CPU time of each round except the first on Flower's Ray engine, over all its processes.

    Args:
        folder: an empty folder for the run and Flower's files.
        net: name of the network.
        clients: number of clients. All of them train in each round.
        rounds: number of rounds.

    Raises:
        RuntimeError: if the run does not finish.
    """
    workload.install(folder / "package")
    config = {"workload": workload.NAME, "preset": net, "workers": clients, "num-server-rounds": rounds, "trace": False}
    stamps, _ = _ray(folder, config)
    return _differences(stamps)


def ray_digest(folder: Path, config: Mapping[str, object]) -> str:
    """Digest of the last global model of a run on Flower's Ray engine.

    Args:
        folder: an empty folder for the run and Flower's files.
        config: the run's configuration, see `neurofed.options.spec.to_run_config`.

    Raises:
        RuntimeError: if the run does not finish.
    """
    _, report = _ray(folder, config)
    return str(report["final"]["model_sha256"])


def _ray(folder: Path, config: Mapping[str, object]) -> tuple[list[float], dict[str, Any]]:
    """CPU time from the start to the end of each round, and the report."""
    runs = folder / "runs"
    environment = {
        **prepare_offline_ray(folder),
        "PYTHONPATH": os.pathsep.join(filter(None, (str(folder / "package"), os.environ.get("PYTHONPATH")))),
        "OMP_NUM_THREADS": "1",
        "NEUROFED_RUNS": str(runs),
        "XDG_STATE_HOME": str(folder / "state"),
    }
    command = [sys.executable, "-m", "tests.support.flower_ray", str(config["workers"]), json.dumps(config)]
    with (folder / "ray.log").open("wb") as log:
        process = subprocess.Popen(isolate(command), env=environment, stdout=log, stderr=log)
    deadline, stamps = time.monotonic() + _PATIENCE_S, list[float]()
    try:
        while process.poll() is None and time.monotonic() < deadline:
            done = sum(rounds_done(path) for path in runs.glob(f"*/{EVENTS_FILE}"))
            if done > len(stamps):
                stamps += [tree_cpu_s(process.pid)] * (done - len(stamps))
            time.sleep(_POLL_S)
    finally:
        if process.poll() is None:
            process.terminate()
        process.wait()
    reports = list(runs.glob(f"*/{REPORT_FILE}"))
    if process.returncode or not reports:
        raise RuntimeError(f"the run on Ray failed: {(folder / 'ray.log').read_text()[-800:]}")
    report: dict[str, Any] = json.loads(reports[0].read_text())
    return stamps, report


def rounds_done(events: Path) -> int:
    """Number of finished rounds in a run's event log."""
    return sum(entry.kind == "checkpoint_written" for entry in Journal(events).entries())


def tree_cpu_s(pid: int) -> float:
    """CPU time of a process and its running descendants."""
    stats = _stats()
    return sum(stats[one][1] for one in _tree(pid, stats)) / _TICKS_PER_S


def tree_rss_bytes(pid: int) -> int:
    """Resident memory of a process and its descendants."""
    stats = _stats()
    return sum(stats[one][2] for one in _tree(pid, stats)) * os.sysconf("SC_PAGE_SIZE")


def _stats() -> dict[int, tuple[int, int, int]]:
    """Parent, CPU time in ticks, and resident pages of each process."""
    found = {}
    for entry in Path("/proc").iterdir():
        if entry.name.isdecimal():
            try:
                fields = (entry / "stat").read_text().rpartition(")")[2].split()
            except OSError:  # the process has ended
                continue
            found[int(entry.name)] = int(fields[1]), int(fields[11]) + int(fields[12]), int(fields[21])
    return found


def _tree(pid: int, stats: dict[int, tuple[int, int, int]]) -> list[int]:
    found = [pid] if pid in stats else []
    for one in found:  # the list grows during the loop
        found += [child for child, (parent, _, _) in stats.items() if parent == one]
    return found


def _differences(stamps: Sequence[float]) -> list[float]:
    return [after - before for before, after in itertools.pairwise(stamps)]
