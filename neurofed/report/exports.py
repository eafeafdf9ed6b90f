"""Exports a run to other tools. Their packages are imported on demand."""

from __future__ import annotations

import contextlib
import json
import os
import re
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, Final

from neurofed.errors import DataError
from neurofed.options.spec import require_run_id
from neurofed.plugins import import_extra
from neurofed.report.data import JsonObject
from neurofed.report.html import render_html
from neurofed.report.scalars import RecordedRun, iterate_scalars
from neurofed.storage.files import write_atomically
from neurofed.storage.modes import PUBLIC
from neurofed.storage.run_folder import REPORT_FILE, REPORT_PAGE
from neurofed.storage.temporary import explain_write_errors, make_temporary_folder

_MLFLOW_BATCH_SIZE: Final = 1000
"""Most metrics in one request to MLflow."""
_MLFLOW_STATES: Final = {"completed": "FINISHED", "stopped": "KILLED", "failed": "FAILED"}
_MLFLOW_PARAMETERS: Final = (
    "run_id",
    "workload",
    "preset",
    "seed",
    "workers",
    "rounds_planned",
    "strategy",
    "codec",
    "chips",
)
_TRACKING_URI: Final = re.compile(r"[A-Za-z][A-Za-z0-9+.-]+:|(databricks|databricks-uc|uc)$")
_INVALID_IN_MLFLOW_NAME: Final = re.compile(r"[^A-Za-z0-9_\-. :/]")


def json_lines(run: RecordedRun) -> Iterator[str]:
    """A run as lines of JSON: one of kind `run`, then one of kind `round` for each round, then one of kind `final`.

    The objects are the same as in report.json. A round also has `run_id` and the time of its evaluation.
    """
    report = run.report
    bulk = ("rounds", "final")
    lines: list[JsonObject] = [{"kind": "run", **{key: value for key, value in report.items() if key not in bulk}}]
    for row in report["rounds"]:
        when = {"run_id": report["run_id"], "time_unix_s": run.times.get(row["round"])}
        lines.append({"kind": "round", **when, **row})
    lines.append({"kind": "final", "run_id": report["run_id"], **report["final"]})
    return (json.dumps(line, allow_nan=False) for line in lines)


def to_tensorboard(run: RecordedRun, folder: Path) -> Path:
    """Write the metrics of a run to an event file of TensorBoard.

    Args:
        run: the run.
        folder: the log folder of TensorBoard; the run gets a subfolder with its name.

    Returns:
        The run's folder.

    Raises:
        ConfigError: if the extra is missing, or the run's name cannot be a folder name.
        DataError: if the run was exported before, because TensorBoard would show both.
        StorageError: if the file cannot be written.
    """
    writers = import_extra("tensorboard.summary.writer.event_file_writer", "tensorboard")
    protos = [import_extra(f"tensorboard.compat.proto.{name}_pb2", "tensorboard") for name in ("event", "summary")]
    event_pb2, summary_pb2 = protos
    target: Path = folder / require_run_id(run.report["run_id"])
    if any(target.glob("events.out.tfevents.*")):
        raise DataError(f"{target} already has an export of this run: delete it, or choose another folder")
    with make_temporary_folder() as draft, explain_write_errors():
        writer = writers.EventFileWriter(draft)
        for scalar in iterate_scalars(run):
            value = summary_pb2.Summary.Value(tag=scalar.tag, simple_value=scalar.value)
            summary = summary_pb2.Summary(value=[value])
            writer.add_event(event_pb2.Event(wall_time=scalar.time_unix_s, step=scalar.step, summary=summary))
        writer.close()
        (file,) = Path(draft).iterdir()
        write_atomically(target / file.name, file.read_bytes(), PUBLIC)
    return target


def to_mlflow(run: RecordedRun, target: str) -> str:
    """Record a run in MLflow: parameters, metrics by round, tags, and the report as artifact.

    If recording fails, the incomplete run is deleted.

    In a folder, a part such as `accuracy/motion` gets the name `accuracy.motion`, because MLflow stores each metric in
    a file with its name, and `accuracy` is already a file.

    Args:
        run: the run.
        target: a tracking URI, or a folder for MLflow's files. Empty for MLflow's own default.

    Returns:
        MLflow's id of the run.

    Raises:
        ConfigError: if the extra is missing.
        DataError: if MLflow refuses the run.
    """
    os.environ.setdefault("MLFLOW_DISABLE_TELEMETRY", "true")
    mlflow, entities = import_extra("mlflow", "mlflow"), import_extra("mlflow.entities", "mlflow")
    target = _to_tracking_uri(target or mlflow.get_tracking_uri())
    is_folder = target.lower().startswith("file:")
    if is_folder:
        os.environ.setdefault("MLFLOW_ALLOW_FILE_STORE", "true")  # the user has chosen a folder
    try:
        names = _make_mlflow_names((scalar.tag for scalar in iterate_scalars(run)), as_files=is_folder)
        return _create_mlflow_run(run, mlflow.MlflowClient(tracking_uri=target), entities, names)
    except (mlflow.exceptions.MlflowException, ImportError, OSError) as error:  # a database needs more packages
        raise DataError(f"cannot record the run in MLflow at {target}: {error}") from None


def _to_tracking_uri(target: str) -> str:
    """As in MLflow, a target is a folder unless it has a scheme or is one of a few words."""
    return target if _TRACKING_URI.match(target) else Path(target).absolute().as_uri()


def _create_mlflow_run(run: RecordedRun, client: Any, entities: Any, names: Mapping[str, str]) -> str:
    report = run.report
    name = f"neurofed/{report['workload']}"
    known = client.get_experiment_by_name(name)
    experiment = known.experiment_id if known else client.create_experiment(name)
    began_ms, ended_ms = (int(1000 * report[key]) for key in ("started_unix_s", "updated_unix_s"))
    made = client.create_run(experiment, start_time=began_ms, run_name=report["run_id"])
    run_id: str = made.info.run_id
    try:
        _log_to_mlflow(run, client, entities, names, run_id)
        client.set_terminated(run_id, _MLFLOW_STATES.get(report["state"], "RUNNING"), ended_ms)
    except BaseException:
        with contextlib.suppress(Exception):  # MLflow may be gone; the first error has the reason
            client.delete_run(run_id)
        raise
    return run_id


def _log_to_mlflow(run: RecordedRun, client: Any, entities: Any, names: Mapping[str, str], run_id: str) -> None:
    """Write all data of a run."""
    report = run.report
    parameters = {
        **{key: report[key] for key in _MLFLOW_PARAMETERS},
        **{f"settings.{k}": v for k, v in report["settings"].items()},
    }
    client.log_batch(run_id, params=[entities.Param(_sanitize_mlflow_name(k), str(v)) for k, v in parameters.items()])
    tags = {"neurofed.version": report["version"], "neurofed.commit": report["commit"]}
    tags |= {"neurofed.state": report["state"], "neurofed.reason": report["reason"]}
    if report["data"]:
        tags |= {"neurofed.data": report["data"]["name"]}
        tags |= {"neurofed.evaluated_by": report["final"]["evaluated_by"] or ""}
    client.log_batch(run_id, tags=[entities.RunTag(key, str(value)) for key, value in tags.items()])
    scalars = list(iterate_scalars(run))
    for start in range(0, len(scalars), _MLFLOW_BATCH_SIZE):
        batch = [
            entities.Metric(names[scalar.tag], scalar.value, int(1000 * scalar.time_unix_s), scalar.step)
            for scalar in scalars[start : start + _MLFLOW_BATCH_SIZE]
        ]
        client.log_batch(run_id, metrics=batch)
    client.log_text(run_id, json.dumps(report, indent=1, allow_nan=False), REPORT_FILE)
    client.log_text(run_id, render_html(report), REPORT_PAGE)


def _make_mlflow_names(tags: Iterable[str], *, as_files: bool) -> dict[str, str]:
    """A unique MLflow name for each series.

    Args:
        tags: names of the series.
        as_files: whether MLflow stores each series as a file, so that none can be the folder of another.
    """
    names: dict[str, str] = {}
    taken: set[str] = set()
    for tag in sorted(set(tags)):  # a total comes before its parts
        name, *parts = _sanitize_mlflow_name(tag).split("/")
        for part in parts:
            name += f"{'.' if as_files and name in taken else '/'}{part}"
        while name in taken:  # the names of two series differ only in characters that MLflow does not allow
            name += "_"
        taken.add(name)
        names[tag] = name
    return names


def _sanitize_mlflow_name(name: str) -> str:
    return _INVALID_IN_MLFLOW_NAME.sub("_", name)
