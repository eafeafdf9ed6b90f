"""A worker's memory of earlier examples (`--replay`), against forgetting.

Each example that the worker has trained on is in the memory with the same probability, however often it was trained on:
an example's priority is a hash of its content, and the memory keeps the lowest ones. It holds inputs of the network, so
it works for any workload, and after the files are deleted. It never leaves the worker.
"""

from __future__ import annotations

import hashlib
import heapq
from collections.abc import Mapping
from typing import Any, Final

import numpy as np
import numpy.typing as npt
import torch
from torch import Tensor

from neurofed.errors import PrivateError
from worker.compat.states import upgrade_replay_memory
from workloads.base import Batch

MAX_BYTES: Final = 64 << 20
"""Largest memory. The aggregator chooses the number of examples, and must not be able to fill a board."""
_RANDOM_STREAM: Final = 801
"""Separates these random numbers from those of the workloads."""
_PRIORITY_BYTES: Final = 7


class ReplayMemory:
    """The memory during one round. The round replays only examples of earlier rounds.

    Args:
        capacity: most examples in the memory.
        stored: `arrays` of the worker's last round; empty at first.
        key: the seed, the partition and the round, so that a repeated round gives the same bits.
        replays: False only fills the memory.
    """

    def __init__(
        self, capacity: int, stored: Mapping[str, npt.NDArray[Any]], key: tuple[int, int, int], *, replays: bool = True
    ) -> None:
        self._capacity = capacity
        self._rng = np.random.default_rng([_RANDOM_STREAM, *key])
        self._examples: dict[int, tuple[Tensor, Tensor]] = {}
        if stored:
            stored = upgrade_replay_memory(stored, key[2], 256**_PRIORITY_BYTES, self._rng)
            examples = zip(torch.tensor(stored["inputs"]), torch.tensor(stored["targets"]), strict=True)
            self._examples = dict(zip(stored["priorities"].tolist(), examples, strict=True))
        self._priority_heap = sorted(-priority for priority in self._examples)
        """A heap of the negated priorities."""
        self._earlier = list(self._examples.values()) if replays else []

    @property
    def arrays(self) -> dict[str, npt.NDArray[Any]]:
        """The memory for the next round."""
        if not self._examples:
            return {}
        inputs, targets = (torch.stack(tensor).numpy() for tensor in zip(*self._examples.values(), strict=True))
        return {"inputs": inputs, "targets": targets, "priorities": np.array(list(self._examples), np.int64)}

    def mix(self, batch: Batch) -> Batch:
        """Remember some examples of a batch. Returns the batch with as many earlier examples added.

        Raises:
            PrivateError: if examples differ in shape, or the memory would be too large.
        """
        if not torch.is_tensor(batch.inputs):
            raise PrivateError("--replay needs one input for each example, but this workload has several: leave it out")
        inputs = _drop_repeated_steps(batch.inputs)
        originals = batch.without_augmentation()
        self._require_fit(inputs[:, 0], batch.targets[0])
        for index in range(batch.size):
            priority = _hash_example(_drop_repeated_steps(originals.inputs)[:, index], originals.targets[index])
            self._offer(priority, inputs[:, index], batch.targets[index])
        if not self._earlier:
            return batch
        drawn = self._rng.choice(len(self._earlier), min(batch.size, len(self._earlier)), replace=False)
        old_inputs, old_targets = zip(*(self._earlier[index] for index in drawn), strict=True)
        both = torch.cat([inputs, torch.stack(old_inputs, 1)], 1)
        targets = torch.cat([batch.targets, torch.stack(old_targets)])
        return Batch(both.expand(len(batch.inputs), *both.shape[1:]), targets)

    def _offer(self, priority: int, inputs: Tensor, target: Tensor) -> None:
        full = len(self._examples) >= self._capacity
        if priority in self._examples or (full and priority > -self._priority_heap[0]):
            return
        if full:
            del self._examples[-heapq.heappop(self._priority_heap)]
        heapq.heappush(self._priority_heap, -priority)
        self._examples[priority] = inputs.clone(), target.clone()

    def _require_fit(self, inputs: Tensor, target: Tensor) -> None:
        if self._capacity > (max_examples := MAX_BYTES // (inputs.nbytes + target.nbytes)):
            raise PrivateError(f"--replay {self._capacity} exceeds {MAX_BYTES >> 20} MiB: use at most {max_examples}")
        first = next(iter(self._examples.values()), (inputs, target))
        if [tensor.shape for tensor in first] != [inputs.shape, target.shape]:
            raise PrivateError("--replay needs examples of one shape, but this workload has several: leave it out")


def _drop_repeated_steps(inputs: Tensor) -> Tensor:
    """An image is the same at all time steps. It must stay so, because the engines then compute it only once."""
    return inputs[:1] if inputs.stride(0) == 0 else inputs


def _hash_example(inputs: Tensor, target: Tensor) -> int:
    content = inputs.numpy().tobytes() + target.numpy().tobytes()
    return int.from_bytes(hashlib.blake2b(content, digest_size=_PRIORITY_BYTES).digest())
