"""The global random generators, from which a user's dropout and transforms draw."""

from __future__ import annotations

import contextlib
import random
import secrets
from collections.abc import Iterator

import numpy as np
import torch

_TWISTER_WORDS = slice(24, 24 + 624 * 8)
"""The bytes in the state of torch's generator for the CPU that are the words of its Mersenne Twister."""


@contextlib.contextmanager
def preserve_random_state(seed: int | None = None) -> Iterator[None]:
    """Context manager: afterwards the generators of torch, numpy and Python continue where they were.

    Within it, they start from `seed` if one is given.
    """
    python_state, numpy_state = random.getstate(), np.random.get_state()
    try:
        with torch.random.fork_rng(devices=[]):
            if seed is not None:
                seed_globally(seed)
            yield
    finally:
        random.setstate(python_state)
        np.random.set_state(numpy_state)


def seed_globally(seed: int) -> None:
    """Seed the generators of torch, numpy and Python."""
    if torch.accelerator.is_available():
        torch.manual_seed(seed)
    else:  # for each kind of GPU, that function would format and keep the call stack: longer than a tiny client trains
        torch.default_generator.manual_seed(seed)
    np.random.seed(seed % 2**32)
    random.seed(seed)


def seed_secretly(generator: torch.Generator) -> None:
    """Give a generator a state that nobody can guess."""
    generator.manual_seed(secrets.randbits(64))
    if generator.device.type == "cpu":  # it uses only 32 bits of a seed, and all of those could be tried
        state = generator.get_state()
        words = state[_TWISTER_WORDS]
        words.copy_(torch.frombuffer(bytearray(secrets.token_bytes(len(words))), dtype=torch.uint8))
        generator.set_state(state)


def seed_globally_in_secret() -> None:
    """Give the generators of torch, numpy and Python states that nobody can guess."""
    torch.manual_seed(secrets.randbits(64))  # for all GPUs
    seed_secretly(torch.default_generator)
    np.random.seed(np.frombuffer(secrets.token_bytes(32), np.uint32))
    random.seed(secrets.randbits(256))
