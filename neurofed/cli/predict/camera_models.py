"""The models that answer for a camera: a worker's model in use, that of a run or a file, or none."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

import grpc

from neurofed.api.predicting import load_model
from neurofed.cli.imports import pause_garbage_collection
from neurofed.cli.predict import remote
from neurofed.cli.predict.watch import RunFollower
from neurofed.errors import ConfigError, UnknownNameError, UnreachableError
from neurofed.events.summary import one_line
from neurofed.security.options import Security
from neurofed.storage.temporary import temporary_file
from neurofed.v1.predict_pb2 import DescribeModelRequest, PredictRequest
from neurofed.v1.predict_pb2_grpc import PredictServiceStub
from workloads.prediction import Prediction
from workloads.prediction.camera import ModelInput

if TYPE_CHECKING:
    from workloads.data.camera.snapshots import CameraFile

_PREDICT_TIMEOUT_S: Final = 120.0


class ModelAnswer(NamedTuple):
    """A prediction, the chip whose cost it has, and the run and round of its model."""

    prediction: Prediction
    chip: str = ""
    run: str = ""
    round_number: int = 0


class CameraModel(Protocol):
    """A model that may be replaced between two calls. Errors are `NeuroFedError`."""

    def describe_input(self) -> ModelInput:
        """What the current model reads."""

    def predict(self, snapshot: CameraFile) -> ModelAnswer:
        """Apply the current model."""


class WorkerModel:
    """The model in use of the worker at the gRPC port `address`, by its `name` or the default. This needs no torch."""

    def __init__(self, address: str, security: Security, top: int, name: str = "") -> None:
        self._address, self._security, self._top, self._name = address, security, min(top, 2**31), name
        self._channel = remote.open_channel(address, security)

    def describe_input(self) -> ModelInput:
        request = DescribeModelRequest(model=self._name)
        try:
            answer = PredictServiceStub(self._channel).DescribeModel(request, timeout=remote.DESCRIBE_TIMEOUT_S)
        except grpc.RpcError as error:
            if error.code() == grpc.StatusCode.UNIMPLEMENTED:
                raise ConfigError(
                    f"--worker: {self._address} cannot answer for a camera: name a worker's gRPC port, and upgrade it"
                ) from None
            if error.code() == grpc.StatusCode.NOT_FOUND:
                raise UnknownNameError(one_line(error.details() or "no reason")) from None
            raise self._reopen_after(error) from None
        return ModelInput(
            frozenset(answer.endings), answer.clip_s or None, one_line(answer.missing_reason), answer.finds_actions
        )

    def predict(self, snapshot: CameraFile) -> ModelAnswer:
        request = PredictRequest(content=snapshot.content, ending=snapshot.ending, top=self._top, model=self._name)
        try:
            answer = PredictServiceStub(self._channel).Predict(request, timeout=_PREDICT_TIMEOUT_S)
        except grpc.RpcError as error:
            raise self._reopen_after(error) from None
        prediction = remote.read_response(answer, Path())
        return ModelAnswer(prediction, one_line(answer.chip), one_line(answer.run_id), answer.round)

    def _reopen_after(self, error: grpc.RpcError) -> UnreachableError:
        """A new channel connects at once, and reads certificates that have been renewed."""
        self._channel.close()
        self._channel = remote.open_channel(self._address, self._security)
        return remote.convert_error(error, self._address)


class LocalModel:
    """The newest model of a run, or that of a file. Arguments and errors are those of `neurofed.predict`."""

    def __init__(self, run: str, model: str, out: Path, chip: str) -> None:
        with pause_garbage_collection():
            trained = load_model(run, model, out)
            self._predictor = trained.predictor(chip)
        self._run, self._round_number = trained.run, trained.round_number
        self._follower = RunFollower(self._predictor, run, out) if run else None

    def describe_input(self) -> ModelInput:
        predictor = self._predictor
        return ModelInput(predictor.input_spec.endings, predictor.clip_s, finds_actions=predictor.finds_actions)

    def predict(self, snapshot: CameraFile) -> ModelAnswer:
        if self._follower and (loaded := self._follower.reload()) is not None:
            self._predictor, self._round_number = self._follower.predictor, loaded
        with temporary_file(snapshot.content, snapshot.ending) as file:
            prediction = self._predictor.predict(file)
        return ModelAnswer(prediction, self._predictor.chip.name, self._run, self._round_number)
