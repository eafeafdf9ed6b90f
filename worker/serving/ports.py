"""Opens the two ports of `--serve`, and answers on the gRPC one; see predict.proto."""

from __future__ import annotations

import logging
from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus
from typing import NamedTuple

import grpc
from grpc_reflection.v1alpha import reflection

from neurofed.errors import ConfigError
from neurofed.link import channels
from neurofed.link.addresses import join_address, split_address
from neurofed.security.credentials import Credentials
from neurofed.security.local_guard import CallerGuard
from neurofed.security.options import Security, is_loopback
from neurofed.v1.predict_pb2 import (
    ClassScore,
    DescribeModelRequest,
    DescribeModelResponse,
    PredictRequest,
    PredictResponse,
)
from neurofed.v1.predict_pb2_grpc import PredictServiceServicer, add_PredictServiceServicer_to_server
from worker.serving import GRPC_OPTIONS, MAX_BYTES, MAX_REQUESTS, http
from worker.serving.model import ServedModel
from worker.serving.requests import TOO_LARGE, RequestError, StoredUpload, check_ending, find_model

_LOG = logging.getLogger(__name__)
_LAST_PORT = 65535
_GRPC_THREADS = 5
"""Each holds a file in memory. The other calls wait, and their files are not read yet."""
_STATUS_CODES = {
    HTTPStatus.SERVICE_UNAVAILABLE: grpc.StatusCode.UNAVAILABLE,
    HTTPStatus.NOT_FOUND: grpc.StatusCode.NOT_FOUND,
    HTTPStatus.INTERNAL_SERVER_ERROR: grpc.StatusCode.INTERNAL,
}


class _PredictService(PredictServiceServicer):
    def __init__(self, model: ServedModel) -> None:
        self._model = model

    def DescribeModel(self, request: DescribeModelRequest, context: grpc.ServicerContext) -> DescribeModelResponse:  # noqa: N802
        try:
            predictor = find_model(self._model, request.model).predictor
        except RequestError as error:
            if error.status == HTTPStatus.NOT_FOUND:
                context.abort(grpc.StatusCode.NOT_FOUND, str(error))
            return DescribeModelResponse(missing_reason=str(error))
        return DescribeModelResponse(
            endings=sorted(predictor.input_spec.endings),
            clip_s=predictor.clip_s or 0.0,
            finds_actions=predictor.finds_actions,
        )

    def Predict(self, request: PredictRequest, context: grpc.ServicerContext) -> PredictResponse:  # noqa: N802
        if len(content := request.content) > MAX_BYTES:
            context.abort(grpc.StatusCode.RESOURCE_EXHAUSTED, TOO_LARGE)
        try:
            ending = check_ending(self._model, request.ending, request.model)
            with StoredUpload() as upload:
                upload.write(content)
                prediction, used = upload.predict(self._model, ending, request.model)
        except RequestError as error:
            context.abort(_STATUS_CODES.get(error.status, grpc.StatusCode.INVALID_ARGUMENT), str(error))
        return PredictResponse(
            classes=[ClassScore(name=name, confidence=value) for name, value in prediction.scores[: request.top or 1]],
            caption=prediction.caption,
            warning=prediction.warning,
            unknown_score=prediction.unknown_score,
            png=prediction.png,
            chip=used.predictor.chip.name,
            time_s=prediction.chip_s,
            energy_j=prediction.energy_j,
            run_id=used.run,
            round=used.round_number,
            data=used.data,
        )


def _start_grpc(model: ServedModel, host: str, port: int, credentials: Credentials | None) -> tuple[grpc.Server, str]:
    """Answer in background threads. Returns the server, which ends when it is deleted, and its address."""
    threads = ThreadPoolExecutor(_GRPC_THREADS, "serve")
    guard = CallerGuard(host)
    guards: list[grpc.ServerInterceptor] = [guard] if is_loopback(host) else []
    server = grpc.server(threads, interceptors=guards, options=GRPC_OPTIONS, maximum_concurrent_rpcs=MAX_REQUESTS)
    add_PredictServiceServicer_to_server(_PredictService(model), server)
    reflection.enable_server_reflection(("neurofed.v1.PredictService",), server)
    target = join_address(host, port)
    port = server.add_secure_port(target, credentials.for_server()) if credentials else server.add_insecure_port(target)
    guard.port = port
    server.start()
    return server, join_address(host, port)


class ServingPorts(NamedTuple):
    """The URL for HTTP, the server for gRPC, and its address."""

    url: str
    server: grpc.Server
    address: str


def serve(model: ServedModel, listen: str, security: Security) -> ServingPorts:
    """Start background threads that answer predictions.

    Args:
        model: the model that answers.
        listen: `HOST:PORT` for HTTP, or only a port of the loopback interface. gRPC has the next port. Port 0 selects
            free ports.
        security: the certificate. Outside the loopback interface, the ports use TLS, and clients need a certificate of
            the same authority. On the loopback interface, they serve the trusted users of this machine.

    Raises:
        AddressInUseError: if a port is in use.
        ConfigError: if files would be sent unencrypted to other machines.
        CredentialsError: if a certificate or key cannot be used.
    """
    host, port = split_address(f"127.0.0.1:{listen}" if listen.isdecimal() else listen)
    if port == _LAST_PORT:
        raise ConfigError(f"--serve cannot use port {port}, because gRPC takes the next one; choose a lower port")
    credentials = None if is_loopback(host) else security.credentials(host)
    next_port = port and port + 1
    for port_number in (port, next_port):
        channels.require_free_port(host, port_number, "--serve")
    ports = ServingPorts(http.start(model, host, port, credentials), *_start_grpc(model, host, next_port, credentials))
    _LOG.info("predictions at %s/predict and over gRPC at %s", ports.url, ports.address)
    return ports
