"""Runs on the disk: what happened, how well it went, and the trained network."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, TypeVar, cast

from neuro_engine.layer_names import OWN_PREFIX
from neurofed.api import trained_model
from neurofed.api.local_layers import add_local_layers, read_local_names
from neurofed.api.module_state import load_module_state, read_first_call, read_module_state
from neurofed.api.options import StrPath
from neurofed.api.run_folder import find_event_log, open_stored_run
from neurofed.errors import CheckpointError, ConfigError
from neurofed.events.log import fold_log, read_events
from neurofed.events.summary import one_line
from neurofed.options.model_choice import parse_model_choice
from neurofed.options.plan import has_finished_model
from neurofed.report.data import report_data
from neurofed.report.notebook import render_run
from neurofed.report.tables import get_metric_formatter
from neurofed.scoring.best import get_score_title
from neurofed.storage.run_folder import EVENTS_FILE, MODULE_FILE
from neurofed.system.siblings import SIBLING_PACKAGES, import_siblings
from neurofed.v1.monitor_pb2 import Event

if TYPE_CHECKING:
    from torch import Tensor, nn

    from server.rounds.checkpoint import Checkpoint
    from server.stored_run import StoredRun
    from workloads.base import FederatedTask, Workload
    from workloads.prediction.model_file import TrainedModel

M = TypeVar("M", bound="nn.Module")
_LOG = logging.getLogger(__name__)


def open_run(run: StrPath, *, out: StrPath = "runs", workload: Workload[Any] | None = None) -> Run:
    """Open a run that has ended, was stopped, or is going on.

    Args:
        run: its folder, such as `runs/20260131-120000`, or its name.
        out: the folder of the runs, for a name.
        workload: for a run of `federate`, the result of `define_workload` for the same module and data. Without it,
            such a run has only its report and `load_into`.

    Raises:
        RunNotFoundError: naming the runs that are there.
        ConfigError: if the run has trained a workload of another name.
    """
    opened = Run(find_event_log(Path(out), str(run)).parent, workload)
    if workload is not None and getattr(workload, "name", None) != (name := opened.report["workload"]):
        raise ConfigError(
            f"workload: expected the result of neurofed.define_workload(module, clients, test, name={name!r}), got "
            f"{workload!r:.60}"
        )
    return opened


class Run:
    """A run as it stood when it was opened; `neurofed.run` and `neurofed.open_run` give it.

    Args:
        folder: of the run.
        workload: the run's workload, if it is an object that is not installed.

    Attributes:
        folder: where everything about the run is kept; `report.html` there is for people.
        report: the run in numbers, as `report.json` has them: `report["final"]`, `report["rounds"]` and so on.
    """

    def __init__(self, folder: StrPath, workload: Workload[Any] | None = None) -> None:
        self.folder = Path(folder)
        self._workload = workload
        self._snapshot = fold_log(self.folder / EVENTS_FILE)
        self.report: dict[str, Any] = report_data(self._snapshot)

    @property
    def run_id(self) -> str:
        """The run's name."""
        return str(self.report["run_id"])

    @property
    def state(self) -> str:
        """`completed`, `stopped`, `failed`, or while it goes on `waiting`, `running`, `pausing` or `paused`."""
        return str(self.report["state"])

    @property
    def rounds(self) -> list[dict[str, Any]]:
        """What each round brought: a table for `pandas.DataFrame`."""
        rounds: list[dict[str, Any]] = self.report["rounds"]
        return rounds

    @property
    def metrics(self) -> dict[str, float]:
        """The scores of the run's model by name; `report["headline"]` is the name of the main one."""
        metrics: dict[str, float] = self.report["final"]["metrics"]
        return {} if self._awaits_first_model else metrics

    @property
    def accuracy(self) -> float | None:
        """The accuracy of the run's model, from 0 to 1; None for other scores, or while no model is finished."""
        accuracy: float | None = self.report["final"]["accuracy"]
        return None if self._awaits_first_model else accuracy

    @property
    def _awaits_first_model(self) -> bool:
        return bool(self._snapshot.unfinished_round) and not has_finished_model(self._snapshot)

    @property
    def gain(self) -> float | None:
        """The main score after training, minus that of round 0. None if round 0 has random weights or no score.

        `report["gain"]` has both scores, and the round whose model the run has kept.
        """
        gain = self.report["gain"]
        return float(gain["after"] - gain["before"]) if gain and gain["before"] is not None else None

    def events(self) -> Iterator[Event]:
        """Everything that happened, in order."""
        return read_events(self.folder / EVENTS_FILE)

    def settings(self) -> Any:
        """All settings of the run's workload, by name: `run.settings().lr`.

        Raises:
            ConfigError: if the workload is not installed here.
        """
        stored = open_stored_run(self.folder)
        with provide_workload(self):
            return stored.read_settings(self._find_defining_checkpoint(stored))

    def task(self) -> FederatedTask:
        """The run's workload with these settings and the run's seed: its data, and `evaluate(model)`.

        For your own module, its batches are as your DataLoader gives them, which is what `model` takes.

        Raises:
            ConfigError: if the workload is not installed here.
        """
        stored = open_stored_run(self.folder)
        with provide_workload(self):
            workload = stored.find_code(self._find_defining_checkpoint(stored)).require()
        from workloads.torch_module.task import ModuleTask
        from workloads.torch_module.user_batches import BatchTask

        task: object = workload.prepare(self.settings(), self._snapshot.spec.seed)
        return cast("FederatedTask", BatchTask(task) if isinstance(task, ModuleTask) else task)

    def model(self, version: int | Literal["best"] | None = None, *, client: int | None = None) -> nn.Module:
        """A global model, in evaluation mode. On a pretrained backbone it takes features; `network` takes images.

        That of your own module takes a batch as your DataLoader gives it, and returns the scores (B, outputs).

        Args:
            version: `best` for that of the round `report["best"]`, or a stored round. By default it is the newest.
            client: whose layers of `local=` the model gets. A run with such layers needs it.

        Raises:
            CheckpointError: if this model is not stored, or the workload builds another network than it did.
            ConfigError: if the workload is not installed here.
        """
        trained = self._load_model(version, client)
        trained.require_complete()
        built, model = self._build_model(trained)
        from workloads.torch_module.task import ModuleTask
        from workloads.torch_module.user_batches import BatchNetwork

        task = cast(object, built)
        return BatchNetwork(model, task).eval() if isinstance(task, ModuleTask) else model

    def network(self, version: int | Literal["best"] | None = None, *, client: int | None = None) -> nn.Module:
        """The whole network in evaluation mode, with the scaling of its input and a pretrained backbone.

        An image classifier takes RGB images (N, size, size, 3) from 0 to 255, and returns the scores (N, classes) of
        `network.classes`. For other models, `network.input` describes an example. The arguments are as for `model`.

        Raises:
            CheckpointError: if this model is not stored, or the workload builds another network than it did.
            ConfigError: if the workload is not installed here, or its model takes only files.
        """
        trained = self._load_model(version, client)
        from workloads.prediction.export import WholeNetwork, prepare_export

        with provide_workload(self):
            return WholeNetwork(prepare_export(trained, "One network", advice="use neurofed.predict instead")).eval()

    def load_into(self, module: M, version: int | Literal["best"] | None = None, *, client: int | None = None) -> M:
        """Load the trained weights into your module, so that its own forward method gives the run's scores.

        Args:
            module: the module that `neurofed.federate` was given, or another one of the same kind.
            version: as for `model`. In a later process than the run's, it needs an installed workload.
            client: likewise. Without it, the module's layers of `local=` stay as they are, and a warning says so.

        Returns:
            The module, in the same mode as before.

        Raises:
            CheckpointError: if this model is not stored, or the module has other tensors. It then does not change.
            ConfigError: if the workload is not installed here.
        """
        if self._workload is None and version is None and client is None and (self.folder / MODULE_FILE).is_file():
            state, untrained = read_module_state(self.folder), read_local_names(self.folder)
        else:
            trained = self._load_model(version, client)
            state, untrained = self._restore_state(trained)
        load_module_state(module, state, read_first_call(self.folder), kept=untrained)
        if untrained:
            _LOG.warning("the layers of local= were not loaded: for those of a client, pass client=")
        return module

    def export(self, file: StrPath, version: int | Literal["best"] | None = None, *, client: int | None = None) -> Path:
        """Write a model as `neurofed export RUN --model FILE` does, also that of a run of `federate`.

        Args:
            file: its name ends with `.onnx`, `.nir`, or for an installed workload `.safetensors`. The graph of your own
                module takes a batch of inputs as the Datasets have them.
            version: as for `model`.
            client: likewise.

        Returns:
            The file.

        Raises:
            CheckpointError: if this model is not stored.
            ConfigError: naming the layer that the format cannot describe.
            StorageError: if the file cannot be written.
        """
        path, trained = Path(file), self._load_model(version, client)
        from workloads import registry
        from workloads.training.random_state import preserve_random_state

        with provide_workload(self), preserve_random_state():
            is_script = self._workload is not None and not registry.is_installed(self._workload)
            if is_script and path.suffix.lower() not in (".onnx", ".nir"):
                raise ConfigError(
                    f"{path}: a model file needs an installed workload, but a script has defined this one: use the "
                    "ending .onnx or .nir, or save the module after run.load_into(module)"
                )
            trained_model.write(trained, path)
        return path

    def _load_model(self, version: int | Literal["best"] | None, client: int | None = None) -> TrainedModel:
        stored = open_stored_run(self.folder)
        with provide_workload(self):
            trained = stored.load_model(parse_model_choice(version, "version"))
        return trained if client is None else add_local_layers(trained, stored, client)

    def _restore_state(self, trained: TrainedModel) -> tuple[dict[str, Tensor], list[str]]:
        """The model under the names of the user's module, and those of its local layers if it has no trained ones."""
        built, model = self._build_model(trained)
        from workloads.task import as_task

        task = as_task(built)
        untrained = task.personal(model) if trained.lacks_local_layers else ()
        return task.restore_state(model), [name.removeprefix(OWN_PREFIX) for name in untrained]

    def _find_defining_checkpoint(self, stored: StoredRun) -> Checkpoint | None:
        """The newest checkpoint, if the classes or the code of its model can differ from those of the run's options."""
        return stored.find_checkpoint() if self._snapshot.spec.new_classes or self._snapshot.code.sha256 else None

    def _build_model(self, trained: TrainedModel) -> tuple[FederatedTask, nn.Module]:
        from workloads.training.parameters import load_state

        with provide_workload(self), trained.prepare_task() as task:
            model = task.build_model()
        try:
            load_state(model, trained.weights)
        except RuntimeError as error:
            raise CheckpointError(
                f"the checkpoint in {self.folder} does not fit the network that the workload "
                f"{trained.workload!r} now builds: {error}"
            ) from None
        trained.set_input_kinds(model)
        return task, model.eval()

    def _repr_html_(self) -> str:
        return render_run(repr(self)[1:-1], self.report)

    def __repr__(self) -> str:
        name, final = self.report["headline"], self.report["final"]
        score = (
            f", {one_line(get_score_title(name), 20)} {get_metric_formatter(name)(final['metrics'][name])}"
            if name in final["metrics"]
            else ""
        )
        planned = f" of {self.report['rounds_planned']}" if self.report["rounds_planned"] else ""
        return (
            f"<Run {str(self.folder)!r}: {one_line(self.report['workload'], 30)}, {self.state} after "
            f"{final['rounds']}{planned} rounds{score}>"
        )


def restore_global_state(run: Run) -> dict[str, Tensor]:
    """The newest global model under the names of the user's module. Errors are those of `Run.load_into`."""
    return run._restore_state(run._load_model(None))[0]


@contextmanager
def provide_workload(run: object) -> Iterator[None]:
    """Context manager: if `run` is a `Run` of a workload object, the name of its workload means that object."""
    import_siblings(*SIBLING_PACKAGES)
    from workloads import registry

    with registry.provide(run._workload if isinstance(run, Run) else None):
        yield
