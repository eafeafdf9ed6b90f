"""Trains with simulated clients from Python. Only with Ray do code and data leave this process."""

from __future__ import annotations

import contextlib
import signal
import warnings
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import torch

from neurofed.api.baselines import train_with_progress
from neurofed.api.interrupts import stop_on_interrupt
from neurofed.api.local_run import LocalRun
from neurofed.api.module_state import write_module_state
from neurofed.api.stored import Run, restore_global_state
from neurofed.errors import CheckpointError, ConfigError
from neurofed.events.fold import fold
from neurofed.events.log import fold_beginning
from neurofed.options.compatibility import RunSetup, find_last_sums_obstacle, require_compatible
from neurofed.simulation import run as simulation
from neurofed.simulation.on_ray.connection import count_processes
from neurofed.storage.run_folder import EVENTS_FILE, MODULE_FILE
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.monitor_pb2 import Event, Snapshot
from workloads import registry
from workloads.base import Workload
from workloads.torch_module import ModuleWorkload
from workloads.training import device
from workloads.training.random_state import preserve_random_state


def check_workload(workload: Workload[Any], run_spec: RunSpec) -> None:
    """Refuse a new run before it has a folder. A module runs once on some examples.

    Raises:
        ConfigError: if an option needs real workers, or module and data do not fit.
    """
    try:
        require_compatible(run_spec, RunSetup(engine="simulation"))
    except ConfigError as error:
        require_compatible(run_spec)  # a conflict that real workers have too
        raise ConfigError(f"{error}, with the workload in an installed package, as `neurofed init` makes one") from None
    if isinstance(workload, ModuleWorkload) and not run_spec.data:  # the classes of private data are not known yet
        registry.set_min_partition_size(run_spec, registry.resolve_settings(run_spec))
        with preserve_random_state():
            task = workload.create_task(registry.resolve_settings(run_spec), run_spec.seed)
            if task.settings.last_sums and (obstacle := find_last_sums_obstacle(run_spec)):
                raise ConfigError(f"last_sums: remove it, because {obstacle}")
            task.check(run_spec.workers, replays=run_spec.replay > 0)


def match_stored_run(workload: Workload[Any], folder: Path) -> Workload[Any]:
    """The workload with which a run continues. Version 0.3 also converted modules that then train differently."""
    stored = fold_beginning(folder / EVENTS_FILE)
    if not (isinstance(workload, ModuleWorkload) and stored.version.startswith("0.3.")):
        return workload
    earlier, settings = (
        replace(workload, check_training=False),
        workload.settings(stored.spec.preset, stored.spec.settings),
    )
    now, then = (each.create_task(settings, stored.spec.seed).adapted for each in (workload, earlier))
    if now.note and not then.note:
        warnings.warn(f"this run continues with its converted network. In a new run, {now.note}", stacklevel=2)
    return earlier


def simulate_run(
    local_run: LocalRun,
    devices: Sequence[str],
    report: Callable[[Snapshot], object],
    *,
    on_ray: bool = False,
    shows_progress: bool = False,
) -> Snapshot:
    """Train until the run ends. Ctrl-C or an error in `report` stops it cleanly, and is raised afterwards.

    Args:
        local_run: the run. `workloads.registry` must provide its workload.
        devices: one device.
        report: called with the snapshot after each event.
        on_ray: whether the clients train on the Ray cluster that this process is connected to.
        shows_progress: whether long rounds write lines to standard error.
    """
    if local_run.resumed and (local_run.folder / MODULE_FILE).is_file():
        restore_global_state(Run(local_run.folder))  # raises an error for another module, before the run is touched
    run, options = local_run.open_simulation()
    snapshot, raised = run.snapshot, list[BaseException]()

    def stop(error: BaseException) -> None:
        raised.append(error)
        run.stop()

    def follow(event: Event) -> None:
        fold(snapshot, event)
        try:
            if not raised:
                report(snapshot)
        except BaseException as error:  # the log would only print it
            stop(error)

    run.log.subscribe(follow)
    try:
        processes = count_processes(options.per_round, devices) if on_ray else 1
        with stop_on_interrupt(lambda: stop(KeyboardInterrupt()), [signal.SIGINT]), _borrow_process():
            simulation.train(
                run,
                options,
                processes,
                local_run.data,
                devices,
                own_process=False,
                strategy=local_run.strategy,
                shows_progress=shows_progress,
                on_ray=on_ray,
            )
    finally:
        run.finish_interrupted()
        _store_module_state(local_run.folder)
    if raised:
        raise raised[0]
    return snapshot


def simulate_baselines(local_run: LocalRun, devices: Sequence[str], echo: Callable[[str], object]) -> None:
    """Train the baselines of a completed run. `echo` gets lines of progress."""
    with _borrow_process():
        device.use(devices[0])
        train_with_progress(local_run.folder, local_run.data, devices, echo, processes=0)


@contextlib.contextmanager
def _borrow_process() -> Iterator[None]:
    """Context manager: afterwards the user's random numbers and device are as before."""
    try:
        with preserve_random_state(), torch.inference_mode(False), torch.enable_grad():
            yield
    finally:
        device.use("cpu")


def _store_module_state(folder: Path) -> None:
    """Store the weights under the module's names, because a later process may not have the workload."""
    run = Run(folder)
    if isinstance(workload := registry.load(run.report["workload"]), ModuleWorkload):
        with contextlib.suppress(CheckpointError):  # no round has finished
            task = workload.create_task(run.settings(), run.report["seed"])
            write_module_state(folder, restore_global_state(run), task.adapted.first_call)
