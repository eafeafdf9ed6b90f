"""Trained models, and their files, which work without the run and without its training data."""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import numpy as np

from neuro_engine.chip import Chip, ChipError
from neuro_engine.network import SpikingNetwork
from neurofed.compat.modules import find_stored_forward
from neurofed.compat.presets import find_earlier_preset
from neurofed.errors import ConfigError, DataError, UnknownChipError
from neurofed.options import spec
from neurofed.options.settings import format_value
from neurofed.storage import frozen_store, state_file
from neurofed.storage.frozen_store import FrozenStore
from neurofed.storage.run_folder import FROZEN_FOLDER
from neurofed.storage.temporary import temporary_file
from neurofed.transport.tensors import Array
from neurofed.version import __version__
from workloads.base import FederatedTask, Workload
from workloads.own_data import KINDS
from workloads.prediction import FileAnswer, FileInput
from workloads.prediction.endings import ANY_ENDING
from workloads.prediction.predictor import Predictor
from workloads.prediction.timeline import read_clip_s
from workloads.pretrained import frozen
from workloads.stored_settings import restore_settings
from workloads.task import as_task
from workloads.trained_code import find_trained_code

FORMAT: Final = 2
"""Version of model files. A reader refuses later ones. A file without frozen files has version 1."""
_VERSION_KEY: Final = "neurofed_model"
_FILE_PREFIX: Final = "file/"
"""Prefix of the tensors that hold `TrainedModel.files`."""
_FROZEN_PREFIX: Final = "frozen/"
"""Prefix of the tensors that hold frozen files (`workloads.pretrained.frozen`), by setting."""


@dataclass(frozen=True, slots=True)
class TrainedModel:
    """A trained model, with everything that is needed to use it.

    Attributes:
        workload: the workload that builds the network and reads the files.
        settings: its settings.
        preset: the preset that has settings of this type.
        seed: seed of the run.
        chip: the chip that the run emulated.
        weights: the model.
        run: name of the run.
        round_number: the round after which the model was saved.
        endings: endings of the files that the model can classify. Empty means all that the workload reads.
        classes: names of the classes, for other programs that read the file.
        scores: the model's scores on held-out data, if they are known.
        files: as in `FileAnswer`.
        privacy_spent: the privacy that its training has spent, by the name of the data. None if there is no record.
        selected: whether it was chosen as the best round's model. Then `scores` were selected on the held-out data.
        data: in a worker's own file, the name of the private data that it is in use for. None in other files.
        guarantee: epsilon, its unit and its meaning, if the run had `--privacy dp-examples`.
        code_digest: identifies the code of the user's package that trained it, see `workloads.trained_code`.
        class_digest: of the class names of its sites, if the run only counted the classes. No file gets it, because
            the names could be guessed from it.
        lacks_local_layers: whether `weights` have only the initial values of the layers of `local=`.
        analog_inputs: for the layers of a user's module, whether they got analog values or spikes in training. Only
            the sites' examples show this. Empty if the run has not recorded it.
    """

    workload: str
    settings: Any
    preset: str
    seed: int
    chip: str
    weights: Mapping[str, Array]
    run: str
    round_number: int
    endings: tuple[str, ...] = ()
    classes: tuple[str, ...] = ()
    scores: Mapping[str, float] = dataclasses.field(default_factory=dict)
    files: Mapping[str, bytes] = dataclasses.field(default_factory=dict)
    privacy_spent: Mapping[str, float | None] | None = None
    selected: bool = False
    data: str | None = None
    guarantee: Mapping[str, Any] | None = None
    code_digest: str = ""
    class_digest: str = ""
    lacks_local_layers: bool = False
    analog_inputs: Mapping[str, bool] = dataclasses.field(default_factory=dict)

    def set_input_kinds(self, network: object) -> None:
        """Tell the layers of this model's network whether they get spikes or analog values, as in training."""
        for name, layer in network.engine_layers() if isinstance(network, SpikingNetwork) else ():
            layer.analog_input = self.analog_inputs.get(name, layer.analog_input)

    def require_complete(self) -> None:
        """Raise `ConfigError` if the model would answer with untrained layers."""
        if self.lacks_local_layers:
            raise ConfigError(
                f"the model of the run {self.run!r} is incomplete, because each client has trained its own layers of "
                "local=: choose a client in Python, as with run.export(FILE, client=0) or run.model(client=0), or let "
                "a worker with --serve predict"
            )

    def predictor(self, chip: str = "") -> Predictor:
        """Build the network.

        Args:
            chip: the chip whose time and energy are modelled. By default it is that of the run, if it is known here.

        Raises:
            ConfigError: if the model reads no files, or this machine lacks the code that trained it.
            CheckpointError: if the workload builds another network than it did for the run.
        """
        emulated = self.load_chip(chip)
        with self.prepare_task() as task:
            return Predictor(task, self.reading(task), self.weights, emulated, read_clip_s(self.scores))

    def load_chip(self, chip: str = "") -> Chip:
        """The chip of `predictor`. Raises `UnknownChipError` if there is none of this name."""
        try:
            return Chip.load(chip or self.chip or spec.DEFAULT_CHIP)
        except ChipError as error:
            if chip:
                raise UnknownChipError(str(error)) from None
            return Chip.load(spec.DEFAULT_CHIP)  # the run had a file that is not on this machine

    def read_output_names(self) -> tuple[str, ...]:
        """The classes, or the words of a captioning model. Empty for other models."""
        if self.classes:
            return self.classes
        # `--initial` asks, and may give the weights to other code
        with self._prepare_task(find_trained_code(self.workload, self.code_digest).workload) as task:
            return as_task(task).classes

    def prepare_task(self) -> contextlib.AbstractContextManager[FederatedTask]:
        """Context manager: the task of the model, with the files that it needs.

        Raises:
            ConfigError: if this machine lacks the code that trained the model.
        """
        return self._prepare_task(find_trained_code(self.workload, self.code_digest).require())

    @contextlib.contextmanager
    def _prepare_task(self, workload: Workload[Any]) -> Iterator[FederatedTask]:
        with contextlib.ExitStack() as stack:
            paths = {name: str(stack.enter_context(temporary_file(data))) for name, data in self.files.items()}
            settings = dataclasses.replace(self.settings, **paths) if paths else self.settings
            yield workload.prepare(settings, self.seed)

    def reading(self, task: FederatedTask) -> FileInput | FileAnswer:
        """How the model of this task reads files.

        Raises:
            ConfigError: if it reads none, or is incomplete.
        """
        self.require_complete()
        task = as_task(task)
        reading = task.file_input() or task.file_answer(self.scores)
        if reading is None:
            raise ConfigError(
                f"a model of {self.workload!r} cannot read files; its task needs `file_input` or `file_answer`, "
                "which a module has if it classifies one input. For any other module, call run.model() in Python"
            )
        # A file of an earlier version lists fewer endings of the same kinds.
        kinds = [endings for endings in KINDS.values() if not endings.isdisjoint(self.endings)]
        added = {ending for ending in {ANY_ENDING}.union(*kinds) if ending in reading.endings}
        return dataclasses.replace(reading, endings={*self.endings, *added} if self.endings else reading.endings)

    def make_standalone(self, reading: FileInput | FileAnswer) -> TrainedModel:
        """The same model with settings that need no training data."""
        return dataclasses.replace(
            self,
            settings=self.settings if reading.settings is None else reading.settings,
            endings=tuple(sorted(reading.endings)),
            classes=reading.classes if isinstance(reading, FileInput) else (),
            files=reading.files if isinstance(reading, FileAnswer) else {},
        )


def write(model: TrainedModel, path: Path, *, embed: bool = True) -> None:
    """Write the result of `TrainedModel.make_standalone` as a model file.

    Args:
        model: the model.
        path: the file.
        embed: whether the file contains the model's frozen files. Otherwise they are stored beside it, once for all
            models that replace it.

    Raises:
        StorageError: if the file cannot be written.
    """
    pinned = {name: frozen.pin(model.settings, name) for name in frozen.list_files(model.settings)}
    settings = dataclasses.replace(model.settings, **pinned) if pinned else model.settings
    metadata = {
        _VERSION_KEY: FORMAT if pinned else 1,
        "neurofed": __version__,
        "workload": model.workload,
        "preset": model.preset,
        "settings": {field.name: format_value(getattr(settings, field.name)) for field in dataclasses.fields(settings)},
        "seed": model.seed,
        "classes": list(model.classes),
        "endings": list(model.endings),
        "scores": dict(model.scores),
        "scores_selected": model.selected,
        "privacy_spent": None if model.privacy_spent is None else dict(model.privacy_spent),
        "chip": model.chip,
        "run": model.run,
        "round": model.round_number,
        **({} if model.data is None else {"data": model.data}),
        **({} if model.guarantee is None else {"guarantee": dict(model.guarantee)}),
        **({"code_sha256": model.code_digest} if model.code_digest else {}),
        **({"analog_inputs": dict(model.analog_inputs)} if model.analog_inputs else {}),
    }
    files = {_FILE_PREFIX + name: np.frombuffer(content, np.uint8) for name, content in model.files.items()}
    for name, digest in frozen.list_prediction_digests(settings).items():
        if embed:
            files[_FROZEN_PREFIX + name] = np.frombuffer(frozen.read_digest(digest), np.uint8)
        else:
            FrozenStore(path.parent).adopt(digest)
    state_file.write(path, {**model.weights, **files}, metadata)


def read(path: Path) -> TrainedModel:
    """Read a model file.

    Raises:
        DataError: if it is damaged, no model file, or of a later version.
        ConfigError: if its workload is not installed, or refuses its settings.
    """
    try:
        arrays, metadata = state_file.read(path)
    except DataError:
        if path.suffix.lower() in (".onnx", ".nir") and path.is_file():
            raise DataError(f"{path} is for other tools; use `neurofed export RUN --model FILE.safetensors`") from None
        raise
    weights = {name: array for name, array in arrays.items() if not name.startswith((_FILE_PREFIX, _FROZEN_PREFIX))}
    version = metadata.get(_VERSION_KEY) if isinstance(metadata, dict) else None
    if not isinstance(version, int):
        raise DataError(f"{path} is not a model file; make one with `neurofed export RUN --model`")
    if version > FORMAT:
        raise DataError(f"{path}: model files of version {version} are not supported; install a newer NeuroFed")
    try:
        workload, preset = metadata["workload"], metadata["preset"]
        stored = metadata["settings"] | find_stored_forward(metadata["settings"], weights)
        values = find_earlier_preset(workload, preset, metadata.get("neurofed", ""), stored) | stored
        code = find_trained_code(workload, metadata.get("code_sha256", ""))
        with code.provide():
            settings = restore_settings(code.workload, preset, values, stored)
        _load_frozen_files(path, settings, arrays)
        spent = metadata.get("privacy_spent")
        return TrainedModel(
            workload,
            settings,
            preset,
            int(metadata["seed"]),
            metadata["chip"],
            weights,
            metadata["run"],
            int(metadata["round"]),
            tuple(metadata["endings"]),
            tuple(metadata["classes"]),
            {name: float(score) for name, score in metadata.get("scores", {}).items()},
            {
                name: arrays[_FILE_PREFIX + name].tobytes()
                for name in metadata["settings"]
                if _FILE_PREFIX + name in arrays
            },
            None if spent is None else {data: None if n is None else max(0.0, float(n)) for data, n in spent.items()},
            selected=bool(metadata.get("scores_selected")),
            data=str(metadata["data"]) if "data" in metadata else None,
            guarantee=dict(metadata["guarantee"]) if "guarantee" in metadata else None,
            code_digest=code.digest,
            analog_inputs={name: bool(flag) for name, flag in metadata.get("analog_inputs", {}).items()},
        )
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        raise DataError(f"{path}: the model file is damaged ({error!r}); export it again") from None


def _load_frozen_files(path: Path, settings: object, arrays: Mapping[str, Array]) -> None:
    """Let the model's task find its frozen files: in the model file, or beside it."""
    for name, digest in frozen.list_prediction_digests(settings).items():
        if _FROZEN_PREFIX + name in arrays:
            if frozen.hold(arrays[_FROZEN_PREFIX + name].tobytes()) != digest:
                raise DataError(f"{path}: the model file is damaged (its {name} has another digest); export it again")
            continue
        frozen_store.search_in(path.parent)
        if not frozen_store.find(digest):
            raise DataError(
                f"{path} does not contain its {name}: keep the worker's folder `{FROZEN_FOLDER}` beside it, or make a "
                "complete file with `neurofed export RUN --model`"
            )
