"""Asks a worker for a prediction over gRPC. This needs no torch."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import grpc

from neurofed.errors import UnreachableError
from neurofed.events.summary import one_line
from neurofed.link import channels
from neurofed.link.addresses import split_address
from neurofed.security.options import Security
from neurofed.v1.predict_pb2 import PredictRequest, PredictResponse
from neurofed.v1.predict_pb2_grpc import PredictServiceStub
from worker.serving import GRPC_OPTIONS, MAX_BYTES
from workloads.own_data import describe_read_error
from workloads.prediction import Prediction

_TIMEOUT_S = 600.0
_BAD_FILE_CODES = (grpc.StatusCode.INVALID_ARGUMENT, grpc.StatusCode.RESOURCE_EXHAUSTED)


def request_prediction(address: str, security: Security, file: Path, top: int) -> tuple[Prediction, str]:
    """The prediction of a file, and the name of the worker's chip.

    Raises:
        UnreachableError: if the worker does not answer, or has no model.
    """
    try:
        with file.open("rb") as opened:
            content = opened.read(MAX_BYTES + 1)  # enough for the worker to refuse it
    except OSError as error:
        return Prediction(file, (), describe_read_error(file, error)), ""
    request = PredictRequest(content=content, ending=one_line(file.suffix), top=min(top, 2**31))
    try:
        with open_channel(address, security) as channel:
            answer = PredictServiceStub(channel).Predict(request, timeout=_TIMEOUT_S)
    except grpc.RpcError as error:
        if error.code() in _BAD_FILE_CODES:
            return Prediction(file, (), one_line(error.details() or "no reason")), ""
        raise convert_error(error, address) from None
    return read_response(answer, file), one_line(answer.chip)


def open_channel(address: str, security: Security) -> grpc.Channel:
    """A channel to a worker's gRPC port."""
    return channels.channel(address, security.credentials(split_address(address)[0]), GRPC_OPTIONS)


def convert_error(error: grpc.RpcError, address: str) -> UnreachableError:
    """The error for a call that the worker did not answer."""
    reason = one_line(error.details() or "no reason")
    return UnreachableError(
        f"no prediction from the worker at {address} ({reason}): its gRPC port is the one after that of its --serve"
    )


def read_response(answer: PredictResponse, file: Path) -> Prediction:
    """A worker's answer for a file."""
    scores = tuple((one_line(entry.name), entry.confidence) for entry in answer.classes)
    prediction = Prediction(file, scores, "", answer.time_s, answer.energy_j, one_line(answer.caption), answer.png)
    unknown_score = answer.unknown_score if answer.HasField("unknown_score") else None
    return replace(prediction, warning=one_line(answer.warning), unknown_score=unknown_score)
