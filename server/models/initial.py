"""Starts a run with a trained model (`--initial`): that of another run, or a model file in the folder of runs."""

from __future__ import annotations

import contextlib
import hashlib
import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

import numpy as np

from neuro_engine.layer_names import format_tensor_name
from neurofed.compat.presets import find_inherited_values
from neurofed.errors import ConfigError, DataError, NeuroFedError
from neurofed.options import spec
from neurofed.options.model_choice import BEST, split_model_choice
from neurofed.scoring.best import SELECTED
from neurofed.storage.files import make_folder, write_atomically
from neurofed.v1.control_pb2 import RunSpec
from server.aggregation.base import Array, Model
from server.models.lineage import UNKNOWN_DATA, Lineage, PrivacySpent, count_inherited_cost
from server.privacy import resolve_protection
from server.stored_run import StoredRun
from workloads import registry
from workloads.own_data import parse_class_names
from workloads.pretrained import frozen
from workloads.task import as_task

_MAX_STEM_CHARS, _DIGEST_CHARS, _SHOWN_CLASSES = 60, 12, 8


@dataclass(frozen=True, slots=True)
class InitialModel:
    """A trained model from which a run starts.

    Attributes:
        title: where it comes from, for the user.
        weights: the model.
        classes: the names of its outputs; empty if they are not known.
        privacy_spent: what its training has spent.
        typical_distance: the size of its updates; 0 if it is not known.
        random_head: whether its last layer is untrained.
        settings: those of its workload; None if they are not known.
        preset: the name of its preset; empty if it is not known.
        workload: the name of its workload; empty if it is not known.
        code_digest: identifies the code of the user's package that has trained it.
    """

    title: str
    weights: Model
    classes: tuple[str, ...]
    privacy_spent: PrivacySpent
    typical_distance: float = 0.0
    random_head: bool = False
    settings: object = None
    preset: str = ""
    workload: str = ""
    code_digest: str = ""


def load_initial(runs: Path, name: str) -> InitialModel:
    """Load a model of a run, such as `RUN` or `RUN@best`, or a model file. Both must be in the folder `runs`.

    Raises:
        CheckpointError: if all checkpoints of the run are damaged, or the chosen model is not stored.
        ConfigError: if there is no such model, or the file is damaged.
    """
    name, choice = split_model_choice(name)
    path = runs / spec.require_run_id(name, "--initial")
    if path.is_file() and choice is None:
        return _read_model_file(path)
    stored = StoredRun(path)
    checkpoint = stored.find_checkpoint(choice)
    if checkpoint is None:
        raise ConfigError(
            f"--initial: {name!r} is neither a model file nor a run in {runs} that has finished a round; "
            "see `neurofed runs`"
        )
    run = stored.beginning.spec
    lineage = Lineage.read(run, checkpoint)
    settings = None
    with contextlib.suppress(NeuroFedError):  # its workload may be gone
        settings = stored.read_settings(checkpoint)
    return InitialModel(
        f"{name} after round {checkpoint.model_round}" + (f", {SELECTED}" if choice == BEST else ""),
        checkpoint.model,
        lineage.classes or _find_classes(run),
        lineage.privacy_spent(run, checkpoint),
        float(checkpoint.state.get("typical", 0.0)),
        lineage.is_untrained(checkpoint),
        settings,
        run.preset,
        run.workload,
        checkpoint.code_digest or stored.beginning.code.sha256,
    )


def _read_model_file(path: Path) -> InitialModel:
    from workloads.prediction import model_file

    try:
        model = model_file.read(path)
    except DataError as error:
        raise ConfigError(f"--initial: {error}") from None
    spent = {UNKNOWN_DATA: None} if model.privacy_spent is None else model.privacy_spent
    title = f"the model file {path.name}"
    classes = model.read_output_names()
    return InitialModel(
        title,
        model.weights,
        classes,
        spent,
        settings=model.settings,
        preset=model.preset,
        workload=model.workload,
        code_digest=model.code_digest,
    )


def _find_classes(run: RunSpec) -> tuple[str, ...]:
    """The classes of a run whose checkpoints do not name them. Empty if its workload or its data are gone."""
    with contextlib.suppress(NeuroFedError, OSError):
        named = parse_class_names(run.settings.get("classes", ""))
        return named or as_task(registry.load(run.workload).prepare(registry.read_settings(run), run.seed)).classes
    return ()


def store_model_file(runs: Path, file_name: str, content: bytes) -> str:
    """Copy a model file into the folder of runs. Returns its name there, which is the value for `initial`.

    Raises:
        ConfigError: if it is no model file.
        StorageError: if it cannot be written.
    """
    digest = hashlib.sha256(content).hexdigest()[:_DIGEST_CHARS]
    stem = re.sub(r"[^A-Za-z0-9]+", "-", Path(file_name).stem.removesuffix(digest))[:_MAX_STEM_CHARS].strip("-")
    path = runs / f"{stem or 'model'}-{digest}{spec.MODEL_FILE_SUFFIX}"
    make_folder(runs)
    write_atomically(path, content)
    try:
        _read_model_file(path)
    except ConfigError:
        path.unlink()
        raise
    return path.name


def import_initial(runs: Path, run: RunSpec) -> None:
    """If a run on this machine starts from a model file, copy it into the folder of runs, and name the copy in `run`.

    Raises:
        ConfigError: if the file cannot be read, or is no model file.
    """
    if content := spec.read_initial_file(run):
        run.initial = store_model_file(runs, run.initial, content)


def check_initial(runs: Path, run: RunSpec, rounds: int) -> None:
    """Check that the initial model of a run exists, and that it has left enough of the run's epsilon.

    If the model has the network of an earlier version of the run's preset, this adds its settings to the run.

    Raises:
        ConfigError: if not.
    """
    if run.initial:
        initial = load_initial(runs, run.initial)
        resolve_protection(run, rounds, count_inherited_cost(run, initial.privacy_spent))
        run.settings.update(find_inherited_values(run.workload, run.preset, initial.settings, run.settings))
        inherit_frozen_files(run, registry.resolve_settings(run), initial)


def inherit_frozen_files(run: RunSpec, settings: object, initial: InitialModel) -> dict[str, str]:
    """The pinned settings that a run takes from its initial model, whose weights fit only these bytes.

    Raises:
        ConfigError: if the run asks for another file: by a setting, or by a preset that has another source.
    """
    inherited = {}
    its_preset = registry.load(run.workload).presets.get(initial.preset)
    for name, declared in frozen.list_files(settings).items():
        if name not in frozen.list_files(initial.settings):
            continue
        inherited[name] = getattr(initial.settings, name)
        source, digest = frozen.split_pin(getattr(settings, name))
        its_source, its_digest = frozen.split_pin(inherited[name])
        is_same = digest == its_digest if digest else Path(source).name == Path(its_source).name
        is_chosen = name in run.settings or getattr(its_preset, name, "") not in ("", source)
        differing = [name] if is_chosen and not is_same else []
        differing += [
            one for one in declared.depends_on if getattr(settings, one) != getattr(initial.settings, one, None)
        ]
        if differing:
            one = differing[0]
            raise ConfigError(
                f"--initial: {initial.title} was trained with {one}={getattr(initial.settings, one, None)}, but the "
                f"run has {getattr(settings, one)}: use the same value of workload.{one}, or start without --initial"
            )
    return inherited


class TransferResult(NamedTuple):
    """The first model of a run, what the user is told about it, and whether its last layer is untrained."""

    model: Model
    note: str
    random_head: bool


def transfer_weights(
    new: Model, classes: Sequence[str], heads: Collection[str], initial: InitialModel
) -> TransferResult:
    """Replace the arrays of a new model by those of a trained one. Classes keep their weights by name.

    A new class gets the mean weights of the others, so it is not predicted before it is trained. If no class is known
    to be the same, the heads are new.

    Args:
        new: the new model.
        classes: the names of its outputs; empty if they are not known.
        heads: its tensors that have a row for each class. Empty means those of the last layer.
        initial: the trained model.

    Raises:
        ConfigError: if other tensors differ in shape.
    """
    trained = initial.weights
    note = f"starts with the weights of {initial.title}"
    last_layer = _get_layer_name(next(reversed(list(new))))
    heads = heads or [name for name in {**new, **trained} if _get_layer_name(name) == last_layer]
    _require_same_body(new, initial, heads)
    body = {name: array if name in heads else trained[name] for name, array in new.items()}
    named = _has_rows(new, heads, classes) and _has_rows(trained, heads, initial.classes)
    if not named and all(_get_shape(new, name) == _get_shape(trained, name) for name in heads):
        unchecked = "; its class names are not known, so the classes must be in the same order" if classes else ""
        return TransferResult({name: trained[name] for name in new}, note + unchecked, initial.random_head)
    rows = {name: row for row, name in enumerate(initial.classes) if name in classes} if named else {}
    if not rows or any(new[name].shape[1:] != trained[name].shape[1:] for name in heads):
        reason = "none of its classes is left" if named and not rows else "its shape differs"
        return TransferResult(body, f"{note}; the output layer is new, as {reason}", True)
    added = [c for c in classes if c not in rows]
    dropped = [c for c in initial.classes if c not in rows]
    for kind, names in (("new classes", added), ("classes left out", dropped)):
        if names:
            note += f"; {kind}: {', '.join(names[:_SHOWN_CLASSES])}"
            if len(names) > _SHOWN_CLASSES:
                note += ", ..."
    return TransferResult(
        body | {name: _arrange_rows(trained[name], rows, classes) for name in heads}, note, initial.random_head
    )


def _arrange_rows(head: Array, rows: Mapping[str, int], classes: Sequence[str]) -> Array:
    """The rows of a trained head in the order of `classes`. Those of new classes are the mean of all trained rows."""
    mean = head.mean(axis=0).astype(head.dtype)
    return np.stack([head[rows[name]] if name in rows else mean for name in classes])


def _require_same_body(new: Model, initial: InitialModel, heads: Collection[str]) -> None:
    trained = initial.weights
    preset = f", with --preset {initial.preset}" if initial.preset else ""
    for name in {**new, **trained}:
        if name not in heads and _get_shape(new, name) != _get_shape(trained, name):
            raise ConfigError(
                f"--initial: expected {format_tensor_name(name)} with the shape {_get_shape(new, name)}, got "
                f"{_get_shape(trained, name)}: only the last layer may differ, so use the workload and the model "
                f"settings of that model{preset}"
            )


def _has_rows(model: Model, heads: Collection[str], classes: Sequence[str]) -> bool:
    return bool(classes) and all(name in model and model[name].shape[:1] == (len(classes),) for name in heads)


def _get_shape(model: Model, name: str) -> tuple[int, ...] | str:
    return model[name].shape if name in model else "none"


def _get_layer_name(name: str) -> str:
    """The layer of a parameter: `layers.readout` of `layers.readout.weight`."""
    return name.rpartition(".")[0]
