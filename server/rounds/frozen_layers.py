"""Keeps the layers that `--late-layers` freezes out of the rounds. Each worker gets them once, as a frozen file."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from flwr.app import ArrayRecord
from flwr.serverapp import Grid

from neurofed import flower
from neurofed.storage.frozen_store import MAX_FILE_BYTES
from neurofed.transport.record_names import EARLY_LAYERS
from server.rounds.grid import BaseGrid
from workloads.training.constants import omit_tensors, store_early_layers

_HEADER_BYTES = 8 << 20


@dataclass(frozen=True, slots=True)
class FrozenLayers:
    """The tensors that no round after the warm-up changes.

    Attributes:
        names: their names.
        warm_up: the number of rounds that change all tensors.
        folder: the folder of the run. With None, they are sent in each round.
    """

    names: frozenset[str] = frozenset()
    warm_up: int = 0
    folder: Path | None = None

    def list_names(self, round_number: int) -> frozenset[str]:
        """The tensors that a round does not change."""
        return self.names if round_number > self.warm_up else frozenset()

    def leave_out(self, round_number: int, arrays: ArrayRecord, grid: Grid) -> tuple[ArrayRecord, dict[str, str]]:
        """What the tasks of a round have of a model, and the entries of their configuration that name the rest.

        If the file does not reach a worker, all get the whole model, because secure aggregation needs equal shapes.
        """
        if not (names := self.list_names(round_number)) or self.folder is None or not isinstance(grid, BaseGrid):
            return arrays, {}
        model = flower.to_numpy(arrays)
        if names.issuperset(model) or sum(model[name].nbytes for name in names) > MAX_FILE_BYTES - _HEADER_BYTES:
            return arrays, {}
        if not grid.can_deliver(digest := store_early_layers(self.folder, model, names)):
            return arrays, {}
        return flower.to_record(omit_tensors(model, names)), {EARLY_LAYERS: digest}
