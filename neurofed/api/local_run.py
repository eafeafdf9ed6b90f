"""A run on this machine, with real or simulated workers: how `run`, `simulate` and the Python functions start it."""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from neurofed.api.memory_check import require_memory
from neurofed.client import AggregatorClient
from neurofed.errors import RunNotFoundError, RunStateError
from neurofed.events.log import fold_log
from neurofed.local_fleet import TEST_FOLDER, LocalData, LocalFleet, find_worker_folders, require_same_data
from neurofed.options import spec
from neurofed.options.compatibility import RunSetup, is_strategy_object, protects_examples
from neurofed.options.plan import has_final_model
from neurofed.storage.folders import has_pending_baselines, request_baselines, reserve_run_id
from neurofed.storage.run_folder import EVENTS_FILE, LOGS_FOLDER
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.monitor_pb2 import Snapshot

if TYPE_CHECKING:
    from neurofed.simulation.run import Run, SimulationOptions
    from server.strategy_objects import StrategyObject


@dataclass(frozen=True, slots=True)
class LocalRun:
    """A run that is checked and can start; `prepare_local_run` makes it.

    Attributes:
        spec: what to train.
        chips: the chip of each worker, in turn.
        out: folder of the runs.
        run_id: its name, and that of its folder.
        resumed: whether it began earlier.
        data: private data of its processes.
        baselines: whether baselines are trained after it.
        completed: whether it had done all its rounds before.
        strategy: the object that its strategy names, if it is one.
        reading: lines that say how the workers' folders are read; empty for a resumed run.
        per_round: as in `SimulationOptions`; 0 means all clients.
        deadline_s: as in `SimulationOptions`.
        population: as in `SimulationOptions`.
    """

    spec: RunSpec
    chips: tuple[str, ...]
    out: Path
    run_id: str
    resumed: bool
    data: LocalData | None
    baselines: bool = False
    completed: bool = False
    strategy: StrategyObject | None = None
    reading: Sequence[str] = ()
    per_round: int = 0
    deadline_s: float = 0.0
    population: Mapping[str, Any] | None = None

    @property
    def folder(self) -> Path:
        """Where everything about the run is kept."""
        return self.out / self.run_id

    @property
    def needs_workers(self) -> bool:
        """False if only its baselines are left."""
        return not (self.completed and self.baselines)

    @contextmanager
    def processes(
        self, listen: str, http: str, devices: Sequence[str] = ("cpu",)
    ) -> Iterator[tuple[AggregatorClient, str]]:
        """Start the aggregator and the workers; all of them end with the context.

        Args:
            listen: `HOST:PORT` for the aggregator; port 0 takes a free one.
            http: port or `HOST:PORT` of the page, or `off`.
            devices: the device of each worker, in turn; the aggregator evaluates on the first.

        Yields:
            A client of the aggregator, and the address of the page; empty where there is none.
        """
        from worker.privacy.allowed import list_named_values

        continues = self.resumed or (self.spec.initial and not (self.folder / EVENTS_FILE).exists())
        if self.data and continues and not protects_examples(self.spec):
            from worker.data.local_splits import continue_splits

            continue_splits(self.folder, self.spec, self.data.list_folders(self.spec.workers), resumed=self.resumed)
        worker_chips = tuple(itertools.islice(itertools.cycle(self.chips), self.spec.workers))
        resume, page = self.run_id if self.resumed else None, None if http == "off" else http
        logs = self.folder / LOGS_FOLDER
        allowed = [value for _, value in list_named_values(self.spec)]  # the user of this machine has named them
        with (
            LocalFleet(listen, self.out, logs, worker_chips, resume, page, self.data, devices, allowed) as fleet,
            AggregatorClient(fleet.address) as client,
        ):
            yield client, fleet.url

    def begin(self, client: AggregatorClient) -> None:
        """Have the aggregator train; a run that goes on has begun with it."""
        if not self.resumed:
            client.submit(self.spec, self.run_id)
        if self.baselines:
            request_baselines(self.folder)

    def open_simulation(self) -> tuple[Run, SimulationOptions]:
        """Begin or resume the run with simulated clients, in place of `processes` and `begin`.

        A resumed run keeps its own `SimulationOptions`.
        """
        from neurofed.simulation import run as simulation  # it imports torch

        if self.resumed:
            run, options = simulation.resume(self.folder, self.data, self.strategy)
        else:
            per_round = self.per_round or self.spec.workers
            options = simulation.SimulationOptions(per_round, self.chips, self.deadline_s, self.population or {})
            run = simulation.begin(self.folder, self.spec, options, self.data, self.strategy)
        if self.baselines:
            request_baselines(self.folder)
        return run, options


def prepare_local_run(
    run_spec: RunSpec,
    chips: Sequence[str],
    out: Path,
    *,
    run_id: str = "",
    resume: str | None = None,
    data_folder: Path | None = None,
    baselines: bool = False,
    devices: Sequence[str] = ("cpu",),
    strategy: StrategyObject | None = None,
    simulation_processes: int = 0,
) -> LocalRun:
    """Check everything about a run before any process is started, and reserve its name.

    Args:
        run_spec: what to train; of a run that goes on, only the name of its data counts.
        chips: the chip of each worker, in turn.
        out: folder of the runs.
        run_id: its name; by default the date and time.
        resume: the name of a run in `out` that goes on.
        data_folder: has the private data of each worker.
        baselines: whether to train baselines too. A run that goes on remembers it.
        devices: the device of each worker, in turn.
        strategy: the object that the run's strategy names, if it is one.
        simulation_processes: number of processes for simulated clients; 0 means that the workers are real.

    Raises:
        ConfigError: naming what is wrong.
        RunStateError: if a new simulation has the name of an existing run. Otherwise the aggregator checks that.
        RunNotFoundError: if there is no run to go on with.
    """
    from server.models.initial import check_initial, import_initial
    from server.runs import validation
    from workloads import registry

    completed = False
    if resume:
        recorded = _read_snapshot(out / resume)
        require_same_data(recorded.spec, run_spec.data)
        if strategy or is_strategy_object(recorded.spec):
            from server.strategy_objects import require_same_strategy  # it imports Flower

            require_same_strategy(recorded.spec, strategy)
        run_spec = recorded.spec
        if not simulation_processes:  # a simulation stores its chips
            chips = (run_spec.chip,) if run_spec.chip else _get_worker_chips(recorded) or chips
        baselines = baselines or has_pending_baselines(out / resume)
        completed = has_final_model(recorded)
    elif run_id and (out / spec.require_run_id(run_id) / EVENTS_FILE).exists() and simulation_processes:
        raise RunStateError(f"the run {run_id!r} already exists in {out}: choose another name, or resume it")
    if resume:
        settings = registry.read_settings(run_spec)
    else:
        validation.choose_strategy(run_spec)
        settings = registry.resolve_settings(run_spec)
    has_test_data = data_folder is None or (data_folder / TEST_FOLDER).is_dir()
    setup = RunSetup(test_data=has_test_data, baselines=baselines, has_strategy_object=bool(strategy))
    setup = replace(setup, engine="simulation") if simulation_processes else setup
    validation.check_with_settings(run_spec, settings, chips, setup)
    processes = min(simulation_processes or run_spec.workers, run_spec.workers)
    require_memory(run_spec, settings, processes, devices, data_folder)
    if not resume:
        if baselines:  # they take the steps of the run's rounds
            run_spec.rounds = run_spec.rounds or settings.rounds
        import_initial(out, run_spec)
        check_initial(out, run_spec, run_spec.rounds or settings.rounds)
    data = find_worker_folders(run_spec.data, data_folder, run_spec.workers) if data_folder else None
    data = replace(data, tells="name") if data and protects_examples(run_spec) else data
    reading: Sequence[str] = ()
    if data and not resume:
        from neurofed.api.local_examples import check_examples  # it imports the decoders

        reading = check_examples(data, run_spec, settings)
    if data and protects_examples(run_spec) and not completed:
        from neurofed.api.local_examples import require_separate_groups

        require_separate_groups(data, run_spec, settings)
    name = resume or run_id or reserve_run_id(out)
    return LocalRun(run_spec, tuple(chips), out, name, bool(resume), data, baselines, completed, strategy, reading)


def _get_worker_chips(snapshot: Snapshot) -> tuple[str, ...]:
    """The chips that the workers of a run emulated, by the workers' number."""
    return tuple(worker.chip for worker in sorted(snapshot.workers, key=lambda worker: (len(worker.name), worker.name)))


def _read_snapshot(folder: Path) -> Snapshot:
    events = folder / EVENTS_FILE
    if not events.exists():
        raise RunNotFoundError(
            f"there is no run to resume in {folder}: it has no {events.name}; check the name and --out"
        )
    return fold_log(events)
