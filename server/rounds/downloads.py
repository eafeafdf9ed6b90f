"""Sends workers the change of the global model instead of the whole model, encoded with a codec.

A codec can leave out parts of a change. So workers do not get the exact global model, but an approximation: the *sent
model*. It is the same for all workers. Each round works like this:

1. The aggregator encodes the difference between the global model and the last sent model.
2. Aggregator and workers decode it and add it to the last sent model. This is the new sent model. What the codec left
   out is part of the next difference.
3. Workers train from the sent model. The aggregator adds their changes to the global model.

The first sent model is the network's initial parameters, which each worker can compute itself.

Workers that trained in the last round get the change, and all others get the whole sent model. A worker may have lost
its last sent model. It then replies that it needs the whole one, and gets it in the same round. So workers never have
to report which model they have.

Workers need the exact model after a round of sums, and for the comparison with round 0. The aggregator then omits the
tensors that they already have, unless the run has a relay, or uses one of Flower's engines.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import numpy as np

from neurofed import codecs
from neurofed.codecs.base import Bytes, Codec, Context, Model, apply_change, digest, subtract_models
from neurofed.transport.tensors import Array, repair_variances, select_prefixed

SENT_PREFIX = "sent/"
"""The prefix of the sent model's names in a checkpoint."""
_UNSENT_ROUND = -2
"""The round of a sent model that no worker has. It differs from the -1 of a worker that has lost its model."""
_RANDOM_STREAM = 7001
"""Part of the seed of the aggregator's random numbers. Workers have the number of their partition in this place."""


class DownloadEncoder:
    """The sent model, its last change, and which worker has which sent model.

    Args:
        codec: encodes the changes.
        seed: the seed of the run.
        initial: the network's initial parameters.

    Attributes:
        model: the sent model.
        round_number: the round of the sent model. 0 before the first round.
        base_round: the round of the previous sent model.
        change: the encoded change from the previous sent model to this one.
        digest: the digest of the sent model.
    """

    def __init__(self, codec: Codec, seed: int, initial: Model) -> None:
        self._codec = codec
        self._seed = seed
        self.model = initial
        self.round_number = 0
        self.base_round = 0
        self.change: Bytes = np.empty(0, np.uint8)
        self.digest = b""
        self._memory: Mapping[str, Array] = {}
        self._worker_rounds: dict[str, int] = {}

    def start_from(self, model: Model) -> None:
        """Begin with a model that the workers cannot compute, so that each of them first gets the whole model."""
        self.model = model
        self.round_number = _UNSENT_ROUND

    def advance(self, model: Model, round_number: int) -> None:
        """Make the sent model of a round.

        Args:
            model: the global model.
            round_number: the round that starts from it.
        """
        context = Context((self._seed, round_number, _RANDOM_STREAM, 0), memory=self._memory)
        encoded = codecs.write(self._codec, subtract_models(model, self.model), round_number, context)
        self.change = encoded.body
        self._memory = encoded.memory
        sent = apply_change(self.model, codecs.read(self._codec, self.change, self.model, round_number))
        repaired = repair_variances(sent, model)  # no worker can compute this, so all then get the whole model
        self.model = {**sent, **repaired}
        self.base_round = _UNSENT_ROUND if repaired else self.round_number
        self.round_number = round_number
        self.digest = digest(self.model)

    def has_base_model(self, worker: str) -> bool:
        """Whether a worker should have the previous sent model, so that the change is enough for it."""
        return self._worker_rounds.get(worker, 0) == self.base_round

    def record_model(self, worker: str, round_number: int) -> None:
        """Record that a worker has trained from a round's sent model."""
        self._worker_rounds[worker] = round_number

    def record_lost_model(self, worker: str) -> None:
        """Record that a worker has lost its sent model."""
        self._worker_rounds[worker] = -1

    # -- state across a restart

    @property
    def state(self) -> dict[str, Any]:
        """The round of each worker's sent model, for the checkpoint. JSON-serialisable."""
        return {"round": self.round_number, "holders": self._worker_rounds}

    @property
    def arrays(self) -> dict[str, Array]:
        """The sent model and the codec's state, for the checkpoint."""
        memory = {f"{SENT_PREFIX}memory/{name}": array for name, array in self._memory.items()}
        return {**{f"{SENT_PREFIX}model/{name}": array for name, array in self.model.items()}, **memory}

    def restore(self, state: Mapping[str, Any], arrays: Mapping[str, Array]) -> None:
        """Load the state from a checkpoint."""
        self.round_number = int(state["round"])
        self._worker_rounds = {str(name): int(round_number) for name, round_number in state["holders"].items()}
        self.model = select_prefixed(arrays, f"{SENT_PREFIX}model/")
        self._memory = select_prefixed(arrays, f"{SENT_PREFIX}memory/")
