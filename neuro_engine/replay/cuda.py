"""The calls of CUDA that capture work as a graph. Tests without a GPU replace this class, and nothing else."""

from __future__ import annotations

import gc
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import torch


class Capturer:
    """Captures graphs that share their memory. They must be replayed in the order of their capture."""

    def __init__(self, device: torch.device) -> None:
        self._device, self._stream = device, torch.cuda.Stream(device)
        self._pool = torch.cuda.graph_pool_handle()

    @contextmanager
    def warming_up(self) -> Iterator[None]:
        """Context manager: work runs on the stream of the captures, so that libraries prepare what they need there."""
        torch.cuda.synchronize(self._device)
        torch.cuda.empty_cache()  # one stream cannot use the free memory of another
        try:
            with torch.cuda.stream(self._stream):
                yield
        finally:
            torch.cuda.synchronize(self._device)
            torch.cuda.empty_cache()  # nor can a graph

    @contextmanager
    def capturing(self) -> Iterator[Callable[[], None]]:
        """Context manager: work is captured instead of done. Gives the function that does it, on the same memory.

        It does not wait for the GPU or free any memory, as `torch.cuda.graph` would, because each round captures.
        """
        graph = torch.cuda.CUDAGraph()
        with torch.cuda.device(self._device), torch.cuda.stream(self._stream), _without_garbage_collection():
            # Other threads may use the GPU meanwhile, to evaluate or to predict
            graph.capture_begin(self._pool, capture_error_mode="thread_local")
            try:
                yield graph.replay
            finally:
                graph.capture_end()


@contextmanager
def _without_garbage_collection() -> Iterator[None]:
    """CUDA forbids destroying an earlier graph during a capture."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()
