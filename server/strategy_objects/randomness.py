"""The global random numbers within the methods of a user's strategy."""

from __future__ import annotations

import contextlib
import random
from collections.abc import Iterable, Iterator

import numpy as np
import torch

from neurofed.v1.monitor_pb2 import RunNoted
from server.strategy_objects.parts import StrategyParts
from workloads.training.random_state import preserve_random_state, seed_globally, seed_globally_in_secret


class StrategyRandomness:
    """Random numbers follow the run's seed. Privacy noise must not: anybody could then subtract it.

    Args:
        objects: the strategy, and those that it wraps. If one has a `noise_multiplier`, all numbers are secret.
        parts: of the run.
    """

    def __init__(self, objects: Iterable[object], parts: StrategyParts) -> None:
        self._seed = parts.run.seed
        self._emit = parts.emit
        self._await_scoring = parts.await_scoring
        self._is_secret = any(hasattr(part, "noise_multiplier") for part in objects)
        self._has_noted = False
        if self._is_secret:
            self._note("the strategy's privacy noise and choice of clients are secret, so a repeated run differs")

    @contextlib.contextmanager
    def seed_call(self, *key: int) -> Iterator[None]:
        """Context manager: seeds the global generators for the call `key`. Afterwards they continue where they were."""
        self._await_scoring()
        with preserve_random_state():
            if self._is_secret:
                seed_globally_in_secret()
            else:
                seed_globally(int(np.random.SeedSequence((self._seed, *key)).generate_state(1)[0]))
            yield

    @contextlib.contextmanager
    def seed_aggregation(self, *key: int) -> Iterator[None]:
        """Context manager: as `seed_call`, with a note if the aggregation draws public numbers."""
        with self.seed_call(*key):
            before = _peek()
            yield
            if not self._has_noted and _peek() != before:
                self._note(
                    "the strategy draws random numbers, which follow the run's public seed: if they are privacy "
                    "noise, give it an attribute noise_multiplier, which makes them secret"
                )

    def _note(self, text: str) -> None:
        self._has_noted = True
        self._emit(RunNoted(text=text))


def _peek() -> tuple[float, ...]:
    """The next number of each global generator."""
    with preserve_random_state():
        return random.random(), np.random.random(), float(torch.rand(()))  # noqa: S311 - only compared
