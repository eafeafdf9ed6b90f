"""Asks a worker for a prediction over gRPC. This needs no torch."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import grpc

from neurofed.errors import AccessError, UnknownNameError, UnreachableError
from neurofed.events.summary import one_line
from neurofed.link import channels
from neurofed.link.addresses import split_address
from neurofed.security.options import Security
from neurofed.v1.predict_pb2 import DescribeModelRequest, PredictRequest, PredictResponse
from neurofed.v1.predict_pb2_grpc import PredictServiceStub
from worker.serving import GRPC_OPTIONS, MAX_BYTES
from workloads.own_data import describe_read_error
from workloads.prediction import Prediction

DESCRIBE_TIMEOUT_S = 10.0
_TIMEOUT_S = 600.0
_BAD_FILE_CODES = (grpc.StatusCode.INVALID_ARGUMENT, grpc.StatusCode.RESOURCE_EXHAUSTED)


@dataclass(frozen=True, slots=True)
class WorkerPrediction(Prediction):
    """A prediction of a worker, with the run and the round of the model that made it."""

    run: str = ""
    round_number: int = 0

    def view(self, chip: str, top: int = 1) -> dict[str, Any]:
        """The prediction for JSON, as the worker's HTTP port has it."""
        return {**Prediction.view(self, chip, top), "model": {"run": self.run, "round": self.round_number}}


def request_prediction(
    address: str, security: Security, file: Path, top: int, model: str = ""
) -> tuple[Prediction, str]:
    """The prediction of a file, and the name of the worker's chip. `model` is a data name or a run, or the default.

    Raises:
        UnknownNameError: if the worker has no model of this name.
        UnreachableError: if the worker does not answer, or has no model.
    """
    try:
        with file.open("rb") as opened:
            content = opened.read(MAX_BYTES + 1)  # enough for the worker to refuse it
    except OSError as error:
        return Prediction(file, (), describe_read_error(file, error)), ""
    request = PredictRequest(content=content, ending=one_line(file.suffix), top=min(top, 2**31), model=model)
    try:
        with open_channel(address, security) as channel:
            answer = PredictServiceStub(channel).Predict(request, timeout=_TIMEOUT_S)
    except grpc.RpcError as error:
        if error.code() in _BAD_FILE_CODES:
            return Prediction(file, (), one_line(error.details() or "no reason")), ""
        if error.code() == grpc.StatusCode.NOT_FOUND:
            raise UnknownNameError(one_line(error.details() or "no reason")) from None
        raise convert_error(error, address) from None
    return read_response(answer, file), one_line(answer.chip)


def request_endings(address: str, security: Security, model: str = "") -> frozenset[str]:
    """The endings of the files that a worker's model reads. Empty if it does not say: a prediction gives the reason."""
    with suppress(grpc.RpcError), open_channel(address, security) as channel:
        request = DescribeModelRequest(model=model)
        return frozenset(PredictServiceStub(channel).DescribeModel(request, timeout=DESCRIBE_TIMEOUT_S).endings)
    return frozenset()


def open_channel(address: str, security: Security) -> grpc.Channel:
    """A channel to a worker's gRPC port."""
    return channels.channel(address, security.credentials(split_address(address)[0]), GRPC_OPTIONS)


def convert_error(error: grpc.RpcError, address: str) -> UnreachableError:
    """The error for a call that the worker did not answer.

    Raises:
        AccessError: if one side does not trust the other's user, which no further attempt would change.
    """
    reason = one_line(error.details() or "no reason")
    if error.code() == grpc.StatusCode.PERMISSION_DENIED:
        raise AccessError(reason) from None
    return UnreachableError(
        f"no prediction from the worker at {address} ({reason}): its gRPC port is the one after that of its --serve"
    )


def read_response(answer: PredictResponse, file: Path) -> Prediction:
    """A worker's answer for a file."""
    scores = tuple((one_line(entry.name), entry.confidence) for entry in answer.classes)
    values = (answer.time_s, answer.energy_j, one_line(answer.caption), answer.png)
    prediction = WorkerPrediction(file, scores, "", *values, run=one_line(answer.run_id), round_number=answer.round)
    unknown_score = answer.unknown_score if answer.HasField("unknown_score") else None
    return replace(prediction, warning=one_line(answer.warning), unknown_score=unknown_score)
