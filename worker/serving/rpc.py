"""The gRPC port of a worker's predictions; see predict.proto."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus

import grpc
from grpc_reflection.v1alpha import reflection

from neurofed.link.addresses import join_address
from neurofed.security.credentials import Credentials
from neurofed.v1.predict_pb2 import ClassScore, PredictRequest, PredictResponse
from neurofed.v1.predict_pb2_grpc import PredictServiceServicer, add_PredictServiceServicer_to_server
from worker.serving import GRPC_OPTIONS, MAX_BYTES, MAX_REQUESTS
from worker.serving.model import ModelAtWork
from worker.serving.requests import TOO_LARGE, Refused, answered, checked_ending

_CODES = {
    HTTPStatus.SERVICE_UNAVAILABLE: grpc.StatusCode.UNAVAILABLE,
    HTTPStatus.INTERNAL_SERVER_ERROR: grpc.StatusCode.INTERNAL,
}


class _Service(PredictServiceServicer):
    def __init__(self, model: ModelAtWork) -> None:
        self._model = model

    def Predict(self, request: PredictRequest, context: grpc.ServicerContext) -> PredictResponse:  # noqa: N802
        if len(content := request.content) > MAX_BYTES:
            context.abort(grpc.StatusCode.RESOURCE_EXHAUSTED, TOO_LARGE)
        try:
            ending = checked_ending(self._model, request.ending)
            found, used = answered(self._model, ending, lambda file: file.write(content))
        except Refused as refused:
            context.abort(_CODES.get(refused.status, grpc.StatusCode.INVALID_ARGUMENT), str(refused))
        return PredictResponse(
            classes=[ClassScore(name=name, confidence=sure) for name, sure in found.scores[: request.top or 1]],
            caption=found.caption,
            warning=found.warning,
            png=found.png,
            chip=used.predictor.chip.name,
            time_s=found.chip_s,
            energy_j=found.energy_j,
            run_id=used.run,
            round=used.round_number,
        )


def start(model: ModelAtWork, host: str, port: int, credentials: Credentials | None) -> tuple[grpc.Server, str]:
    """Answer in background threads. Returns the server, which ends when it is deleted, and its address."""
    calls = MAX_REQUESTS + 1  # one more, which is told that the worker is busy
    server = grpc.server(ThreadPoolExecutor(calls, "serve"), options=GRPC_OPTIONS, maximum_concurrent_rpcs=calls)
    add_PredictServiceServicer_to_server(_Service(model), server)
    reflection.enable_server_reflection(("neurofed.v1.PredictService",), server)
    target = join_address(host, port)
    port = server.add_secure_port(target, credentials.for_server()) if credentials else server.add_insecure_port(target)
    server.start()
    return server, join_address(host, port)
