"""A run for other tools, read back with those tools."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from google.protobuf.message import Message
from support.common import need
from support.monitor import a_round, a_spec, numbered
from support.own_data import MEAN, own_run

from neuro_engine.extras import install_command
from neurofed.cli.reports import export
from neurofed.errors import ConfigError, DataError
from neurofed.events.fold import fold_all
from neurofed.events.log import to_json_line
from neurofed.report import exports, report_data
from neurofed.report.scalars import RecordedRun, Scalar, iterate_scalars, read_recorded_run
from neurofed.v1 import control_pb2 as c
from neurofed.v1 import monitor_pb2 as m

WORKERS = ["a", "b"]


@pytest.fixture
def events() -> list[m.Event]:
    """A run of two rounds."""
    spec = a_spec(workers=2, rounds=2)
    spec.settings["lr"] = "0.5"
    opened: list[Message] = [m.RunSubmitted(run_id="r", spec=spec, version="1.0", commit="abc")]
    opened += [m.RunStarted(first_round=1, workers=WORKERS), m.ModelEvaluated(round=0, metrics={"accuracy": 0.125})]
    rounds = [*a_round(1, WORKERS, accuracy=0.5), *a_round(2, WORKERS, accuracy=0.75)]
    return numbered(*opened, *rounds, m.RunFinished(state=c.RUN_STATE_STOPPED, reason="enough"))


@pytest.fixture
def log(tmp_path: Path, events: list[m.Event]) -> Path:
    path = tmp_path / "runs" / "r" / "events.jsonl"
    path.parent.mkdir(parents=True)
    path.write_text("".join(f"{to_json_line(event)}\n" for event in events))
    return path


def evaluated_s(events: list[m.Event], number: int) -> float:
    return next(e.time_unix_s for e in events if e.HasField("model_evaluated") and e.model_evaluated.round == number)


def test_a_run_is_series_of_numbers_that_say_where_they_come_from(log: Path, events: list[m.Event]) -> None:
    found = list(iterate_scalars(read_recorded_run(log)))
    second_s = evaluated_s(events, 2)
    assert Scalar("measured/accuracy", 0, 0.125, evaluated_s(events, 0)) in found
    assert Scalar("measured/accuracy", 2, 0.75, second_s) in found
    assert Scalar("modelled/energy_j", 2, 4.0, second_s) in found
    assert Scalar("measured/bytes_up", 2, 2000.0, second_s) in found
    assert Scalar("modelled/workers/b/energy_j", 2, 2.0, second_s) in found
    assert not [number for number in found if "dram" in number.tag], "what nobody reported is left out"
    assert len({(number.tag, number.step) for number in found}) == len(found)


def test_lines_of_json_are_the_report_taken_apart(log: Path, events: list[m.Event], tmp_path: Path) -> None:
    file = tmp_path / "r.jsonl"
    done = CliRunner().invoke(export, ["r", "--out", str(log.parents[1]), "--jsonl", str(file)], catch_exceptions=False)
    assert done.output == f"{file}\n"
    head, *rounds, final = map(json.loads, file.read_text().splitlines())
    report = report_data(fold_all(events))
    assert [line.pop("kind") for line in (head, *rounds, final)] == ["run", "round", "round", "final"]
    assert [line.pop("run_id") for line in (*rounds, final)] == ["r"] * 3
    assert [line.pop("time_unix_s") for line in rounds] == [evaluated_s(events, 1), evaluated_s(events, 2)]
    assert {**head, "rounds": rounds, "final": final} == report
    out = CliRunner().invoke(export, ["r", "--out", str(log.parents[1]), "--jsonl", "-"], catch_exceptions=False)
    assert out.output == file.read_text()


def test_nothing_asked_for_is_a_mistake(log: Path) -> None:
    assert CliRunner().invoke(export, ["r", "--out", str(log.parents[1])]).exit_code == 2


@pytest.mark.slow
def test_tensorboard_reads_the_same_numbers(log: Path, tmp_path: Path) -> None:
    need("tensorboard", "tensorboard")
    from tensorboard.backend.event_processing.event_accumulator import EventAccumulator

    run = read_recorded_run(log)
    folder = exports.to_tensorboard(run, tmp_path / "tb")
    assert folder == tmp_path / "tb" / "r"
    read = EventAccumulator(str(folder), size_guidance={"scalars": 0}).Reload()
    got = {(tag, e.step): (e.value, e.wall_time) for tag in read.Tags()["scalars"] for e in read.Scalars(tag)}
    # TensorBoard keeps single precision
    assert got == {(s.tag, s.step): (pytest.approx(s.value, rel=1e-6), s.time_unix_s) for s in iterate_scalars(run)}
    with pytest.raises(DataError, match="already has an export"):
        exports.to_tensorboard(run, tmp_path / "tb")


def test_a_foreign_logs_name_does_not_choose_the_folder(log: Path, tmp_path: Path) -> None:
    need("tensorboard", "tensorboard")
    run = read_recorded_run(log)
    with pytest.raises(ConfigError):
        exports.to_tensorboard(RecordedRun({**run.report, "run_id": "../up"}, run.times), tmp_path / "tb")
    assert not (tmp_path / "up").exists()


@pytest.mark.slow
def test_tensorboard_is_written_without_torch(log: Path, tmp_path: Path) -> None:
    need("tensorboard", "tensorboard")
    code = (
        "import sys; from pathlib import Path; from neurofed.report import exports, scalars\n"
        f"run = scalars.read_recorded_run(Path({str(log)!r}))\n"
        f"exports.to_tensorboard(run, Path({str(tmp_path / 'tb')!r}))\n"
        "print('torch' in sys.modules, 'tensorflow' in sys.modules)"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True, timeout=60)
    assert done.stdout.split() == ["False", "False"]


@pytest.mark.filterwarnings("ignore::DeprecationWarning", "ignore::FutureWarning", "ignore::UserWarning")
def test_mlflow_reads_the_same_numbers(log: Path, tmp_path: Path) -> None:
    need("mlflow", "mlflow")
    from mlflow import MlflowClient

    run = read_recorded_run(log)
    run_id = exports.to_mlflow(run, str(tmp_path / "ml"))
    client = MlflowClient(tracking_uri=(tmp_path / "ml").as_uri())
    found: Any = client.get_run(run_id)
    assert (found.info.run_name, found.info.status) == ("r", "KILLED")
    assert found.data.params["settings.lr"] == "0.5"
    assert found.data.tags["neurofed.reason"] == "enough"
    for tag in {number.tag for number in iterate_scalars(run)}:
        got = [(e.step, e.value, e.timestamp) for e in client.get_metric_history(run_id, tag)]
        assert got == [(s.step, s.value, int(1000 * s.time_unix_s)) for s in iterate_scalars(run) if s.tag == tag]
    assert {file.path for file in client.list_artifacts(run_id)} == {"report.html", "report.json"}


@pytest.mark.filterwarnings("ignore::DeprecationWarning", "ignore::FutureWarning", "ignore::UserWarning")
def test_mlflow_has_what_workers_with_data_of_their_own_scored(tmp_path: Path) -> None:
    need("mlflow", "mlflow")
    from mlflow import MlflowClient

    run_id = exports.to_mlflow(RecordedRun(report_data(fold_all(numbered(*own_run()))), {}), str(tmp_path / "ml"))
    found: Any = MlflowClient(tracking_uri=(tmp_path / "ml").as_uri()).get_run(run_id).data
    assert (found.tags["neurofed.data"], found.tags["neurofed.evaluated_by"]) == ("camera", "workers")
    assert found.metrics["measured/workers/b/scores/accuracy"] == 0.75
    assert (found.metrics["measured/workers/accuracy"], found.metrics["measured/workers/accuracy.least"]) == (
        MEAN,
        0.25,
    )


@pytest.fixture
def parted(log: Path) -> RecordedRun:
    """A run with numbers that have parts of their own."""
    run = read_recorded_run(log)
    metrics = {
        "accuracy": 0.5,
        "accuracy/motion": 0.25,
        "accuracy/motion/fast": 0.125,
        "psnr-db/é": 1.0,
        "psnr-db/è": 2.0,
    }
    run.report["rounds"][1]["metrics"] = metrics
    return run


@pytest.mark.filterwarnings("ignore::DeprecationWarning", "ignore::FutureWarning", "ignore::UserWarning")
def test_mlflow_keeps_a_number_beside_its_parts_in_a_folder(parted: RecordedRun, tmp_path: Path) -> None:
    need("mlflow", "mlflow")
    from mlflow import MlflowClient

    run_id = exports.to_mlflow(parted, str(tmp_path / "ml"))
    found: Any = MlflowClient(tracking_uri=(tmp_path / "ml").as_uri()).get_run(run_id).data.metrics
    names = ("accuracy", "accuracy.motion", "accuracy.motion.fast", "psnr-db/_", "psnr-db/__")
    assert [found[f"measured/{name}"] for name in names] == [0.5, 0.25, 0.125, 2.0, 1.0]
    assert len(found) == len({number.tag for number in iterate_scalars(parted)})


@pytest.mark.filterwarnings("ignore::DeprecationWarning", "ignore::FutureWarning", "ignore::UserWarning")
def test_an_export_that_fails_leaves_no_run(log: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    need("mlflow", "mlflow")
    from mlflow import MlflowClient

    def full(*_: object) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(MlflowClient, "log_text", full)
    with pytest.raises(DataError, match="No space left"):
        exports.to_mlflow(read_recorded_run(log), str(tmp_path / "ml"))
    client = MlflowClient(tracking_uri=(tmp_path / "ml").as_uri())
    assert client.search_runs([experiment.experiment_id for experiment in client.search_experiments()]) == []


@pytest.mark.filterwarnings("ignore::DeprecationWarning", "ignore::FutureWarning", "ignore::UserWarning")
@pytest.mark.parametrize("uri", ["file:./relative", "file:{}/absolute", "./12:30", ""])
def test_mlflows_client_finds_the_run_at_the_same_uri(
    log: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, uri: str
) -> None:
    need("mlflow", "mlflow")
    from mlflow import MlflowClient

    (folder := tmp_path / "work").mkdir()
    monkeypatch.chdir(folder)
    monkeypatch.setenv("MLFLOW_TRACKING_URI", f"file:{folder}/default")
    monkeypatch.setenv("MLFLOW_ALLOW_FILE_STORE", "")
    monkeypatch.delenv("MLFLOW_ALLOW_FILE_STORE")  # and it is restored after the export has set it
    run_id = exports.to_mlflow(read_recorded_run(log), uri.format(folder))
    artifacts = MlflowClient(tracking_uri=uri.format(folder)).list_artifacts(run_id)
    assert {file.path for file in artifacts} == {"report.html", "report.json"}
    assert [path.name for path in folder.iterdir()] == [uri.rpartition("/")[2] or "default"]


@pytest.mark.parametrize("uri", ["databricks", "databricks://lab", "sqlite:///ml.db", "arn:aws:sagemaker:eu:1:ml/lab"])
def test_mlflows_other_stores_are_no_folders(uri: str) -> None:
    assert exports._to_tracking_uri(uri) == uri
    assert exports._to_tracking_uri("databricks-runs") == (Path.cwd() / "databricks-runs").as_uri()


def test_elsewhere_parts_keep_their_names() -> None:
    tags = ["measured/accuracy/motion", "measured/accuracy"]
    assert exports._make_mlflow_names(tags, as_files=False) == {tag: tag for tag in tags}


@pytest.mark.parametrize(
    ("option", "module", "extra"),
    [
        ("--tensorboard", "tensorboard", "tensorboard"),
        ("--mlflow", "mlflow", "mlflow"),
        ("--otlp", "opentelemetry", "otel"),
    ],
)
def test_a_missing_extra_is_named(
    log: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, option: str, module: str, extra: str
) -> None:
    for name in [name for name in sys.modules if name.split(".")[0] == module]:
        monkeypatch.delitem(sys.modules, name)
    monkeypatch.setitem(sys.modules, module, None)
    done = CliRunner().invoke(export, ["r", "--out", str(log.parents[1]), option, str(tmp_path / "there")])
    assert isinstance(done.exception, ConfigError)
    assert install_command(extra) in str(done.exception)
