"""The calls of CUDA that capture work as a graph. Tests without a GPU replace this class, and nothing else."""

from __future__ import annotations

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

    @contextmanager
    def capturing(self) -> Iterator[Callable[[], None]]:
        """Context manager: work is captured instead of done. Gives the function that does it, on the same memory."""
        graph = torch.cuda.CUDAGraph()
        with (
            torch.cuda.device(self._device),
            torch.cuda.stream(self._stream),  # torch does not leave the stream after a capture that failed
            # Other threads may use the GPU meanwhile, to evaluate or to predict
            torch.cuda.graph(graph, self._pool, self._stream, capture_error_mode="thread_local"),
        ):
            yield graph.replay
