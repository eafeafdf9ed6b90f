"""Serves a worker's metrics to Prometheus. The aggregator serves the metrics of runs."""

from __future__ import annotations

import logging
import threading
from collections import Counter
from collections.abc import Iterator

from prometheus_client import make_asgi_app
from prometheus_client.core import Metric
from prometheus_client.process_collector import ProcessCollector
from prometheus_client.registry import Collector, CollectorRegistry
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from neurofed import metrics
from neurofed.link import channels
from neurofed.link.addresses import join_address, split_address
from neurofed.security.credentials import Credentials
from neurofed.security.expiry import list_own_expiries
from neurofed.security.options import Security, is_loopback
from neurofed.telemetry.prometheus import build_info, certificate_metrics, counter, gauge, limit_series, split_paths
from neurofed.transport.record_names import EVALUATE
from neurofed.v1 import records_pb2
from neurofed.web.connections import serve_in_thread
from neurofed.web.gate import TrustedUsersOnly
from worker import board
from worker.link.jobs import Execute, RunningTask, TaskCancelled, TaskReply

_LOG = logging.getLogger(__name__)
_SUMMED_METRICS = (metrics.STEPS, metrics.TRAIN_S, metrics.ENERGY_J, metrics.DRAM_BYTES, metrics.CYCLES)


class WorkerCollector(Collector):
    """Counts a worker's tasks, and adds up the metrics of their results."""

    def __init__(self, credentials: Credentials | None = None) -> None:
        self._credentials = credentials
        self._lock = threading.Lock()
        self._outcomes = Counter[str]()
        self._sums: dict[str, float] = {}
        self._last: dict[str, float] = {}
        self._running = False

    def observe(self, execute: Execute) -> Execute:
        """Wrap `execute`, so that each of its tasks is counted."""

        def execute_and_count(running: RunningTask) -> TaskReply:
            self._running = True
            outcome = "failed"
            try:
                content, blob = execute(running)
                outcome = "done"
                self._record(running.task.kind, content)
            except TaskCancelled:
                outcome = "withdrawn"
                raise
            finally:
                self._running = False
                with self._lock:
                    self._outcomes[outcome] += 1
            return content, blob

        return execute_and_count

    def describe(self) -> list[Metric]:
        """Prometheus' client calls this to find duplicate names. The empty list skips this check."""
        return []

    def collect(self) -> Iterator[Metric]:
        """The current metrics."""
        with self._lock:
            outcomes = dict(self._outcomes)
            sums = dict(self._sums)
            last = dict(self._last)
        yield build_info("worker_build_info")
        yield from certificate_metrics(list_own_expiries(self._credentials) if self._credentials else [])
        yield gauge("worker_busy", "1 while a task is on the chip.", self._running)
        ended = [((outcome,), outcomes.get(outcome, 0)) for outcome in ("done", "failed", "withdrawn")]
        yield counter("worker_tasks", "Tasks ended.", ended, ("outcome",))
        yield counter("worker_steps", "Training steps done.", sums.get(metrics.STEPS, 0))
        trained_s = sums.get(metrics.TRAIN_S, 0)
        yield counter("worker_train_seconds", "Time spent training, measured.", trained_s)
        yield from _cost_counters(sums)
        yield gauge("worker_loss", "Loss of the last training task, measured.", last.get(metrics.LOSS))
        rate = last.get(metrics.SPIKE_RATE)
        yield gauge("worker_spike_rate_ratio", "Firing rate in the last training task, measured.", rate)
        heartbeat = board.heartbeat()
        temperature = heartbeat.temperature_c if heartbeat.HasField("temperature_c") else None
        description = "Temperature of the board's hottest zone, measured."
        yield gauge("worker_board_temperature_celsius", description, temperature)

    def _record(self, kind: str, content: records_pb2.Content) -> None:
        reported = {
            name: float(getattr(value, str(value.WhichOneof("kind"))))
            for record in content.metrics.values()
            for name, value in record.values.items()
            if value.WhichOneof("kind") in ("number", "integer")
        }
        with self._lock:
            if kind != EVALUATE and metrics.LOSS in reported:  # other tasks must not hide the training's metrics
                self._last = reported
            for name, value in reported.items():
                if name.partition("/")[0] in _SUMMED_METRICS:
                    self._sums[name] = self._sums.get(name, 0.0) + value


def _cost_counters(sums: dict[str, float]) -> Iterator[Metric]:
    energy = limit_series(split_paths(metrics.parts(sums, metrics.ENERGY_J), 2, metrics.COST_PARTS))
    description = "Energy of the emulated chip and its DRAM, modelled."
    yield counter("worker_energy_joules", description, energy, ("engine", "component"))
    dram = limit_series(split_paths(metrics.parts(sums, metrics.DRAM_BYTES), 1))
    yield counter("worker_dram_bytes", "DRAM traffic of the emulated chip, modelled.", dram, ("tensor_class",))
    cycles = limit_series(split_paths(metrics.parts(sums, metrics.CYCLES), 1, metrics.COST_PARTS))
    yield counter("worker_engine_cycles", "Busy core-cycles of the emulated engines, modelled.", cycles, ("engine",))


def _build_app(collector: WorkerCollector) -> ASGIApp:
    registry = CollectorRegistry()
    registry.register(collector)
    ProcessCollector(registry=registry)
    app = make_asgi_app(registry)

    async def skip_body() -> Message:
        """Prometheus' application would wait for an announced body without a time limit."""
        return {"type": "http.request"}

    async def answer(scope: Scope, _: Receive, send: Send) -> None:
        await app(scope, skip_body, send)

    return answer


def serve(collector: WorkerCollector, listen: str, security: Security) -> str:
    """Start a background thread that serves the metrics.

    Args:
        collector: the metrics.
        listen: `HOST:PORT`, or only a port of the loopback interface. Port 0 selects a free port.
        security: if it has a certificate, the metrics are served over HTTPS. Clients then need a certificate of the
            same authority.

    Returns:
        The URL of the metrics.

    Raises:
        AddressInUseError: if the port is in use.
        ConfigError: if the metrics would be sent unencrypted to other machines.
        CredentialsError: if a certificate or key cannot be used.
    """
    host, port = split_address(f"127.0.0.1:{listen}" if listen.isdecimal() else listen)
    credentials = security.credentials(host)
    channels.require_free_port(host, port, "--metrics")
    tls = credentials.for_https(require_client=True) if credentials else None
    app = _build_app(collector)
    is_local = not tls and is_loopback(host)
    port = serve_in_thread(TrustedUsersOnly(app) if is_local else app, host, port, tls)
    url = f"{'https' if credentials else 'http'}://{join_address(host, port)}/metrics"
    _LOG.info("metrics at %s", url)
    return url
