"""`neurofed.run`: train on this machine from Python."""

from __future__ import annotations

import contextlib
import inspect
import signal
import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, fields, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple, TypeAlias, Unpack

from neurofed import errors
from neurofed.api.baselines import train_with_progress
from neurofed.api.held_out_samples import add_held_out_samples
from neurofed.api.ignored import warn_of_no_effect, warn_of_settings
from neurofed.api.interrupts import stop_on_interrupt
from neurofed.api.local_run import LocalRun, prepare_local_run
from neurofed.api.options import (
    MoreOptions,
    Settings,
    StrPath,
    build_spec,
    choose_chip,
    choose_data_preset,
    parse_chips,
)
from neurofed.api.participation import TIMEOUTS, Participation, parse_participation
from neurofed.api.run_folder import find_event_log
from neurofed.api.stored import Run
from neurofed.api.suggestions import suggest_argument
from neurofed.client import AggregatorClient
from neurofed.errors import ConfigError
from neurofed.events.fold import fold
from neurofed.events.log import fold_log
from neurofed.local_fleet import LocalData, find_devices, parse_devices
from neurofed.options import spec
from neurofed.options.plan import has_final_model
from neurofed.report.best import advise_best_round
from neurofed.report.data import round_data
from neurofed.report.lines import SnapshotChanges, format_round
from neurofed.storage.run_folder import EVENTS_FILE, REPORT_PAGE
from neurofed.system.siblings import SIBLING_PACKAGES, import_siblings
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.monitor_pb2 import Snapshot

if TYPE_CHECKING:
    from flwr.serverapp.strategy import Strategy

    from server.strategy_objects import StrategyObject
    from server.strategy_objects.own_rule import OwnRule, OwnSelection
    from workloads.base import Workload

Progress: TypeAlias = bool | Callable[[dict[str, Any]], object]


def run(
    workload: str | Workload[Any] = spec.DEFAULT_WORKLOAD,
    *,
    preset: str | None = None,
    workers: int | None = None,
    rounds: int = 0,
    seed: int = 0,
    chip: StrPath | Sequence[StrPath] | None = None,
    codec: str | None = None,
    strategy: str | OwnRule | OwnSelection | Strategy = spec.STRATEGIES[0],
    settings: Settings | None = None,
    data: Mapping[str, StrPath] | None = None,
    out: StrPath = "runs",
    run_id: str = "",
    resume: StrPath = "",
    baselines: bool = False,
    http: str | int = 0,
    progress: Progress = True,
    per_round: int = 0,
    client_dropout: float = 0.0,
    deadline_s: float = 0.0,
    population: StrPath | Mapping[str, Any] | None = None,
    ray: str | None = None,
    **options: Unpack[MoreOptions],
) -> Run:
    """Train on this machine: start an aggregator and workers, wait until the run has ended, and end them.

    Ctrl-C, or an exception in `progress`, ends the run cleanly: what is trained is kept, and `resume` goes on with it.

    Args:
        workload: what to train: a name, or an object such as that of `define_workload`. An object that no entry point
            names trains in this process, with simulated workers and without a dashboard.
        preset: named settings of the workload. None is the one that suits `data`, or `small` without them.
        workers: how many workers to start. None is one for each folder of `data`, or for each Dataset of a workload
            object, or else 5.
        rounds: federated rounds; 0 means as many as the preset says.
        seed: decides the partition, the order of the examples, generated data and the initial weights. A module that
            you pass keeps its weights; pass a function that makes it, to let the seed draw them.
        chip: whose cost is written: a shipped chip or a file; a list gives the workers different ones, in turn.
            None is the preset's chip.
        codec: how updates are encoded. None is the preset's codec.
        strategy: the aggregation rule: a name, or an object as for `define_workload`. An object trains in this
            process, as a workload object does.
        settings: of what was chosen, by `KIND.KEY`, as `{"workload.frames": 8, "strategy.lr": 0.1}`.
        data: train on local data, as `{"camera": "parts"}`: the folder has worker-0, worker-1 and so on.
        out: folder of the runs.
        run_id: name of the run; by default the date and time.
        resume: name or folder of a run that goes on after its last round; it takes `out`, `data`, `baselines`, `http`,
            `ray` and `progress` only, and the run's workload and strategy if they are objects.
        baselines: afterwards, train each worker alone and one model on all data; `report["baselines"]` compares the
            federation with them. With `resume`, it adds them to a run.
        http: the dashboard's port, or `HOST:PORT`, or `off`. With 0, the dashboard takes a free port.
        progress: True prints a line for each round, False nothing; a function is called with the numbers of each
            finished round, as `Run.rounds` has them.
        per_round: number of workers that are selected in each round; 0 means all.
        client_dropout: probability that a selected client does not answer. Like the next two arguments, it needs the
            simulated clients of a workload or strategy object.
        deadline_s: time limit of a client's task, in simulated seconds; 0 means none.
        population: the clients' chips, links, availability and dropout rates: a file as for `neurofed simulate`, or a
            dict with its entries.
        ray: simulate the clients on this Ray cluster, of which this machine is a node: `HOST:PORT`, or `auto`. Its
            nodes get copies of the code and the data.
        options: any other option of `neurofed run`, such as `selection="utility"` or `device="cuda"`.

    Returns:
        The run at its end.

    Raises:
        ConfigError: naming the option that is wrong; no process was started.
        RunError: if the run failed, or was stopped by somebody else.
        UnfitError: if this machine does not have the device.
    """
    return RunRequest(**locals()).train()


@dataclass(frozen=True)
class RunRequest:
    """The arguments of `run`. With `simulates`, the clients are simulated even if the workload is installed."""

    workload: str | Workload[Any]
    preset: str | None
    workers: int | None
    rounds: int
    seed: int
    chip: StrPath | Sequence[StrPath] | None
    codec: str | None
    strategy: str | OwnRule | OwnSelection | Strategy
    settings: Settings | None
    data: Mapping[str, StrPath] | None
    out: StrPath
    run_id: str
    resume: StrPath
    baselines: bool
    http: str | int
    progress: Progress
    per_round: int
    client_dropout: float
    deadline_s: float
    population: StrPath | Mapping[str, Any] | None
    ray: str | None
    options: Mapping[str, Any]
    simulates: bool = False

    @classmethod
    def for_simulation(cls, workload: str | Workload[Any], arguments: Mapping[str, Any]) -> RunRequest:
        """The request of `run(workload, **arguments)`, with simulated clients."""
        bound = inspect.signature(run).bind(workload, **arguments)
        bound.apply_defaults()
        return cls(**bound.arguments, simulates=True)

    def check(self) -> None:
        """Raise the errors that `train` would raise before its first round, except those of Ray."""
        with contextlib.ExitStack() as stack:
            replace(self, ray=None)._prepare(stack)

    def train(self) -> Run:
        """See `run`."""
        with contextlib.ExitStack() as stack:
            local_run, provided, devices, in_process = self._prepare(stack)
            try:
                if in_process:
                    _train_here(local_run, devices, self.progress, on_ray=bool(self.ray))
                else:
                    _train_in_processes(local_run, str(self.http), devices, self.progress)
            except KeyboardInterrupt:
                if not (local_run.folder / EVENTS_FILE).exists():  # it had not begun
                    raise
                raise KeyboardInterrupt(f"the run was stopped; {_format_resume_hint(local_run, provided)}") from None
            add_held_out_samples(local_run)
        return _open_finished_run(local_run, provided, self.progress)

    def _prepare(self, stack: contextlib.ExitStack) -> _Prepared:
        """Check the run. Its workload and its connection to Ray last as long as `stack`."""
        import_siblings(*SIBLING_PACKAGES)
        from workloads import registry

        provided = _find_provided(self.workload)
        if provided and self.resume:
            from neurofed.api.simulated_run import match_stored_run

            provided = match_stored_run(provided, find_event_log(Path(self.out), str(self.resume)).parent)
        stack.enter_context(registry.provide(provided))
        try:
            return self._check_arguments(provided, stack)
        except errors.NeuroFedError as error:
            raise error.with_traceback(None) from None  # its text says it all

    def _check_arguments(self, provided: Workload[Any] | None, stack: contextlib.ExitStack) -> _Prepared:
        workload, preset, resume, options = self.workload, self.preset, self.resume, dict(self.options)
        _check_switches(self.progress, self.baselines)
        if options.get("initial") and preset is None and isinstance(workload, str):
            workload, preset = _follow_initial(Path(self.out), str(options["initial"]), workload)
        name = getattr(workload, "name", workload)
        _require_known_options(options, name)
        data_name, data_folder = _split_data_option(self.data)
        preset = _choose_preset(name, self.settings, None if resume else data_folder) if preset is None else preset
        chips = parse_chips(choose_chip(name, preset) if self.chip is None else self.chip)
        chosen: dict[str, object] = {"preset": preset, "workers": self.workers, "rounds": self.rounds}
        own = _wrap_strategy(self.strategy)
        in_process = bool(provided or own or self.ray or self.simulates)
        chosen |= {"seed": self.seed, "codec": self.codec, "strategy": own.name if own else self.strategy}
        chosen |= {"data": data_name, "workload": name, "chip": chips[0] if len(chips) == 1 else ""}
        devices = find_devices(parse_devices(str(options.pop("device", "cpu")), several=not in_process))
        if self.workers is None and not resume:
            chosen["workers"] = _count_clients(workload, data_folder)
        clients = parse_participation(self.per_round, self.client_dropout, self.deadline_s, self.population)
        _check_participation(clients, in_process=in_process, resumes=bool(resume))
        run_spec = build_spec(*clients.select({**chosen, **options}, self.settings))
        described = clients.describe_population(run_spec, chips)
        folder = Path(self.out)
        if resume:
            _require_only_resume(run_spec, self.run_id, {"workload": workload, "strategy": self.strategy})
            found = find_event_log(folder, str(resume)).parent
            folder, resume = found.parent, found.name
        if in_process:
            stack.enter_context(_show_survey(self.progress))
            _check_simulation(provided, own, None if resume else run_spec, str(self.http))
        stack.enter_context(_connect_to_ray(self.ray, devices))
        local_run = prepare_local_run(
            run_spec,
            chips,
            folder,
            run_id=self.run_id,
            resume=str(resume),
            data_folder=data_folder,
            baselines=self.baselines,
            devices=devices,
            strategy=own,
            simulation_processes=1 if in_process else 0,
        )
        local_run = replace(local_run, per_round=clients.per_round, deadline_s=clients.deadline_s, population=described)
        _warn_of_ignored(local_run, provided, in_process=in_process)
        return _Prepared(local_run, provided, devices, in_process)


class _Prepared(NamedTuple):
    """A checked run. `provided` is its workload, if other processes cannot find that."""

    local_run: LocalRun
    provided: Workload[Any] | None
    devices: Sequence[str]
    in_process: bool


def _require_known_options(options: Mapping[str, object], workload: object) -> None:
    from workloads import registry

    for name in options.keys() - MoreOptions.__annotations__.keys():
        known = [*inspect.signature(run).parameters.keys() - {"options"}, *MoreOptions.__annotations__]
        advice = suggest_argument(
            name, options[name], known, [registry.load(spec.resolve_workload_name(str(workload)))]
        )
        raise errors.UnknownNameError(f"a run has no option {name!r}: {advice}")


def _connect_to_ray(address: str | None, devices: Sequence[str]) -> contextlib.AbstractContextManager[None]:
    from neurofed.simulation.on_ray.connection import connect

    return connect(address or "", devices)


def _follow_initial(runs: Path, initial: str, workload: str) -> tuple[str, str | None]:
    """The workload and the preset of a run that names no preset. The default workload counts as not named."""
    from server.models.origin import choose_like, read_local_origin

    chosen = choose_like(
        read_local_origin(runs, initial), None if workload == spec.DEFAULT_WORKLOAD else workload, None
    )
    return chosen.get("workload", workload), chosen.get("preset")


def _choose_preset(workload: object, settings: Settings | None, data_folder: Path | None) -> str:
    if data_folder is None:
        return spec.DEFAULT_PRESET
    data = LocalData("", data_folder)
    return choose_data_preset(workload, settings, data.list_folders(data.count_workers()))


def _find_provided(workload: str | Workload[Any]) -> Workload[Any] | None:
    """The workload if it is an object that other processes cannot find."""
    from workloads import registry
    from workloads.base import Workload

    if isinstance(workload, str):
        return None
    if not isinstance(workload, Workload):
        raise ConfigError(
            f"workload: expected a name or the result of neurofed.define_workload, got {type(workload).__name__}; "
            "neurofed.federate trains a module"
        )
    return None if registry.is_installed(workload) else workload


def _check_switches(progress: object, baselines: object) -> None:
    if not (isinstance(progress, bool) or callable(progress)):
        raise ConfigError(f"progress: expected True, False or a function, got {progress!r}")
    if not isinstance(baselines, bool):
        raise ConfigError(f"baselines: expected True or False, got {baselines!r}")


def _check_participation(clients: Participation, *, in_process: bool, resumes: bool) -> None:
    for name in clients.list_given():
        if resumes:
            raise _create_resume_error(name)
        if name != "per_round" and not in_process:
            raise ConfigError(f"{name}: needs simulated clients: use neurofed.federate, or `neurofed simulate`")


def _warn_of_ignored(local_run: LocalRun, provided: Workload[Any] | None, *, in_process: bool) -> None:
    from workloads.torch_module import ModuleWorkload

    if local_run.resumed:
        return
    run_spec = local_run.spec
    defaults = []
    if isinstance(provided, ModuleWorkload):  # the arguments of `define_workload`
        preset = provided.presets[run_spec.preset]
        defaults = [field.name for field in fields(preset) if getattr(preset, field.name) != field.default]
    warn_of_settings(run_spec, defaults)
    for name in TIMEOUTS:
        if in_process and getattr(run_spec, name) != spec.OPTIONS[name].default:
            warn_of_no_effect(name, "on simulated clients: deadline_s limits their time")


def _count_clients(workload: object, data_folder: Path | None) -> int | None:
    """The number of clients that have a folder, or else a Dataset of the workload. None if the data do not tell."""
    from workloads.torch_module import ModuleWorkload

    if data_folder:
        return min(LocalData("", data_folder).count_workers(), spec.MAX_WORKERS) or None
    return (workload.data.clients or None) if isinstance(workload, ModuleWorkload) else None


def _wrap_strategy(strategy: object) -> StrategyObject | None:
    if strategy is None or isinstance(strategy, str):
        return None
    from server.strategy_objects import StrategyObject

    return StrategyObject(strategy)


def _check_simulation(
    workload: Workload[Any] | None, strategy: StrategyObject | None, new_run: RunSpec | None, http: str
) -> None:
    if http not in ("0", "off"):
        subject = "a workload or strategy object trains in this process," if workload or strategy else "Ray trains"
        raise ConfigError(f"http: {subject} without a dashboard: remove it")
    if new_run is None:
        return
    from neurofed.api.simulated_run import check_workload

    if strategy:
        strategy.check(new_run)
    if workload:
        check_workload(workload, new_run)


def _split_data_option(data: Mapping[str, StrPath] | None) -> tuple[str, Path | None]:
    if not data:
        return "", None
    if not isinstance(data, Mapping) or len(data) != 1:
        raise ConfigError(
            f"data: expected a dict with one name and its folder, such as {{'camera': 'parts'}}, got {data!r}"
        )
    ((name, folder),) = data.items()
    return name, Path(folder).expanduser().absolute()


def _require_only_resume(run_spec: RunSpec, run_id: str, parts: Mapping[str, object]) -> None:
    """Check that nothing is asked of a run which goes on as it began. Those of `parts` that are objects are needed."""
    defaults, allowed = spec.default_spec(), ["data", *(key for key, x in parts.items() if not isinstance(x, str))]
    options = [field.name for field in RunSpec.DESCRIPTOR.fields if field.name not in allowed]
    given = [name for name in options if getattr(run_spec, name) != getattr(defaults, name)]
    if run_id:
        given.append("run_id")
    if given:
        raise _create_resume_error(given[0])


def _create_resume_error(name: str) -> ConfigError:
    return ConfigError(f"{name}: cannot be used with resume, because a resumed run keeps its settings: remove it")


def _train_in_processes(local_run: LocalRun, http: str, devices: Sequence[str], progress: Progress) -> None:
    """Train to the end of the run, with an aggregator and workers."""
    completed = local_run.completed
    if local_run.needs_workers:
        with local_run.processes("127.0.0.1:0", http, devices) as (client, page):
            if page and progress is True:
                _print_line(f"dashboard: {page}")
            local_run.begin(client)
            completed = has_final_model(_follow(client, local_run, progress))
    if local_run.baselines and completed:
        train_with_progress(local_run.folder, local_run.data, devices, choose_echo(progress))


def _train_here(local_run: LocalRun, devices: Sequence[str], progress: Progress, *, on_ray: bool) -> None:
    """Train to the end of the run, with the aggregator in this process."""
    from neurofed.api.simulated_run import simulate_baselines, simulate_run, store_module_state

    completed = local_run.completed
    if completed:  # its process may have been killed just before this step
        store_module_state(local_run.folder)
    else:
        changes = SnapshotChanges()
        if local_run.resumed:
            _report_progress(changes, fold_log(local_run.folder / EVENTS_FILE), False)
        snapshot = simulate_run(
            local_run,
            devices,
            lambda current: _report_progress(changes, current, progress),
            on_ray=on_ray,
            shows_progress=on_ray and progress is True,
        )
        completed = has_final_model(snapshot)
        if progress is True and (advice := advise_best_round(snapshot, "with run.load_into(module, 'best')")):
            _print_line(advice)
    if local_run.baselines and completed:
        simulate_baselines(local_run, devices, choose_echo(progress))


def choose_echo(progress: Progress) -> Callable[[str], None]:
    """The function that gets the lines of progress."""
    return _print_line if progress is True else lambda _line: None


def _show_survey(progress: Progress) -> contextlib.AbstractContextManager[None]:
    from workloads.torch_module.survey_progress import watch_survey

    return watch_survey(choose_echo(progress))


def _follow(client: AggregatorClient, local_run: LocalRun, progress: Progress) -> Snapshot:
    """Show a run until it has ended; an exception, such as that of Ctrl-C, stops it first, a second one at once."""
    changes = SnapshotChanges()
    snapshot = fold_log(local_run.folder / EVENTS_FILE) if local_run.resumed else Snapshot()
    _report_progress(changes, snapshot, False)
    is_interrupted = False

    def stop() -> None:
        nonlocal is_interrupted
        is_interrupted = True
        with contextlib.suppress(errors.RunStateError):  # it has just ended
            client.stop(local_run.run_id)

    try:
        # A KeyboardInterrupt within gRPC can leave its lock held, and the next stream would then wait for ever
        with stop_on_interrupt(stop, [signal.SIGINT]):
            for event in client.watch(local_run.run_id, snapshot.seq):
                fold(snapshot, event)
                _report_progress(changes, snapshot, progress)
    except errors.LinkError:  # the aggregator is gone, and nobody there to be asked
        raise
    except BaseException:
        if not is_interrupted:
            stop()
            for _ in client.watch(local_run.run_id, snapshot.seq):
                pass
        raise
    if is_interrupted:
        raise KeyboardInterrupt
    if progress is True and (advice := advise_best_round(snapshot)):
        _print_line(advice)
    return snapshot


def _report_progress(changes: SnapshotChanges, snapshot: Snapshot, progress: Progress) -> None:
    notes, rounds = changes.notes(snapshot), changes.rounds(snapshot)
    if progress is True:
        lines = [*notes, *changes.preparation(snapshot), *changes.start(snapshot), *changes.announcements(snapshot)]
        for line in (*lines, *(format_round(snapshot, view) for view in rounds)):
            _print_line(line)
    elif progress:
        for view in rounds:
            progress(round_data(view))


def _print_line(line: str) -> None:
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


def _open_finished_run(local_run: LocalRun, provided: Workload[Any] | None, progress: Progress) -> Run:
    """The run, if it has done all its rounds.

    Raises:
        RunError: if it has not.
    """
    run = Run(local_run.folder, provided)
    exit_code = run.report["exit_code"]
    if exit_code and exit_code != errors.UnfinishedModelError.exit_code:  # that run has a warning, and no scores
        kind = errors.by_exit_code(exit_code) or errors.RunFailedError
        raise kind(f"{run.report['reason']}; {_format_resume_hint(local_run, provided)}")
    if progress is True:
        for warning in run.report["warnings"]:
            _print_line(f"warning: {warning['text']}")
        if local_run.baselines and run.report["baselines"]:
            _print_line(run.report["baselines"]["verdict"])
        _print_line(f"report: {local_run.folder / REPORT_PAGE}")
    return run


def _format_resume_hint(local_run: LocalRun, provided: Workload[Any] | None) -> str:
    folder = str(local_run.folder)
    if local_run.strategy and local_run.strategy.is_flowers:
        return f"open it with neurofed.open_run({folder!r})"
    if provided or local_run.strategy:
        return f"open it with neurofed.open_run({folder!r}), or continue it with the same objects and resume={folder!r}"
    return f"load its model with neurofed.open_run({folder!r}), or continue it with neurofed.run(resume={folder!r})"
