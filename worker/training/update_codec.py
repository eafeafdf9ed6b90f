"""Encodes a worker's updates with the run's codec, and decodes the changes of the global model.

A lossy codec sends only a part of an update. The worker keeps the unsent part and adds it to its next update (error
feedback, Seide et al. 2014). It stores the unsent part after each round, so a repeated task starts from the same values
and gives the same bits.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Protocol

import numpy as np

from neurofed import codecs, metrics
from neurofed.codecs.base import Bytes, Change, Codec, Context, Model, apply_change, digest, subtract_models
from neurofed.errors import DataError
from neurofed.transport.tensors import Array, select_prefixed

_RESIDUAL_PREFIX, _MEMORY_PREFIX = "rest/", "memory/"
"""Prefixes of stored arrays: the unsent part of the updates, and the codec's own arrays for its next call. No parameter
has a slash in its name."""
UPDATE_STATE, _MODEL_STATE = "codec-update", "codec-model"
"""Names of the stored states."""


def estimate_activity(task_metrics: Mapping[str, float], model: Model) -> dict[str, float]:
    """Estimate how often the elements of each tensor have a non-zero gradient, from the counts of the training.

    The gradient of a weight adds up products of an incoming spike and a gradient of the neuron. So its rate is the
    product of the firing rate of the layer before and the gradient density. For a bias or a gain it is the gradient
    density alone. A layer whose inputs are not spikes has no count of them; its inputs count as always non-zero.

    Args:
        task_metrics: the metrics reported with the update, in the order of the layers.
        model: tensors by name. The layer is the last but one part of the name.

    Returns:
        A rate for each tensor; empty if nothing was counted.
    """
    spikes = metrics.parts(task_metrics, metrics.SPIKE_RATE)
    input_rate = 1.0
    rates = {}
    for layer, density in metrics.parts(task_metrics, metrics.GRADIENT_DENSITY).items():
        rates[layer] = density, density * input_rate
        input_rate = spikes.get(layer, 1.0)
    layers = {name: name.rpartition(".")[0].rpartition(".")[2] for name in model}
    return {name: rates[layer][model[name].ndim > 1] for name, layer in layers.items() if layer in rates}


class ArrayStore(Protocol):
    """Stores arrays of one run and one partition after each round."""

    def load(self, name: str) -> Mapping[str, Array]:
        """Load the arrays of the newest earlier round; empty if there are none."""

    def save(self, name: str, arrays: Mapping[str, Array]) -> None:
        """Save arrays as the state after this round."""


class UpdateEncoder:
    """Encodes the updates of a worker.

    Args:
        codec: the codec for updates.
        feedback: fraction of the unsent part that is added to the next update.
        store: stores the unsent part.
    """

    def __init__(self, codec: Codec, feedback: float, store: ArrayStore) -> None:
        self._codec = codec
        self._feedback = feedback
        self._store = store

    def encode(self, model: Model, base: Model, round_number: int, context: Context) -> Bytes:
        """Encode the change from `base` to `model`, plus the unsent part of earlier updates.

        Args:
            model: the model after training.
            base: the model before training.
            round_number: the round of the task.
            context: further inputs of the codec. This function sets its `memory`.

        Raises:
            DataError: if the change has infinite or NaN values.
        """
        change = subtract_models(model, base)
        arrays = self._store.load(UPDATE_STATE) if not self._codec.lossless else {}
        if self._feedback:
            _add_residual(change, select_prefixed(arrays, _RESIDUAL_PREFIX), np.float32(self._feedback))
        context = replace(context, memory=select_prefixed(arrays, _MEMORY_PREFIX))
        encoded = codecs.write(self._codec, change, round_number, context)
        state: dict[str, Array] = {_MEMORY_PREFIX + name: array for name, array in encoded.memory.items()}
        if self._feedback:
            for name, values in codecs.read(self._codec, encoded.body, base, round_number).items():
                state[_RESIDUAL_PREFIX + name] = np.subtract(change[name], values, out=change[name])
        if state:
            self._store.save(UPDATE_STATE, state)
        return encoded.body


class DownloadDecoder:
    """Stores the last global model on the worker, so that the aggregator can send changes instead of whole models.

    Args:
        codec: the codec for changes of the global model.
        store: stores the model.
        initial: creates the initial model. Each worker can do this by itself, so the first change can refer to it.
    """

    def __init__(self, codec: Codec, store: ArrayStore, initial: Callable[[], Model]) -> None:
        self._codec = codec
        self._store = store
        self._initial = initial

    def save(self, model: Model) -> None:
        """Store a model that was sent whole."""
        self._store.save(_MODEL_STATE, model)

    def decode(self, change: Bytes, round_number: int, expected_digest: bytes) -> dict[str, Array] | None:
        """Apply a change to the stored model, and store the result.

        Args:
            change: the encoded change from the aggregator.
            round_number: the round.
            expected_digest: digest of the resulting model.

        Returns:
            The new model. None if the change belongs to another model than the stored one: then the worker needs the
            whole model.
        """
        base = self._store.load(_MODEL_STATE) or self._initial()
        try:
            model = apply_change(base, codecs.read(self._codec, change, base, round_number))
        except DataError:  # the change belongs to a model of another shape
            return None
        if digest(model) != expected_digest:
            return None
        self.save(model)
        return model


def _add_residual(change: Change, residual: Mapping[str, Array], fraction: np.float32) -> None:
    """Add a fraction of the unsent part of earlier updates to `change`, where the shapes are equal."""
    for name, values in change.items():
        if name in residual and residual[name].shape == values.shape:
            np.add(values, residual[name] * fraction, out=values)
