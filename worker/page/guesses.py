"""The model's guesses for the waiting frames, and for the examples under review."""

from __future__ import annotations

import contextlib
import logging
import threading
from collections.abc import Iterable
from pathlib import Path
from typing import Final, NamedTuple

from neurofed.errors import ConfigError
from worker.serving.model import ServedModel
from workloads.prediction import FileInput, Prediction

_LOG = logging.getLogger(__name__)
_REMEMBERED_VIEWS: Final = 4
_MAX_AHEAD: Final = 200
"""The work ends after about so many guesses if no page asks again."""


class _Question(NamedTuple):
    """A file and a model. After a correction, another file can have the same path."""

    path: Path
    inode: int
    run: str
    round_number: int
    classes: tuple[str, ...]


class Guesses:
    """Guesses are made in the background, only for frames that a page has asked for, and again by each new model."""

    def __init__(self, model: ServedModel, data: str) -> None:
        self._model = model
        self._data = data
        self._views: dict[str, dict[_Question, Prediction]] = {}
        self._missing: list[tuple[str, _Question]] = []
        self._lock = threading.Lock()
        self._stop = threading.Event()
        self._thread: threading.Thread | None = None

    def collect(self, frames: Iterable[Path], view: str = "") -> dict[Path, Prediction]:
        """The guesses that the model in use has made so far. Work on the others begins. `view` names the list."""
        try:
            model = self._model.find(self._data)
        except ConfigError:
            return {}
        spec = model.predictor.input_spec
        classes = tuple(spec.classes) if isinstance(spec, FileInput) else ()  # they can be renamed
        questions = []
        for path in frames:
            with contextlib.suppress(OSError):
                questions.append(_Question(path, path.stat().st_ino, model.run, model.round_number, classes))
        with self._lock:
            earlier = self._views.pop(view, {})
            made = {question: earlier[question] for question in questions if question in earlier}
            self._views = dict([*self._views.items(), (view, made)][-_REMEMBERED_VIEWS:])
            if missing := [(view, question) for question in questions if question not in made]:
                self._missing = missing[_MAX_AHEAD::-1]
            if missing and not (self._thread and self._thread.is_alive()):
                self._thread = threading.Thread(target=self._guess_missing, name="guess", daemon=True)
                self._thread.start()
            return {question.path: guess for question, guess in made.items()}

    def close(self) -> None:
        """End the work. A process that ends during a prediction would crash."""
        self._stop.set()
        if self._thread:
            self._thread.join()

    def _guess_missing(self) -> None:
        while not self._stop.wait(0.01):  # the camera and callers get their turn
            with self._lock:
                if not self._missing:
                    return
                view, question = self._missing.pop()
                if question in self._views.get(view, ()):
                    continue
            try:
                guess, used = self._model.guess(question.path, self._data)
                question = question._replace(run=used.run, round_number=used.round_number)
            except Exception as error:  # a frame without a guess can still be labelled
                _LOG.debug("no guess for %s: %s", question.path, error)
                guess = Prediction(question.path, (), error=str(error))
            with self._lock:
                self._views.get(view, {})[question] = guess
