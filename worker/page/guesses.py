"""The model's guesses for the waiting frames."""

from __future__ import annotations

import logging
import threading
from collections.abc import Sequence
from pathlib import Path

from neurofed.errors import ConfigError
from worker.serving.model import ServedModel
from workloads.prediction import Prediction

_LOG = logging.getLogger(__name__)


class Guesses:
    """Guesses are made in the background, only for frames that a page has asked for, and again by each new model."""

    def __init__(self, model: ServedModel, data: str) -> None:
        self._model = model
        self._data = data
        self._made: dict[Path, tuple[tuple[str, int], Prediction]] = {}
        self._lock = threading.Lock()
        self._stop = threading.Event()
        self._thread: threading.Thread | None = None

    def collect(self, frames: Sequence[Path]) -> dict[Path, Prediction]:
        """The guesses that the model in use has made so far. Work on the others begins."""
        try:
            model = self._model.find(self._data)
        except ConfigError:
            return {}
        version = (model.run, model.round_number)
        with self._lock:
            self._made = {path: self._made[path] for path in frames if path in self._made}
            current = {path: guess for path, (made_by, guess) in self._made.items() if made_by == version}
            missing = [path for path in frames if path not in current]
            if missing and not (self._thread and self._thread.is_alive()):
                self._thread = threading.Thread(target=self._guess, args=(missing, version), name="guess", daemon=True)
                self._thread.start()
        return current

    def close(self) -> None:
        """End the work. A process that ends during a prediction would crash."""
        self._stop.set()
        if self._thread:
            self._thread.join()

    def _guess(self, frames: Sequence[Path], version: tuple[str, int]) -> None:
        for path in filter(Path.exists, frames):
            if self._stop.wait(0.01):  # the camera and callers get their turn
                return
            try:
                guess, used = self._model.guess(path, self._data)
                if (used.run, used.round_number) != version:
                    return
            except Exception as error:  # a frame without a guess can still be labelled
                _LOG.debug("no guess for %s: %s", path, error)
                guess = Prediction(path, (), error=str(error))
            with self._lock:
                self._made[path] = (version, guess)
