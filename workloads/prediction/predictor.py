"""A trained model that reads files."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy.typing as npt
import torch

from neuro_engine.chip import Chip
from neuro_engine.trace import Trace
from neurofed.errors import CheckpointError, ConfigError, DataError
from workloads.base import FederatedTask
from workloads.data.private.listing import is_archive
from workloads.own_data import KINDS, describe_read_error
from workloads.parameters import load_state
from workloads.prediction import FileAnswer, FileInput, Prediction
from workloads.prediction.chip_cost import prediction_cost


class Predictor:
    """Applies a model to files, one by one.

    Args:
        task: builds the network.
        reading: how files become its input.
        weights: the trained model.
        chip: the chip whose time and energy are modelled.

    Attributes:
        trained: the task's model, which has the weights.
        network: the whole network, from what `reading` reads to the answer. Most tasks train all of it.

    Raises:
        CheckpointError: if the weights belong to another network.
    """

    def __init__(
        self, task: FederatedTask, reading: FileInput | FileAnswer, weights: Mapping[str, npt.NDArray[Any]], chip: Chip
    ) -> None:
        self.reading, self.chip = reading, chip
        self.network = self.trained = task.build_model()
        if isinstance(reading, FileInput) and reading.complete:
            self.network = reading.complete(self.trained)
        self.network.eval()
        self.load_weights(weights)

    def load_weights(self, weights: Mapping[str, npt.NDArray[Any]]) -> None:
        """Replace the model by another one of the same network.

        Raises:
            CheckpointError: if the weights belong to another network.
        """
        try:
            load_state(self.trained, weights)
        except RuntimeError as error:
            raise CheckpointError(
                "the weights do not fit this workload's network: the workload, or the class folders of "
                f"its data, have changed since the training: {error}"
            ) from None

    def predict(self, file: Path, *, attention: bool = False) -> Prediction:
        """Apply the model to a file. If it cannot be read, the prediction has the reason.

        Raises:
            ConfigError: if `attention` asks for an image that this model cannot draw.
        """
        if attention and not (isinstance(self.reading, FileInput) and self.reading.attention):
            raise ConfigError("--attention: this model has no attention; train one with --workload tclsta")
        trace = Trace()
        trace.steps = trace.samples = 1
        try:
            self._check_file_kind(file)
            with torch.no_grad():
                prediction = self._run_model(file, trace, attention)
        except (ConfigError, DataError, OSError) as error:
            return Prediction(file, (), describe_read_error(file, error))
        cost = prediction_cost(trace, self.chip)
        return replace(prediction, chip_s=cost.seconds(self.chip), energy_j=cost.energy_j)

    def _run_model(self, file: Path, trace: Trace, attention: bool) -> Prediction:
        if isinstance(self.reading, FileAnswer):
            with self.network.recording(trace):
                answer = self.reading.answer(self.network, file)
            empty = Prediction(file, (), warning=self.reading.warning(file) if self.reading.warning else "")
            return replace(empty, caption=answer) if isinstance(answer, str) else replace(empty, png=answer)
        inputs = self.reading.read(file)
        with self.network.recording(trace):
            outputs, (unknown_score,) = self.reading.apply(self.network, inputs)
        confidences = outputs[0].softmax(0).tolist()
        scores = sorted(zip(self.reading.classes, confidences, strict=True), key=lambda score: -score[1])
        png = self.reading.attention(self.network, inputs) if attention and self.reading.attention else b""
        return Prediction(file, tuple(scores), png=png, unknown_score=unknown_score)

    def _check_file_kind(self, file: Path) -> None:
        """Refuse folders and files of other kinds. An unknown ending is no reason, because people rename files."""
        endings, ending = self.reading.endings, file.suffix.lower()
        kinds = " or ".join(kind for kind, kind_endings in KINDS.items() if kind_endings <= set(endings)) or "files"
        if file.is_dir():
            raise DataError(f"the folder has no {kinds} that end with {', '.join(sorted(endings))}")
        file.stat()  # a missing file has a clear error
        if is_archive(file.name):
            raise DataError("this is an archive: unpack it, and use the new folder")
        if ending not in endings and any(ending in kind_endings for kind_endings in KINDS.values()):
            verb = "reads" if isinstance(self.reading, FileAnswer) else "classifies"
            raise DataError(f"this model {verb} {kinds}, got a file that ends with {ending}")
