"""What both ports do with a request: check it, store its file, and ask the model."""

from __future__ import annotations

import logging
import tempfile
from collections.abc import Callable
from http import HTTPStatus
from pathlib import Path
from typing import IO

from worker.memory import is_shortage
from worker.serving import MAX_BYTES, MAX_REQUESTS
from worker.serving.model import ModelInfo, ServedModel
from workloads.prediction import Prediction

_LOG = logging.getLogger(__name__)
TOO_LARGE = f"the file is larger than {MAX_BYTES >> 20} MiB"


class RequestError(Exception):
    """A request gets no prediction."""

    def __init__(self, status: HTTPStatus, reason: str) -> None:
        super().__init__(reason)
        self.status = status


def check_ending(model: ServedModel, ending: str) -> str:
    """The ending for a request's file.

    Raises:
        RequestError: if there is no model, or it does not read such files.
    """
    if model.in_use is None:
        raise RequestError(HTTPStatus.SERVICE_UNAVAILABLE, model.missing_reason)
    endings = model.in_use.predictor.reading.endings
    ending = ending.lower() or (".mp4" if ".mp4" in endings else "")
    if ending and ending not in endings:
        raise RequestError(
            HTTPStatus.BAD_REQUEST, f"the model cannot read this file ending; use one of {', '.join(sorted(endings))}"
        )
    return ending


def predict_upload(
    model: ServedModel, ending: str, fill: Callable[[IO[bytes]], object]
) -> tuple[Prediction, ModelInfo]:
    """The prediction of the file that `fill` writes, and the model that made it.

    Raises:
        RequestError: if the worker is busy, or cannot read the file.
    """
    if not model.request_slots.acquire(blocking=False):
        raise RequestError(HTTPStatus.SERVICE_UNAVAILABLE, f"busy with {MAX_REQUESTS} files: try again soon")
    try:
        with tempfile.NamedTemporaryFile(prefix="neurofed-", suffix=ending) as file:
            fill(file)
            file.flush()
            prediction, used = _predict_file(model, Path(file.name))
    finally:
        model.request_slots.release()
    if prediction.error:
        raise RequestError(HTTPStatus.UNPROCESSABLE_ENTITY, prediction.error)
    return prediction, used


def _predict_file(model: ServedModel, file: Path) -> tuple[Prediction, ModelInfo]:
    try:
        return model.predict(file)
    except Exception as error:
        if is_shortage(error):
            reason = "the file does not fit into memory beside the training; send a smaller one"
            raise RequestError(HTTPStatus.SERVICE_UNAVAILABLE, reason) from None
        _LOG.exception("a prediction failed")
        raise RequestError(HTTPStatus.INTERNAL_SERVER_ERROR, "the prediction failed: see the worker's log") from None
