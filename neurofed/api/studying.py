"""`neurofed.study`: train a run for each combination of some options, and make their table and figures."""

from __future__ import annotations

import contextlib
import copy
import functools
import hashlib
import inspect
import os
import pickle
import re
import sys
import warnings
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from neurofed import errors
from neurofed.api.federating import define_workload, pop_definition, to_run_arguments
from neurofed.api.options import StrPath, to_python_value
from neurofed.api.stored import Run
from neurofed.api.studies.combinations import Combination, list_combinations
from neurofed.api.studies.conduct import Machine, conduct_study
from neurofed.api.studies.processes import Order, Outcome, Train
from neurofed.api.studies.results import compare_stored_runs, write_results
from neurofed.api.training import RunRequest, choose_echo
from neurofed.local_fleet import find_devices, parse_devices
from neurofed.options.settings import key_to_field, require
from neurofed.options.spec import DEFAULT_WORKLOAD
from neurofed.report.comparison import require_target
from neurofed.report.seed_tables import format_text, list_rows
from neurofed.storage.files import convert_write_errors
from workloads.base import Workload
from workloads.torch_module import ModuleWorkload
from workloads.torch_module.settings import format_setting
from workloads.torch_module.survey_progress import watch_survey

if TYPE_CHECKING:
    from neurofed.report.data import JsonObject

_MODEL: Final = "first argument"
"""Its name among the lists. No option or setting can have it."""
_TAKE_LISTS: Final = ("chip", "classes", "class_sizes", "files", "input_shape", "local", "lr_drops")
"""One value of these options and settings may be a list, so only a list of lists varies them."""
_OBJECTS_FILE: Final = ".objects.pt"


@dataclass(frozen=True, repr=False)
class Study:
    """The result of `neurofed.study`. `print` shows its table.

    Attributes:
        folder: has `table.csv`, `table.tex` and the figures.
        runs: in the order of the lists; the seeds change fastest.
        comparison: the study in numbers, as `neurofed compare --json` prints them.
    """

    folder: Path
    runs: list[Run]
    comparison: JsonObject

    @property
    def table(self) -> list[dict[str, Any]]:
        """The rows of `table.csv`: a table for `pandas.DataFrame`."""
        return list_rows(self.comparison)

    def __str__(self) -> str:
        return format_text(self.comparison)

    def __repr__(self) -> str:
        return f"<Study {str(self.folder)!r}: {len(self.runs)} runs>"


def study(
    model: Any,
    clients: Any = None,
    test: Any = None,
    *,
    run_id: str = "",
    out: StrPath = "runs",
    target: float | None = None,
    processes: int = 0,
    device: str = "cpu",
    ray: str | None = None,
    progress: bool = True,
    **options: Any,
) -> Study:
    """Train a run for each combination of the options that are lists, and write their table and figures.

        result = neurofed.study(create_net, train, test, strategy=["fedavg", "fedprox"], seed=[0, 1, 2], run_id="rules")

    The clients are simulated, and several runs train at once. Each gets the weights that it would get alone. The same
    call continues an interrupted study, and skips the runs that are done.

    Args:
        model: as for `federate`, or without `clients` a workload as for `run`; or a list of them. A function that makes
            the module lets each seed draw the initial weights.
        clients: as for `federate`.
        test: likewise.
        run_id: name of the study, with which the names of its runs begin; by default the date and time.
        out: folder of the runs.
        target: the table counts the rounds until this accuracy, from 0 to 1. For a model without an accuracy, it is a
            loss. None is the best value that all runs have reached.
        processes: how many runs train at once; 0 means one for each core. With 1, they train in this process.
        device: as for `run`. With a list such as `cuda:0,cuda:1`, each GPU trains one run at a time.
        ray: as for `run`. The runs share the cluster.
        progress: whether to print a line for each run, and the table.
        options: those of `federate` or `run`. Each of them, and each entry of `settings`, may be a list. A setting such
            as `strategy.mu` goes only to the runs that have it. If one value is a list already, as for `classes` or
            `chip`, pass a list of lists.

    Raises:
        ConfigError: naming the argument that is wrong; nothing was trained.
        RunStateError: if a run of the study exists, but has other options, data or code.
        RunError: if a run failed. The others have trained.
    """
    require(type(processes) is int and processes >= 0, f"processes: expected a whole number from 0, got {processes!r}")
    require(isinstance(progress, bool), f"progress: expected True or False, got {progress!r}")
    require("resume" not in options, "resume: remove it, because the same call continues a study")
    require_target(target)
    combinations = list_combinations(_collect_lists({_MODEL: model, **options}))
    runs = _CallRuns(combinations, clients, test, Path(out), _find_cluster(ray), progress)
    machine = Machine(processes, find_devices(parse_devices(str(device), several=True)), ray or "")
    echo = choose_echo(progress)
    with watch_survey(echo):
        end = conduct_study(runs, Path(out), run_id, machine, echo, functools.partial(warnings.warn, stacklevel=3))
    if end.exit_code == errors.StoppedError.exit_code:
        raise KeyboardInterrupt(f"{end.describe_left()}: repeat the call to continue")
    if end.exit_code:
        kind = errors.by_exit_code(end.exit_code) or errors.RunFailedError
        raise kind(f"{end.describe_left()}: repeat the call to continue")
    folder = end.folder
    opened = [runs.open(one, folder.out / folder.name_run(one.label)) for one in combinations]
    result = Study(folder.path, opened, compare_stored_runs(folder.out, [str(folder.path)], target))
    written = write_results(result.comparison, folder.path)
    echo(f"{result}\n{folder.path} has {', '.join(path.name for path in written)}")
    return result


def _collect_lists(options: dict[str, Any]) -> dict[str, list[Any]]:
    """The values of each option, and of each setting by `KIND.KEY`."""
    settings = options.pop("settings", None) or {}
    is_table = isinstance(settings, Mapping) and all("." in str(key) for key in settings)
    require(is_table, f"settings: expected a dict by KIND.KEY, such as {{'strategy.mu': 0.1}}, got {settings!r:.80}")
    return {name: _list_values(name, value) for name, value in {**options, **settings}.items()}


def _list_values(name: str, value: Any) -> list[Any]:
    is_vector = getattr(value, "ndim", 0) == 1  # as from numpy.logspace
    if not (isinstance(value, list | tuple | range) or is_vector):
        return [to_python_value(value)]
    takes_list = key_to_field(name.rpartition(".")[2]) in _TAKE_LISTS
    if takes_list and not (len(value) and all(isinstance(one, list | tuple) for one in value)):
        return [value]
    return list(map(to_python_value, value))


def _find_cluster(address: str | None) -> str | None:
    """Other processes need the address of a cluster that the user's program has joined."""
    ray = sys.modules.get("ray")
    return str(ray.get_runtime_context().gcs_address) if address and ray and ray.is_initialized() else address


@dataclass
class _CallRuns:
    """Satisfies `neurofed.api.studies.conduct.Runs`. The runs of one module share the checks of its data."""

    combinations: Sequence[Combination]
    clients: Any
    test: Any
    out: Path
    ray: str | None
    progress: bool
    _workloads: list[tuple[list[Any], ModuleWorkload]] = field(default_factory=list)

    def describe(self, combination: Combination) -> Mapping[str, Any]:
        described = {key_to_field(name): _describe_value(value) for name, value in combination.values.items()}
        workload, arguments = self._split(combination)
        if isinstance(workload, ModuleWorkload) and not arguments.get("data"):
            described["digest of the data"] = workload.data.digest
        return described

    def check(self, orders: Sequence[Order]) -> None:
        for order in orders:
            self._request(order).check()

    def train(self, order: Order) -> Outcome:
        self._request(order).train()
        return Outcome()

    @contextlib.contextmanager
    def share(self, folder: Path) -> Iterator[Train | None]:
        from neurofed.simulation.user_objects import save_objects

        path = (folder / _OBJECTS_FILE).absolute()
        try:
            try:
                with convert_write_errors(path):
                    save_objects(self, path)
            except pickle.PicklingError as error:
                warnings.warn(f"the runs train one by one, because pickling failed: {error}", stacklevel=1)
                yield None
            else:
                yield functools.partial(_train_stored, path)
        finally:
            path.unlink(missing_ok=True)

    def open(self, combination: Combination, folder: Path) -> Run:
        """A run that knows its workload."""
        workload, _ = self._split(combination)
        return Run(folder, None if isinstance(workload, str) else workload)

    def _request(self, order: Order) -> RunRequest:
        workload, arguments = self._split(self.combinations[order.position])
        has_object = not isinstance(arguments.get("strategy", ""), str)
        if has_object:  # it may keep a state
            arguments["strategy"] = copy.deepcopy(arguments["strategy"])
        if order.resumes:  # the run has its options
            kept = ("data", "baselines", *(["strategy"] if has_object else []))
            arguments = {name: arguments[name] for name in kept if name in arguments} | {"resume": order.run_id}
            workload = DEFAULT_WORKLOAD if isinstance(workload, str) else workload
        else:
            arguments["run_id"] = order.run_id
        arguments |= {"out": self.out, "device": order.devices[0], "ray": self.ray, "progress": self.progress}
        return RunRequest.for_simulation(workload, arguments)

    def _split(self, combination: Combination) -> tuple[str | Workload[Any], dict[str, Any]]:
        """The workload of a run, and the other arguments of `neurofed.run`."""
        values = combination.values
        options = {name: value for name, value in values.items() if "." not in name}
        options["settings"] = {
            name: format_setting(name.partition(".")[2], value) if isinstance(value, list | tuple) else value
            for name, value in values.items()
            if "." in name
        }
        model = options.pop(_MODEL)
        if isinstance(model, str | Workload):
            require(self.clients is None and self.test is None, "clients, test: remove them: a workload has its data")
            if not isinstance(model, ModuleWorkload):
                return model, options
            return model, to_run_arguments(model, options, "study")
        workload = self._define(model, pop_definition(options))
        return workload, to_run_arguments(workload, options, "study")

    def _define(self, model: Any, definition: Mapping[str, Any]) -> ModuleWorkload:
        key = [model, *definition.values()]
        for known, workload in self._workloads:
            if len(known) == len(key) and all(a is b for a, b in zip(known, key, strict=True)):
                return workload
        self._workloads.append((key, define_workload(model, self.clients, self.test, **definition)))
        return self._workloads[-1][1]


def _train_stored(path: Path, order: Order) -> Outcome:
    return _load_runs(path).train(order)


@functools.cache
def _load_runs(path: Path) -> _CallRuns:
    from neurofed.simulation.user_objects import load_objects

    runs: _CallRuns = load_objects(path)
    return runs


def _describe_value(value: object) -> str:
    """A text that is the same in the next process. A function, a class or an object has a digest of its code."""
    if isinstance(value, str | int | float | os.PathLike | None):
        return str(value)
    if isinstance(value, list | tuple):
        return f"[{', '.join(map(_describe_value, value))}]"
    if isinstance(value, Mapping):
        return _describe_value(sorted((str(key), _describe_value(one)) for key, one in value.items()))
    if isinstance(value, functools.partial):
        return _describe_value([value.func, value.args, value.keywords])
    if isinstance(value, ModuleWorkload):
        parts = (value.model, value.loss, value.optimizer, value.output, value.step, value.train, value.strategy)
        return _digest(value.name, _describe_value([*parts, repr(value.presets)]))
    code: Any = value if inspect.isroutine(value) or inspect.isclass(value) else type(value)
    try:
        source = inspect.getsource(code)
    except (OSError, TypeError):  # it was typed into a prompt, or is compiled
        source = ""
    plain = [(key, x) for key, x in getattr(value, "__dict__", {}).items() if isinstance(x, str | int | float)]
    layers = re.sub(r"0x[0-9a-f]+", "", repr(value)) if hasattr(value, "state_dict") else ""
    return _digest(code.__name__, f"{source}{sorted(x for x in plain if x[0] != 'training')}{layers}")


def _digest(name: str, text: str) -> str:
    return f"{name} with the digest {hashlib.sha256(text.encode(errors='replace')).hexdigest()[:12]}"
