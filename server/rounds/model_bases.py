"""Leaves the tensors that workers already have out of a whole model.

Sums change only a model's head. The rest is that of a *base*: the initial model, which workers build themselves, or
the trained model that they have got as a file for these sums. A worker completes the model, and checks its digest.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any, NamedTuple

from flwr.app import ArrayRecord

from neurofed import flower
from neurofed.codecs.base import Model, digest
from neurofed.transport.record_names import BASE_FILE, COMPLETED_DIGEST, MODEL_BYTES
from workloads.training.constants import remove_constants


class _Base(NamedTuple):
    """The digest of each tensor of a base, and the entries that name it in a task."""

    digests: dict[str, bytes]
    entries: dict[str, str]

    def omit_known(self, model: Model) -> Model:
        return {name: model[name] for name, found in _digest_tensors(model).items() if found != self.digests.get(name)}


class ModelBases:
    """The initial model, and the model of the newest sums. A restart forgets the latter, which changes no result."""

    def __init__(self, initial: Model) -> None:
        self._initial = _Base(_digest_tensors(initial), {})
        self._summed = _Base({}, {})
        self._folder = Path()
        self._last: tuple[ArrayRecord, tuple[ArrayRecord, dict[str, Any]]] | None = None
        """The last call of `reduce`, so that all workers share one record."""

    def keep_file(self, run_folder: Path, file_digest: str, model: Model) -> None:
        """Take over a frozen file with this model, which the workers get. It replaces the previous one."""
        entries = {BASE_FILE: file_digest}
        if entries != self._summed.entries:
            self.remove_file()
        self._folder = run_folder
        self._summed = _Base(_digest_tensors(model), entries)

    def remove_file(self) -> None:
        """Delete the file of `keep_file`."""
        remove_constants(self._folder, self._summed.entries)
        self._summed = _Base({}, {})
        self._last = None

    def omit_file(self, tensors: Model) -> tuple[Model, dict[str, str]]:
        """The tensors that the file lacks, and the entries that name it."""
        return self._summed.omit_known(tensors), self._summed.entries

    def reduce(self, record: ArrayRecord) -> tuple[ArrayRecord, dict[str, Any]]:
        """What a task needs of a model, and entries for its configuration. Without entries, the model is whole."""
        if self._last is None or self._last[0] is not record:
            self._last = record, self._reduce(record)
        return self._last[1]

    def _reduce(self, record: ArrayRecord) -> tuple[ArrayRecord, dict[str, Any]]:
        model = flower.to_numpy(record)
        model_bytes = _count_bytes(model)
        for base in (self._initial, self._summed):
            rest = base.omit_known(model)
            if 2 * _count_bytes(rest) <= model_bytes:
                entries = {**base.entries, COMPLETED_DIGEST: digest(model), MODEL_BYTES: model_bytes}
                return flower.to_record(rest), entries
        return record, {}


def _digest_tensors(model: Model) -> dict[str, bytes]:
    return {name: digest({name: array}) for name, array in model.items()}


def _count_bytes(model: Model) -> int:
    return sum(array.nbytes for array in model.values())
