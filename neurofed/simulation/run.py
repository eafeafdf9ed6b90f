"""A run with simulated clients. Its folder, events, checkpoints and report are the same as of any run.

RUN/simulation.json     the options of the simulation, and its results when the run ends or pauses
"""

from __future__ import annotations

import json
import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any

from neuro_engine.nesting import parse_json
from neurofed.errors import ConfigError, DataError, RunNotFoundError, StoppedError
from neurofed.flower import LOCAL_RUN_NUMBER
from neurofed.local_fleet import LocalData, count_processes_per_device, require_same_data
from neurofed.options.compatibility import RunSetup, require_compatible
from neurofed.simulation.clock import ClockStore, SimulatedClock
from neurofed.simulation.grid import SimulatedGrid
from neurofed.simulation.on_ray.connection import count_actors_per_gpu
from neurofed.simulation.pool import InProcessExecutor, ProcessExecutor, TaskExecutor
from neurofed.simulation.population import Client, Population
from neurofed.storage.files import write_atomically
from neurofed.storage.run_folder import CHECKPOINTS_FOLDER, SIMULATION_FILE
from neurofed.system.processors import count_cores, count_default_processes
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.fleet_pb2 import DataOffer
from neurofed.v1.monitor_pb2 import DataAgreed, RunNoted
from server.flower_runtime.app import new_run
from server.flower_runtime.grid import ObservedGrid
from server.own_data import Participants, advise_on_data, agree_on_data
from server.rounds.checkpoint import CheckpointStore
from server.rounds.evaluation import InlineWork
from server.runs.joining import describe_device_change
from server.runs.run import Run
from server.strategy_objects import StrategyObject, require_same_strategy
from server.training_app import run_app
from worker.data.local_splits import continue_splits
from worker.data.offers import FolderWatch
from workloads.training import device

__all__ = ["Run", "SimulationOptions", "begin", "check", "most_processes", "resume", "train"]

_CLIENTS = "the simulation"


@dataclass(frozen=True, slots=True)
class SimulationOptions:
    """The options of a simulation, besides those of the run.

    Attributes:
        per_round: number of clients in a round, which must be available at its start.
        chips: chips for clients whose group names none, in turn.
        deadline_s: time limit of a task, in simulated time; 0 means no limit.
        population: result of `neurofed.simulation.population.read`; empty means that clients are always available.
    """

    per_round: int
    chips: Sequence[str]
    deadline_s: float = 0.0
    population: Mapping[str, Any] = field(default_factory=dict)


def check(spec: RunSpec, options: SimulationOptions) -> None:
    """Check the options before any file is read or written.

    Raises:
        ConfigError: if an option works only with real clients, or the population is wrong.
    """
    require_compatible(spec, RunSetup(engine="simulation"))
    _create_population(spec, options)


def begin(
    folder: Path,
    spec: RunSpec,
    options: SimulationOptions,
    data: LocalData | None = None,
    strategy: StrategyObject | None = None,
) -> Run:
    """Start a new run.

    Args:
        folder: folder of the run.
        spec: what to train.
        options: options of the simulation.
        data: the clients' private data; None means the workload's public data.
        strategy: the object that the run's strategy names, if it is one.

    Raises:
        ConfigError: if an option is wrong or works only with real clients, or a client has no data.
        RunStateError: if a run with this name exists.
        StorageError: if the folder cannot be written.
    """
    check(spec, options)
    agreed = _describe_data(spec, data, _create_population(spec, options).clients) if data else []
    run = new_run(folder, spec, data.tests if data else {}, has_strategy_object=bool(strategy))
    if data and spec.initial:
        continue_splits(folder, spec, data.list_folders(spec.workers), resumed=False)
    for payload in agreed:
        run.log.emit(payload)
    _write(folder, {"plan": asdict(options)})
    return run


def resume(
    folder: Path, data: LocalData | None = None, strategy: StrategyObject | None = None
) -> tuple[Run, SimulationOptions]:
    """Continue a run from its newest checkpoint.

    Args:
        folder: folder of the run.
        data: as for `begin`.
        strategy: as for `begin`.

    Raises:
        ConfigError: if this is not the run's data or strategy, or no checkpoint has the strategy's state.
        DataError: if its files are damaged.
        RunNotFoundError: if there is no simulated run.
        RunStateError: if another process is writing to the run.
    """
    try:
        options = SimulationOptions(**parse_json((folder / SIMULATION_FILE).read_text())["plan"])
    except FileNotFoundError:
        raise RunNotFoundError(f"no simulated run in {folder}: {SIMULATION_FILE} is missing") from None
    except (OSError, ValueError, KeyError, TypeError) as error:
        raise DataError(f"cannot read {folder / SIMULATION_FILE}: {error}") from None
    run = Run(folder, data.tests if data else {})
    try:
        require_same_data(run.snapshot.spec, data.name if data else "")
        require_same_strategy(run.snapshot.spec, strategy)
        if strategy:
            strategy.require_resumable(folder)
    except ConfigError:
        run.log.close()
        raise
    run.take_over()
    run.resume(training=False)
    return run, options


def train(
    run: Run,
    options: SimulationOptions,
    processes: int = 1,
    data: LocalData | None = None,
    devices: Sequence[str] = ("cpu",),
    *,
    own_process: bool = True,
    strategy: StrategyObject | None = None,
    shows_progress: bool = False,
    on_ray: bool = False,
) -> Mapping[str, Any]:
    """Train until the run ends or is stopped.

    Args:
        run: from `begin` or `resume`.
        options: options of the simulation.
        processes: number of processes for training; 1 means this process.
        data: the clients' private data.
        devices: the device of each process, in turn; the aggregator evaluates on the first.
        own_process: False in a user's program. Torch then keeps its classes and gets its threads back, and all work
            is done in the calling thread.
        strategy: as for `begin`.
        shows_progress: whether long rounds write lines to standard error.
        on_ray: whether the processes are actors of the cluster of `on_ray.connection.connect`, even if there is one.

    Returns:
        The results of the simulation, as in its file.

    Raises:
        UnfitError: if this machine does not have the first device.
    """
    import torch

    from neuro_engine.threads import borrow_torch_threads
    from workloads.training.optimizers import spare_compiler

    if own_process:
        torch.set_num_threads(1)
        spare_compiler()
    device_name = device.use(devices[0], _count_sharers(processes, devices, on_ray=on_ray))
    _compare_devices(run, device_name)
    spec = run.snapshot.spec
    population = _create_population(spec, options)
    clock_store = ClockStore(run.folder)
    checkpoint = CheckpointStore(run.folder / CHECKPOINTS_FOLDER).newest()
    clock = clock_store.load(checkpoint.round_number if checkpoint else 0)
    is_resumed = checkpoint is not None
    del checkpoint

    def may_skip_round(round_number: int) -> bool:
        """Nobody can bring simulated clients back. Only a run that would end without any update fails."""
        return round_number < spec.rounds or any(view.updates for view in run.snapshot.rounds)

    @borrow_torch_threads()
    def work() -> None:
        executor = _create_executor(
            run, population, processes, data, devices, shows_progress=shows_progress, on_ray=on_ray
        )
        try:
            grid = SimulatedGrid(
                population,
                executor,
                clock_store,
                clock,
                min_clients=options.per_round,
                target_updates=spec.updates,
                deadline_s=options.deadline_s or math.inf,
                is_resumed=is_resumed or run.is_finishing,
            )
            chips = {client.name: client.chip for client in population.clients}
            services = run.services if own_process else replace(run.services, evaluation_thread=InlineWork())
            services = replace(services, create_strategy=strategy.create if strategy else None)
            services = replace(services, may_skip_round=may_skip_round)

            def between_rounds() -> None:
                services.between_rounds()
                grid.await_clients()

            grid.await_clients()
            observed = ObservedGrid(grid, run.log.emit, chips)
            run_app(replace(services, between_rounds=between_rounds), observed, spec, LOCAL_RUN_NUMBER)
        finally:
            executor.close()

    try:
        run.train_with(work)
    except KeyboardInterrupt:  # a second Ctrl-C
        run.finish_interrupted()
        raise
    outcome = {"processes": processes, **_summarize_clock(clock)}
    _write(run.folder, {"plan": asdict(options), "device": device_name, "outcome": outcome})
    return outcome


def most_processes(per_round: int, devices: Sequence[str] = ("cpu",)) -> int:
    """The default number of processes: as many as fit this machine, but at most one for each client in a round."""
    return count_default_processes(per_round, count_cores(), 0 if set(devices) == {"cpu"} else len(devices))


def _count_sharers(processes: int, devices: Sequence[str], *, on_ray: bool) -> int:
    """The processes that use the aggregator's device, including its own."""
    if on_ray:
        return count_actors_per_gpu(processes, devices[0]) + 1
    return count_processes_per_device(devices, processes)[devices[0]] if processes > 1 else 1


def _create_executor(
    run: Run,
    population: Population,
    processes: int,
    data: LocalData | None,
    devices: Sequence[str],
    *,
    shows_progress: bool,
    on_ray: bool,
) -> TaskExecutor:
    def check() -> None:
        if run.stopping:
            raise StoppedError("the run was stopped")

    def note(text: str) -> None:
        run.log.emit(RunNoted(text=text))

    if on_ray:
        from neurofed.simulation.on_ray.executor import RayExecutor
        from neurofed.simulation.on_ray.shipping import RunParcels

        actors_per_gpu = count_actors_per_gpu(processes, devices[0])
        parcels = RunParcels(run.folder, run.snapshot.spec, population.clients, data, actors_per_gpu)
        return RayExecutor(run.folder, parcels, processes, check, note, shows_progress=shows_progress)
    if processes == 1:
        return InProcessExecutor(run.folder, check, data, shows_progress=shows_progress)
    return ProcessExecutor(run.folder, population, processes, check, data, devices, shows_progress=shows_progress)


def _compare_devices(run: Run, device_name: str) -> None:
    """Store the device of the simulation. Tell the user if earlier rounds ran on another one."""
    stored = parse_json((run.folder / SIMULATION_FILE).read_text())
    text = describe_device_change({_CLIENTS: stored.get("device", "")}, {_CLIENTS: device_name})
    if run.snapshot.rounds and text:
        run.log.emit(RunNoted(text=text))
    _write(run.folder, {**stored, "device": device_name})


def _create_population(spec: RunSpec, options: SimulationOptions) -> Population:
    return Population(spec.workers, options.chips, spec.seed, options.population)


def _summarize_clock(clock: SimulatedClock) -> dict[str, Any]:
    """The results on the clock, all modelled."""
    return {f"{key}_modelled" if key.endswith(("_s", "_j")) else key: value for key, value in asdict(clock).items()}


def _write(folder: Path, data: Mapping[str, Any]) -> None:
    write_atomically(folder / SIMULATION_FILE, (json.dumps(data, indent=1) + "\n").encode())


@dataclass(frozen=True, slots=True)
class _ClientData:
    name: str
    data: Mapping[str, DataOffer]


def _describe_data(run: RunSpec, data: LocalData, clients: Iterable[Client]) -> list[DataAgreed | RunNoted]:
    """The events that describe the private data of a run: its classes, and notes for the user.

    Raises:
        ConfigError: if a client has no examples, or the clients' classes do not match.
    """
    owners = [_scan_client_data(data, client.name) for client in clients]
    participants = Participants.from_run(run)
    for owner in owners:
        if not participants.include(owner):
            kinds, folder = " or ".join(participants.kinds), data.find_folder(owner.name)
            raise ConfigError(
                f"--data: no {kinds} in {folder}: each client needs a folder, which "
                f"`neurofed data split FOLDER PARTS --workers {len(owners)}` can create"
            )
    agreed = agree_on_data(run, owners)
    return [agreed, *(RunNoted(text=text) for text in advise_on_data(run, owners, agreed.classes))]


def _scan_client_data(data: LocalData, client: str) -> _ClientData:
    watch = FolderWatch({data.name: data.find_folder(client)}, "counts")  # the folders are the user's own
    watch.look()
    return _ClientData(client, {offer.name: offer for offer in watch.offers})
