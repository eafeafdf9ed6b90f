"""Sends spans to an OpenTelemetry collector, with the extra `otel`. OTEL_* variables configure the connection.

The spans already have their times and numbers. The library traces nothing by itself, and its global state is not used.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any, Final

from neurofed.errors import LinkError
from neurofed.plugins import import_extra
from neurofed.telemetry.spans import Span
from neurofed.version import __version__

_EXPORT_BATCH_SIZE: Final = 500
_import_otel = partial(import_extra, extra="otel")


class SpanSender:
    """Sends spans in batches from a separate thread. Spans that the collector refuses are lost.

    Args:
        service: name of the service: `neurofed-aggregator` or `neurofed-worker`.
        endpoint: `http://HOST:PORT` of an OTLP receiver over gRPC (https for TLS); None uses the OTEL_* variables.

    Raises:
        ConfigError: if the extra is missing.
    """

    def __init__(self, service: str, endpoint: str | None = None) -> None:
        self._translate = _SpanConverter(service)
        self._batches = _import_otel("opentelemetry.sdk.trace.export").BatchSpanProcessor(_create_exporter(endpoint))

    def send(self, span: Span) -> None:
        """Queue a span. Returns at once."""
        self._batches.on_end(self._translate(span))

    def close(self) -> None:
        """Send the remaining spans, and end the thread."""
        self._batches.shutdown()


def send_spans(spans: Sequence[Span], service: str, endpoint: str | None = None) -> None:
    """Send spans, and wait until the collector has them.

    Args:
        spans: what to send.
        service: as for `SpanSender`.
        endpoint: as for `SpanSender`.

    Raises:
        ConfigError: if the extra is missing.
        LinkError: if the collector does not accept them.
    """
    translate, exporter = _SpanConverter(service), _create_exporter(endpoint)
    taken = _import_otel("opentelemetry.sdk.trace.export").SpanExportResult.SUCCESS
    try:
        for start in range(0, len(spans), _EXPORT_BATCH_SIZE):
            if exporter.export([translate(span) for span in spans[start : start + _EXPORT_BATCH_SIZE]]) is not taken:
                raise LinkError(
                    f"no OpenTelemetry collector answers at {endpoint or 'the address in OTEL_*'}: check the address"
                )
    finally:
        exporter.shutdown()


class _SpanConverter:
    """Converts spans to the library's spans."""

    def __init__(self, service: str) -> None:
        self._api, self._sdk = _import_otel("opentelemetry.trace"), _import_otel("opentelemetry.sdk.trace")
        about = {"service.name": service, "service.version": __version__}
        self._resource = _import_otel("opentelemetry.sdk.resources").Resource.create(about)
        self._scope = _import_otel("opentelemetry.sdk.util.instrumentation").InstrumentationScope(
            "neurofed", __version__
        )

    def __call__(self, span: Span) -> Any:
        status = self._api.Status(self._api.StatusCode.ERROR, span.error) if span.error else self._api.Status()
        return self._sdk.ReadableSpan(
            name=span.name,
            context=self._context(span.trace, span.number),
            parent=self._context(span.trace, span.parent) if span.parent else None,
            resource=self._resource,
            attributes=dict(span.attributes),
            kind=self._api.SpanKind.INTERNAL,
            instrumentation_scope=self._scope,
            status=status,
            start_time=span.start_ns,
            end_time=span.end_ns,
        )

    def _context(self, trace: int, span_id: int) -> Any:
        flags = self._api.TraceFlags(self._api.TraceFlags.SAMPLED)
        return self._api.SpanContext(trace, span_id, is_remote=False, trace_flags=flags)


def _create_exporter(endpoint: str | None) -> Any:
    return _import_otel("opentelemetry.exporter.otlp.proto.grpc.trace_exporter").OTLPSpanExporter(endpoint=endpoint)
