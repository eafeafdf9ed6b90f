"""What both kinds of objects need: all updates of a round at once."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

import numpy as np

from neurofed.errors import UpdateError
from neurofed.transport.tensors import select_float_tensors
from server.aggregation.base import NOTHING, Memory, Model, Update, require_fit


@dataclass(slots=True)
class AllUpdates:
    """The state of a round: the global model, and the updates so far by worker."""

    model: Model
    workers: int
    memory: Memory = field(default_factory=lambda: NOTHING)
    by_worker: dict[str, Update] = field(default_factory=dict)

    def add(self, update: Update) -> AllUpdates:
        """Keep an update. Its size is not limited, because the user's object judges it.

        Raises:
            UpdateError: if it does not fit the model, or is not finite.
        """
        require_fit(update, self.model, self.workers)
        if not all(np.isfinite(array).all() for array in select_float_tensors(update.model).values()):
            raise UpdateError("the update contains NaN or infinity")
        self.by_worker[update.worker] = update
        return self

    def drain(self, find_client: Callable[[str], int]) -> Iterator[tuple[int, Update]]:
        """Remove and yield each client with its update. They are sorted, so the order of arrival does not matter."""
        for worker in sorted(self.by_worker, key=find_client):
            yield find_client(worker), self.by_worker.pop(worker)
