"""A worker's memory of earlier examples (`--replay`), against forgetting.

The memory is a reservoir: each example that the worker has trained on is in it with the same probability. It holds
inputs of the network, so it works for any workload, and after the files are deleted. It never leaves the worker.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

import numpy as np
import numpy.typing as npt
import torch
from torch import Tensor

from neurofed.errors import PrivateError
from workloads.base import Batch

MAX_BYTES: Final = 64 << 20
"""Largest memory. The aggregator chooses the number of examples, and must not be able to fill a board."""
_STREAM: Final = 801
"""Separates these random numbers from those of the workloads."""


class Replay:
    """The memory during one round. The round replays only examples of earlier rounds.

    Args:
        capacity: most examples in the memory.
        stored: `arrays` of the worker's last round; empty at first.
        key: seed of the random numbers, so that a repeated round gives the same bits.
        replays: False only fills the memory.
    """

    def __init__(
        self, capacity: int, stored: Mapping[str, npt.NDArray[Any]], key: Sequence[int], *, replays: bool = True
    ) -> None:
        self._capacity, self._rng = capacity, np.random.default_rng([_STREAM, *key])
        self._seen = int(stored["seen"].item()) if stored else 0
        self._examples: list[tuple[Tensor, Tensor]] = []
        if stored:
            self._examples = list(zip(torch.tensor(stored["inputs"]), torch.tensor(stored["targets"]), strict=True))
        self._earlier = list(self._examples) if replays else []

    @property
    def arrays(self) -> dict[str, npt.NDArray[Any]]:
        """The memory for the next round."""
        if not self._examples:
            return {}
        inputs, targets = (torch.stack(part).numpy() for part in zip(*self._examples, strict=True))
        return {"inputs": inputs, "targets": targets, "seen": np.array([self._seen], np.int64)}

    def mixed(self, batch: Batch) -> Batch:
        """Remember some examples of a batch. Returns the batch with as many earlier examples added.

        Raises:
            PrivateError: if examples differ in shape, or the memory would be too large.
        """
        steps = len(batch.inputs)
        # A picture is the same at all time steps. It must stay so, because the engines then compute it only once.
        inputs = batch.inputs[:1] if batch.inputs.stride(0) == 0 else batch.inputs
        self._require_fit(inputs[:, 0], batch.targets[0])
        for number in range(batch.size):
            self._offer(inputs[:, number], batch.targets[number])
        if not self._earlier:
            return batch
        drawn = self._rng.choice(len(self._earlier), min(batch.size, len(self._earlier)), replace=False)
        old_inputs, old_targets = zip(*(self._earlier[number] for number in drawn), strict=True)
        both = torch.cat([inputs, torch.stack(old_inputs, 1)], 1)
        return Batch(both.expand(steps, *both.shape[1:]), torch.cat([batch.targets, torch.stack(old_targets)]))

    def _offer(self, inputs: Tensor, target: Tensor) -> None:
        self._seen += 1
        if len(self._examples) < self._capacity:
            self._examples.append((inputs.clone(), target.clone()))
        elif (place := self._rng.integers(self._seen)) < self._capacity:
            self._examples[place] = inputs.clone(), target.clone()

    def _require_fit(self, inputs: Tensor, target: Tensor) -> None:
        if self._capacity > (most := MAX_BYTES // (inputs.nbytes + target.nbytes)):
            raise PrivateError(
                f"replay: expected at most {most} examples, which fill {MAX_BYTES >> 20} MiB, got {self._capacity}"
            )
        if self._examples and [part.shape for part in self._examples[0]] != [inputs.shape, target.shape]:
            raise PrivateError("replay: expected examples of one shape, got several: train without --replay")
