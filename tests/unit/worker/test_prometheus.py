"""A worker's own numbers, over a real port."""

from __future__ import annotations

import socket
import ssl
import subprocess
import urllib.request
from urllib.parse import urlsplit

import pytest
from prometheus_client.parser import text_string_to_metric_families
from support.common import need_program

from neurofed.errors import AddressInUseError, ConfigError
from neurofed.security.options import Security
from neurofed.security.pki import Pki
from neurofed.transport.tensors import Buffer
from neurofed.v1 import fleet_pb2, records_pb2
from worker.link.jobs import RunningTask, TaskCancelled
from worker.prometheus import WorkerCollector, serve

REPORTED = {"steps": 4, "train-s": 2.0, "loss": 0.5, "energy-j": 3.0, "energy-j/fp/mac": 3.0, "cycles/fp": 10.0}


def task() -> RunningTask:
    return RunningTask(fleet_pb2.Task(task_id="t"), b"", 1)


def answer(_: RunningTask) -> tuple[records_pb2.Content, Buffer]:
    content = records_pb2.Content()
    for name, value in REPORTED.items():
        entry = content.metrics["metrics"].values[name]
        if isinstance(value, int):
            entry.integer = value
        else:
            entry.number = value
    return content, b""


def withdrawn(_: RunningTask) -> tuple[records_pb2.Content, Buffer]:
    raise TaskCancelled("t")


def broken(_: RunningTask) -> tuple[records_pb2.Content, Buffer]:
    raise ValueError("no memory")


@pytest.fixture(scope="module")
def text() -> str:
    numbers = WorkerCollector()
    for _ in range(2):
        numbers.observe(answer)(task())
    with pytest.raises(TaskCancelled):
        numbers.observe(withdrawn)(task())
    with pytest.raises(ValueError, match="no memory"):
        numbers.observe(broken)(task())
    url = serve(numbers, "0", Security())
    with urllib.request.urlopen(url) as response:
        found: str = response.read().decode()
    return found


def test_numbers_of_two_tasks_done_one_withdrawn_one_failed(text: str) -> None:
    found = {
        (sample.name, *sorted(sample.labels.values())): sample.value
        for family in text_string_to_metric_families(text)
        for sample in family.samples
    }
    assert found["neurofed_worker_tasks_total", "done"] == 2
    assert found["neurofed_worker_tasks_total", "withdrawn"] == 1
    assert found["neurofed_worker_tasks_total", "failed"] == 1
    assert found["neurofed_worker_steps_total",] == 8
    assert found["neurofed_worker_train_seconds_total",] == 4.0
    assert found["neurofed_worker_energy_joules_total", "fp", "mac"] == 6.0
    assert found["neurofed_worker_engine_cycles_total", "fp"] == 20.0
    assert found["neurofed_worker_loss",] == 0.5
    assert found["neurofed_worker_busy",] == 0


@pytest.mark.parametrize(("kind", "reported"), [("evaluate", {"loss": 9.0}), ("query", {}), ("train", {})])
def test_other_tasks_leave_the_metrics_of_the_last_training(kind: str, reported: dict[str, float]) -> None:
    collector = WorkerCollector()
    for task_kind, values in (("train", {"loss": 0.5, "spike-rate": 0.25}), (kind, reported)):
        content = records_pb2.Content()
        for name, value in values.items():
            content.metrics["metrics"].values[name].number = value
        collector.observe(lambda _, content=content: (content, b""))(
            RunningTask(fleet_pb2.Task(kind=task_kind), b"", 1)
        )
    found = {sample.name: sample.value for family in collector.collect() for sample in family.samples}
    assert (found["neurofed_worker_loss"], found["neurofed_worker_spike_rate_ratio"]) == (0.5, 0.25)


def test_promtool_finds_nothing_to_complain_of(text: str) -> None:
    need_program("promtool")
    checked = subprocess.run(["promtool", "check", "metrics"], input=text, capture_output=True, text=True, check=False)
    assert (checked.returncode, checked.stdout, checked.stderr) == (0, "", "")


def test_off_the_loopback_interface_tls_is_needed() -> None:
    with pytest.raises(ConfigError, match="TLS"):
        serve(WorkerCollector(), "0.0.0.0:0", Security())


def test_a_silent_connection_blocks_no_other_and_strangers_get_nothing(tmp_path, monkeypatch, capfd) -> None:
    monkeypatch.setattr("neurofed.web.connections.PAUSE_S", 600)
    Pki.create(tmp_path, [], ["board"])
    url = serve(WorkerCollector(), "0", Security(tmp_path / "worker-board"))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE  # a worker has no server certificate
    with socket.create_connection(("127.0.0.1", urlsplit(url).port)):
        with pytest.raises(OSError, match=r"(?i)certificate|reset|EOF|pipe|without response"):
            urllib.request.urlopen(url, timeout=30, context=context)
        context.load_cert_chain(tmp_path / "viewer/tls.crt", tmp_path / "viewer/tls.key")
        with urllib.request.urlopen(url, timeout=30, context=context) as answer:
            assert b"neurofed_worker_busy" in answer.read()
    assert "Traceback" not in capfd.readouterr().err


def test_a_port_that_is_taken() -> None:
    port = serve(WorkerCollector(), "0", Security()).partition("127.0.0.1:")[2].partition("/")[0]
    with pytest.raises(AddressInUseError, match="--metrics"):
        serve(WorkerCollector(), port, Security())
