"""How the two processes begin, are looked at, end and come back."""

from __future__ import annotations

import signal
from typing import Any

import grpc
import pytest
import support.paced
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection_pb2, reflection_pb2_grpc

pytestmark = pytest.mark.e2e

SERVICES = {"neurofed.v1.FleetService", "neurofed.v1.ControlService", "neurofed.v1.MonitorService"}


def _services(address: str) -> set[str]:
    with grpc.insecure_channel(address) as channel:
        stub = reflection_pb2_grpc.ServerReflectionStub(channel)
        (answer,) = stub.ServerReflectionInfo(
            iter([reflection_pb2.ServerReflectionRequest(list_services="")]), timeout=20
        )
        return {service.name for service in answer.list_services_response.service}


def test_each_service_tells_of_its_health(federation: Any) -> None:
    federation.start_server("--out", "runs")
    with grpc.insecure_channel(federation.address) as channel:
        stub = health_pb2_grpc.HealthStub(channel)
        for name in ("", *SERVICES):
            answer = stub.Check(health_pb2.HealthCheckRequest(service=name), timeout=20)
            assert answer.status == health_pb2.HealthCheckResponse.SERVING


def test_reflection_is_there_for_those_who_ask_for_it(federation: Any) -> None:
    federation.start_server("--out", "runs")
    with pytest.raises(grpc.RpcError) as refused:
        _services(federation.address)
    assert refused.value.code() == grpc.StatusCode.UNIMPLEMENTED
    federation.start_server("--out", "others", "--reflection")
    assert _services(federation.address) >= SERVICES


@pytest.mark.slow
def test_a_worker_that_is_to_end_does_not_finish_its_task_first(federation: Any) -> None:
    federation.start_server("--out", "runs")
    workers = federation.start_workers(2)
    minutes = (*support.paced.CHOSEN, "--local-steps", "1500", "--workers", "2")
    done = federation.command("submit", "--address", federation.address, *minutes, "--run-id", "r")
    assert done.returncode == 0, done.stderr
    federation.wait_for("r", "task_progress", 2)
    for worker in workers:
        worker.send_signal(signal.SIGTERM)
    assert [worker.wait(100) for worker in workers] == [0, 0]
