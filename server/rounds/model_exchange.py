"""Encodes models for workers and decodes updates from them, with the run's codecs (`neurofed.codecs`)."""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Mapping
from dataclasses import replace
from typing import Any

import numpy as np

from neurofed import flower, metrics
from neurofed.codecs import choose, read
from neurofed.codecs.base import Model, apply_change
from neurofed.errors import DataError, UpdateError
from neurofed.transport.record_names import ARRAYS, CHANGE, DIGEST, LACKS, MODEL_BYTES, UPDATE
from neurofed.transport.tensors import Array
from neurofed.transport.unchanged import restore_unchanged
from server.aggregation.base import Update
from server.rounds.downloads import SENT_PREFIX, DownloadEncoder
from server.rounds.model_bases import ModelBases

Records = dict[str, Any]
"""Flower's array records by name."""


class ModelExchange:
    """Encodes models and decodes updates at the aggregator.

    Args:
        codec: the name of the codec for updates.
        settings: the codecs' settings, see `neurofed.codecs.Settings`.
        seed: the seed of the run.
        workers: the number of workers in a round.
        initial: returns the network's initial parameters. Workers compute the same ones.
    """

    def __init__(
        self,
        codec: str = "dense",
        settings: Mapping[str, str] | None = None,
        seed: int = 0,
        workers: int = 1,
        initial: Callable[[], Model] = dict,
    ) -> None:
        self._codecs = choose(codec, settings or {}, workers)
        down = self._codecs.down
        self._downloads = DownloadEncoder(down, seed, initial()) if down else None
        self.bases = ModelBases(self._downloads.model) if self._downloads else None
        """What the workers have of whole models. Only a run that compresses its downloads keeps track of it."""
        self._need_whole: set[str] = set()
        self._model_records: Records = {}
        self._change_records: Records = {}
        self._sent_change: set[str] = set()
        self._prepared_round = 0
        self._state_before: tuple[dict[str, Any], dict[str, Array]] | None = None

    # -- models to workers

    def start_from(self, model: Model) -> None:
        """Continue with a model that is far from the workers'. Each of them gets all of it in its next task."""
        if self._downloads and self._state_before:  # as after a restart, the prepared round never was
            self._downloads.restore(*self._state_before)
        self._prepared_round = 0
        self._state_before = None
        if self._downloads:
            self._downloads.start_from(model)

    def prepare_next_round(self, round_number: int, model: Model, record: Any) -> None:
        """Prepare the next round's model early. Workers evaluate it, and need not get it again for that round.

        Until `begin_round` is called for that round, `state` and `arrays` stay as they were. So a checkpoint belongs
        to the current round.
        """
        state_before = self.state, self.arrays
        self.begin_round(round_number, model, record)
        self._prepared_round = round_number
        self._state_before = state_before

    def begin_round(self, round_number: int, model: Model, record: Any) -> None:
        """Start a round.

        Args:
            round_number: the round.
            model: the global model.
            record: the same model as a Flower record.
        """
        prepared = self._prepared_round
        self._prepared_round = 0
        self._state_before = None
        if self._downloads and self._downloads.model.keys() != model.keys():  # frozen layers are left out, or are back
            self._downloads.start_from(model)
            prepared = 0
        if self._downloads is None:
            self._model_records = {ARRAYS: record}
        elif prepared != round_number:
            self._downloads.advance(model, round_number)
            self._model_records = {ARRAYS: flower.to_record(self._downloads.model)}
            self._change_records = {CHANGE: flower.to_record({CHANGE: self._downloads.change})}

    def encode_for(self, worker: str) -> tuple[Records, dict[str, Any]]:
        """What a worker gets: the model or its last change as records, and entries for the task's configuration."""
        downloads = self._downloads
        self._sent_change.discard(worker)
        if downloads is None or not downloads.has_base_model(worker):
            return self._model_records, {}
        self._sent_change.add(worker)
        model_bytes = sum(array.nbytes for array in downloads.model.values())
        return self._change_records, {DIGEST: downloads.digest, MODEL_BYTES: model_bytes}

    def omit_known(self, worker: str, record: Any) -> tuple[Records, dict[str, Any]]:
        """As `encode_for`, for a whole model: it loses the tensors that the worker has."""
        if self.bases is None or worker in self._need_whole:
            return {ARRAYS: record}, {}
        reduced, entries = self.bases.reduce(record)
        if entries:
            self._sent_change.add(worker)
        return {ARRAYS: reduced}, entries

    def lacks_model(self, worker: str, reply: Container[str]) -> bool:
        """Whether a worker replies that it cannot use the change, because it has lost the previous model.

        The worker then gets the whole model with its next task.
        """
        if LACKS not in reply or self._downloads is None or worker not in self._sent_change:
            return False
        self._downloads.record_lost_model(worker)
        self._need_whole.add(worker)
        return True

    # -- updates from workers

    def decode_update(self, update: Update, base: Model, start_round: int, updates: int) -> Update:
        """Decode an update.

        Args:
            update: the update as the worker sent it.
            base: the global model from which the worker started.
            start_round: the round of that model.
            updates: the number of updates that will be averaged.

        Returns:
            The update with the worker's whole model.

        Raises:
            UpdateError: if the update is malformed.
        """
        if self._codecs.plain:
            return replace(update, model=restore_unchanged(update.model, base))
        if list(update.model) != [UPDATE]:
            raise UpdateError(f"the update has {len(update.model)} tensors, but is not encoded with the run's codec")
        codec = self._codecs.up
        change = read(codec, update.model[UPDATE], base, start_round)
        if codec.turns > 1:  # no other worker sends these elements, so the mean would make them too small
            change = {name: values * np.float32(updates) for name, values in change.items()}
        return replace(update, model=apply_change(base, change))

    def record_model(self, worker: str, start_round: int) -> None:
        """Record that a worker has trained from the model of a round."""
        if self._downloads:
            self._downloads.record_model(worker, start_round)

    # -- state across a restart

    @property
    def state(self) -> dict[str, Any]:
        """The state for the checkpoint. JSON-serialisable."""
        if self._state_before:
            return self._state_before[0]
        return self._downloads.state if self._downloads else {}

    @property
    def arrays(self) -> dict[str, Array]:
        """The arrays for the checkpoint, besides `state`."""
        if self._state_before:
            return self._state_before[1]
        return self._downloads.arrays if self._downloads else {}

    def restore(self, state: Mapping[str, Any], arrays: Mapping[str, Array]) -> dict[str, Array]:
        """Load the state from a checkpoint.

        Args:
            state: the saved `state`.
            arrays: the saved `arrays`, together with the memory of the aggregation rule.

        Returns:
            The memory of the aggregation rule.
        """
        if self._downloads and state:
            self._downloads.restore(state, arrays)
        return {name: array for name, array in arrays.items() if not name.startswith(SENT_PREFIX)}


def read_update(records: Any, extra_records: Iterable[str]) -> tuple[Update, Mapping[str, Any]]:
    """Read a worker's reply.

    Args:
        records: the reply.
        extra_records: the names of the array records that must be there besides the model.

    Returns:
        The update, and the numbers that the worker has reported with it.

    Raises:
        UpdateError: if a record is missing, there are too many, or the reply has no number of examples.
    """
    try:
        records = flower.unpack_metrics(records)
    except DataError as error:
        raise UpdateError(str(error)) from error
    arrays = flower.array_records(records)
    metric_records = list(flower.metric_records(records).values())
    if missing := [name for name in extra_records if name not in arrays]:
        raise UpdateError(f"the reply lacks the array record {missing[0]!r}")
    extra = {k: v for name in extra_records for k, v in flower.to_numpy(arrays.pop(name)).items()}
    if len(arrays) != 1 or len(metric_records) != 1:
        raise UpdateError(f"the reply has {len(arrays)} array and {len(metric_records)} metric records, not one each")
    examples = metric_records[0].get(metrics.NUM_EXAMPLES)
    if not isinstance(examples, int):
        raise UpdateError(f"expected a whole number {metrics.NUM_EXAMPLES!r}, got {examples!r}")
    (model,) = arrays.values()
    return Update(flower.to_numpy(model), examples, extra), metric_records[0]
