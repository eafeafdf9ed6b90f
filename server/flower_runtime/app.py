"""The ServerApp for Flower's own engines.

Flower's engines keep no events, checkpoints or reports. So this ServerApp writes them itself, to the folder
$NEUROFED_RUNS on its machine. The default is `runs` in the working directory. If $NEUROFED_LISTEN is set,
`neurofed monitor` can connect to the ServerApp.

Flower's deployment engine runs the ServerApp in a separate process, its simulation engine in a thread.
"""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Mapping
from pathlib import Path
from types import MappingProxyType

from flwr.app import Context
from flwr.serverapp import Grid, ServerApp

from neurofed.errors import ConfigError, RunFailedError
from neurofed.options import spec
from neurofed.options.compatibility import RunSetup, require_compatible
from neurofed.v1.control_pb2 import RunSpec
from server.flower_runtime.frozen_files import FrozenFileSender
from server.flower_runtime.grid import ObservedGrid
from server.flower_runtime.monitor import serve_monitor
from server.flower_runtime.node_names import NodeNames
from server.flower_runtime.progress import log_progress, log_summary
from server.own_data import agree_on_data, lacks_classes
from server.runs.joining import await_run
from server.runs.run import Run
from server.runs.submission import prepare_submission
from server.training.services import AppServices
from server.training_app import build_app, run_app
from workloads import registry

__all__ = ["AppServices", "app", "build_app", "new_run", "run_alone", "run_app"]
app = ServerApp()
RUNS_VARIABLE, LISTEN_VARIABLE = "NEUROFED_RUNS", "NEUROFED_LISTEN"
"""Environment variables: the folder of the runs, and the `HOST:PORT` for `neurofed monitor`."""
_POLL_S = 1.0


def new_run(
    folder: Path,
    run_spec: RunSpec,
    tests: Mapping[str, Path] = MappingProxyType({}),
    *,
    has_strategy_object: bool = False,
) -> Run:
    """Create a run and write its first event.

    Args:
        folder: the folder of the run. Its name is the name of the run.
        run_spec: what to train. If it has no number of rounds, the workload's default is filled in.
        tests: as for `Run`.
        has_strategy_object: as for `RunSetup`.

    Raises:
        ConfigError: if a name or setting is unknown, or a value is wrong.
        RunStateError: if another process is writing to the run.
        StorageError: if the folder cannot be written.
    """
    setup = RunSetup(test_data=run_spec.data in tests, has_strategy_object=has_strategy_object)
    submitted = prepare_submission(run_spec, folder.parent, setup, is_local=True)
    run = Run(folder, tests)
    submitted.run_id, submitted.is_guest = run.run_id, True
    run.log.emit(submitted)
    return run


@app.main()
def run_alone(grid: Grid, context: Context) -> None:
    """Carry out the run that a Flower engine has started.

    Raises:
        NeuroFedError: if the run fails. Flower then also shows it as failed.
    """
    folder = Path(os.environ.get(RUNS_VARIABLE, "runs")) / f"flower-{context.run_id}"
    run = new_run(folder, spec.from_run_config(context.run_config))
    log_progress(run)
    timeout_s = spec.get_round_timeout_s(run.snapshot.spec)
    files = FrozenFileSender(grid, run.log.emit, timeout_s)
    names = NodeNames(grid, run.log.emit, run.snapshot.spec.data, timeout_s)
    observed = ObservedGrid(grid, run.log.emit, files=files, node_names=names, checks_versions=True)

    def work() -> None:
        _agree_on_data(run)
        await_run(
            run.log,
            run.snapshot.spec,
            lambda: sorted(node.name for node in observed.get_nodes()),
            lambda: time.sleep(_POLL_S),
        )
        stored = dict(spec.to_run_config(run.snapshot.spec))  # Flower's configuration lacks what the submission added
        build_app(run.services)(observed, Context(context.run_id, context.node_id, {}, context.state, stored))

    listen = os.environ.get(LISTEN_VARIABLE)
    with serve_monitor(run, listen) if listen else contextlib.nullcontext():
        run.train_with(work)
    log_summary(run)
    if run.snapshot.exit_code:
        raise RunFailedError(f"run {run.snapshot.run_id}: {run.snapshot.reason}")


def _agree_on_data(run: Run) -> None:
    """Record the data of a run on private data. Flower's nodes do not describe their data before the run.

    Raises:
        ConfigError: if the run needs such a description.
    """
    run_spec = run.snapshot.spec
    require_compatible(run_spec, RunSetup(engine="flower"))
    if not run_spec.data:
        return
    if lacks_classes(run_spec, registry.read_settings(run_spec)):
        raise ConfigError(
            "Flower's nodes do not report their classes; name them in the run's settings: "
            """settings='{"classes": "A,B"}'"""
        )
    run.log.emit(agree_on_data(run_spec, ()))
