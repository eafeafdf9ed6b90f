"""The newest global model of a worker, ready to answer beside the training."""

from __future__ import annotations

import contextlib
import dataclasses
import logging
import os
import threading
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from neurofed import metrics
from neurofed.codecs.base import digest
from neurofed.errors import ConfigError, DataError, StorageError
from worker.trainer import ReceivedModel, run_key
from workloads import registry
from workloads.prediction import Prediction, model_file
from workloads.prediction.model_file import TrainedModel
from workloads.prediction.predictor import Predictor

_LOG = logging.getLogger(__name__)
MODEL_FILE: Final = "model.safetensors"
"""The model file in the worker's state folder."""
_NICENESS: Final = 5
"""With this, the training gets a quarter of a processor on which a prediction is busy."""
_MAX_YIELD_S: Final = 0.1
"""The longest time that a training step waits for predictions. So callers cannot stop the training."""


@dataclass(frozen=True, slots=True)
class ModelInfo:
    """The model that answers.

    Attributes:
        predictor: applies it to files.
        run: name of its run.
        round_number: the round after which it was the global model.
    """

    predictor: Predictor
    run: str
    round_number: int


class ServedModel:
    """Answers for one file at a time.

    Args:
        folder: keeps the model, so that it answers at once after a restart, also without the aggregator.

    Attributes:
        in_use: the model that answers; None before there is one.
        missing_reason: why there is none.
    """

    def __init__(self, folder: Path | None = None) -> None:
        self.in_use: ModelInfo | None = None
        self.missing_reason = "this worker has no trained model yet: wait until a run has finished its first round"
        self._prediction_lock = threading.Lock()
        self._newest: tuple[Predictor, TrainedModel] | None = None  # of the newest run; its weights may not be loaded
        self._loaded: TrainedModel | None = None
        self._key, self._version = "", (0, b"")
        self._usable = False
        self._path = folder / MODEL_FILE if folder else None
        if self._path and self._path.exists():
            try:
                stored = model_file.read(self._path)
                self._use(stored.predictor(), stored)
            except Exception as error:  # must not keep the worker from joining
                _LOG.warning("the stored model cannot answer: %s", error)

    def update(self, model: ReceivedModel) -> None:
        """Use another model. The training calls this in its own thread, and does not wait for predictions.

        Untrained models are not used. The model of an earlier run answers until there is one of the new run.
        """
        key, version = f"{model.run} {run_key(model.config)}", (model.round_number, digest(model.weights))
        if (model.round_number < 1 and not model.trainer.run.initial) or (key, version) == (self._key, self._version):
            return
        new_run, self._key, self._version = key != self._key, key, version
        if new_run:
            self._begin_run(model)
        elif self._usable and self._newest:
            predictor, older = self._newest
            self._use(predictor, dataclasses.replace(older, weights=model.weights, round_number=model.round_number))
        if self._usable and self._newest and self._path:
            try:
                model_file.write(self._newest[1], self._path, embed=False)
            except (DataError, StorageError) as error:
                _LOG.warning("the model is not stored for a restart: %s", error)

    def predict(self, file: Path) -> tuple[Prediction, ModelInfo]:
        """Apply the newest model to a file. The model is returned, too.

        Raises:
            ConfigError: if there is no model.
        """
        with self._prediction_lock:
            if self._newest is None:
                raise ConfigError(self.missing_reason)
            predictor, model = self._newest
            if model is not self._loaded:
                predictor.load_weights(model.weights)
                self._loaded = model
            return predictor.predict(file), ModelInfo(predictor, model.run, model.round_number)

    def yield_to_predictions(self) -> None:
        """Let a prediction finish, and lower this thread's priority. The training calls this between its steps."""
        with contextlib.suppress(OSError):
            usual = os.getpriority(os.PRIO_PROCESS, os.getpid())
            os.setpriority(os.PRIO_PROCESS, threading.get_native_id(), usual + _NICENESS)
        if self._prediction_lock.acquire(timeout=_MAX_YIELD_S):
            self._prediction_lock.release()

    def _begin_run(self, model: ReceivedModel) -> None:
        """Build a network of its own for a run, without the training data.

        Torch's random generator belongs to the process, and building uses it. So only the training's thread may do it.
        """
        run, trainer, self._usable = model.trainer.run, model.trainer, False
        try:
            described = (run.workload, registry.resolve_settings(run), run.preset, run.seed, trainer.chip.name)
            scores = {metrics.CLIP_S: clip_s} if (clip_s := trainer.task.measure_clip_s()) else {}
            trained = TrainedModel(*described, model.weights, model.run, model.round_number, scores=scores)
            trained = trained.make_standalone(trained.reading(trainer.task))
            predictor = trained.predictor()
        except Exception as error:  # must not fail the training
            self.missing_reason = f"the model of run {model.run} cannot answer here: {error}"
            _LOG.warning("%s", self.missing_reason)
            return
        predictor.chip, self._usable = trainer.chip, True
        self._use(predictor, trained)

    def _use(self, predictor: Predictor, model: TrainedModel) -> None:
        self._newest, self.in_use = (predictor, model), ModelInfo(predictor, model.run, model.round_number)


ModelAtWork = ServedModel  # its earlier name
