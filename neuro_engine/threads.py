"""Uses several CPU threads so that no result depends on their number.

Torch and NumPy cut their work into as many parts as they have threads, which changes the last bits. So they get one
thread, and the engines get all: they cut their work by its shape alone.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TypeVar

import torch
from threadpoolctl import ThreadpoolController

T = TypeVar("T")
R = TypeVar("R")

_process_threads = 1
_borrowed_threads = ContextVar("borrowed_threads", default=1)


def use_threads(count: int) -> None:
    """Give the engines so many threads in this whole process, and torch one."""
    global _process_threads  # noqa: PLW0603 - a setting of the process, as torch's is
    _process_threads = count
    torch.set_num_threads(1)


@contextmanager
def borrow_torch_threads() -> Iterator[None]:
    """Context manager: as `use_threads` with torch's threads, for a program that needs them back.

    NumPy gets one thread meanwhile, as in the command `neurofed`. Otherwise it would read other pixels from a video.
    """
    with _move_torch_threads(), _find_openblas().limit(limits=1):
        yield


@functools.cache
def _find_openblas() -> ThreadpoolController:
    return ThreadpoolController().select(internal_api="openblas")


@contextmanager
def _move_torch_threads() -> Iterator[None]:
    count = torch.get_num_threads()
    if count == 1:
        yield
        return
    token = _borrowed_threads.set(count)
    torch.set_num_threads(1)
    try:
        yield
    finally:
        torch.set_num_threads(count)
        _borrowed_threads.reset(token)


def count_threads() -> int:
    """The threads of the engines. They have at least as many as torch."""
    return max(torch.get_num_threads(), _process_threads, _borrowed_threads.get())


def map_on_threads(function: Callable[[T], R], parts: Sequence[T]) -> list[R]:
    """Compute a function of each part with torch, without gradients. If torch has one thread, the engines' help."""
    threads = min(count_threads(), len(parts))
    compute = torch.no_grad()(function)
    if threads <= 1 or torch.get_num_threads() > 1:
        return list(map(compute, parts))
    # A pool that is kept would not survive a fork. Asking torch applies its setting to a new thread
    with ThreadPoolExecutor(threads, initializer=torch.get_num_threads) as pool:
        return list(pool.map(compute, parts))
