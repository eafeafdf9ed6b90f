"""What both ports do with a request: check it, store its file, and ask the model."""

from __future__ import annotations

import contextlib
import logging
import threading
from collections.abc import Iterator
from http import HTTPStatus
from pathlib import Path
from typing import ClassVar, Self

from neurofed.errors import ConfigError, StorageError, UnknownNameError
from neurofed.storage.temporary import explain_write_errors, make_temporary_folder
from neurofed.system.memory import is_shortage
from worker.serving import MAX_BYTES, MAX_STORED_BYTES
from worker.serving.model import ModelInfo, ServedModel
from workloads.prediction import Prediction
from workloads.prediction.endings import ANY_ENDING, takes_ending

_LOG = logging.getLogger(__name__)
TOO_LARGE = f"the file is larger than {MAX_BYTES >> 20} MiB"


class RequestError(Exception):
    """A request gets no prediction."""

    def __init__(self, status: HTTPStatus, reason: str) -> None:
        super().__init__(reason)
        self.status = status


def find_model(model: ServedModel, name: str) -> ModelInfo:
    """The model that a request names, or the default one.

    Raises:
        RequestError: if there is no such model.
    """
    try:
        return model.find(name)
    except UnknownNameError as error:
        raise RequestError(HTTPStatus.NOT_FOUND, str(error)) from None
    except ConfigError as error:
        raise RequestError(HTTPStatus.SERVICE_UNAVAILABLE, str(error)) from None


def check_ending(model: ServedModel, ending: str, name: str = "") -> str:
    """The ending for a request's file.

    Raises:
        RequestError: if there is no model of this name, or it does not read such files.
    """
    endings = find_model(model, name).predictor.input_spec.endings
    ending = ending.lower() or (".mp4" if ".mp4" in endings else "")
    if ending and not takes_ending(endings, ending):
        usable = "one such as .wav" if ANY_ENDING in endings else f"one of {', '.join(sorted(endings))}"
        raise RequestError(HTTPStatus.BAD_REQUEST, f"the model cannot read this file ending; use {usable}")
    return ending


class StoredUpload:
    """Context manager: the temporary file of one request. Its methods raise `RequestError`."""

    _lock: ClassVar = threading.Lock()
    _stored_bytes: ClassVar = 0
    """Size of all uploads of this process."""

    def __init__(self) -> None:
        self._size_bytes = 0
        with _explain_storage_errors():
            self._folder = make_temporary_folder()
            self._file = Path(self._folder.name, "file")
            self._file.touch()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        with StoredUpload._lock:
            StoredUpload._stored_bytes -= self._size_bytes
        self._folder.cleanup()

    def write(self, part: bytes) -> None:
        """Append to the file. Only bytes that have arrived count, so a slow upload takes little from the others."""
        if self._size_bytes + len(part) > MAX_BYTES:
            raise RequestError(HTTPStatus.REQUEST_ENTITY_TOO_LARGE, TOO_LARGE)
        with StoredUpload._lock:
            if StoredUpload._stored_bytes + len(part) > MAX_STORED_BYTES:
                reason = f"busy with {MAX_STORED_BYTES >> 20} MiB of files: try again soon"
                raise RequestError(HTTPStatus.SERVICE_UNAVAILABLE, reason)
            StoredUpload._stored_bytes += len(part)
            self._size_bytes += len(part)
        with _explain_storage_errors(), self._file.open("ab") as file:
            file.write(part)

    def predict(self, model: ServedModel, ending: str, name: str = "") -> tuple[Prediction, ModelInfo]:
        """The prediction of the file with an ending from `check_ending`, and the model that made it."""
        with _explain_storage_errors():
            self._file = self._file.rename(self._file.with_name(f"file{ending}"))
        prediction, used = _predict_file(model, self._file, name)
        if prediction.error:
            raise RequestError(HTTPStatus.UNPROCESSABLE_ENTITY, prediction.error)
        return prediction, used


@contextlib.contextmanager
def _explain_storage_errors() -> Iterator[None]:
    try:
        with explain_write_errors():
            yield
    except StorageError as error:
        raise RequestError(HTTPStatus.SERVICE_UNAVAILABLE, f"the file cannot be stored: {error}") from None


def _predict_file(model: ServedModel, file: Path, name: str) -> tuple[Prediction, ModelInfo]:
    try:
        return model.predict(file, name)
    except UnknownNameError as error:  # another run's model has replaced it meanwhile
        raise RequestError(HTTPStatus.NOT_FOUND, str(error)) from None
    except Exception as error:
        if is_shortage(error):
            reason = "the file does not fit into memory beside the training; send a smaller one"
            raise RequestError(HTTPStatus.SERVICE_UNAVAILABLE, reason) from None
        _LOG.exception("a prediction failed")
        raise RequestError(HTTPStatus.INTERNAL_SERVER_ERROR, "the prediction failed: see the worker's log") from None
