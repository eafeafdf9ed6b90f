"""Numbers that a GPU computes and the host needs only at the end of a training step, such as the counts of a trace.

To read a number, the host waits until the GPU has done everything before it. So the numbers stay on the GPU, and one
copy brings all of them.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import islice
from typing import NamedTuple

import torch
from torch import Tensor

HostValues = tuple[int, ...]
ReadCallback = Callable[[Sequence[HostValues]], None]


class UnreadNumbers(NamedTuple):
    """Whole numbers on a GPU (N,), and the function that takes them as its only tuple."""

    numbers: Tensor
    use: ReadCallback


class DeferredReads:
    """Tensors that the host has not read yet, and the functions that wait for them."""

    def __init__(self) -> None:
        self._waiting: list[tuple[Sequence[Tensor], ReadCallback]] = []
        self._checked: list[tuple[Tensor, str]] = []

    def add(self, numbers: Sequence[Tensor], use: ReadCallback) -> None:
        """Call `use` with the values of `numbers`, which are integers, when they are read."""
        self._waiting.append((numbers, use))

    def require_finite(self, number: Tensor, message: str) -> None:
        """Let `read` raise a `ValueError` with the message unless the scalar is finite."""
        self._checked.append((number, message))

    def read(self, *scalars: Tensor | float) -> list[float]:
        """Read all numbers, and call the functions in the order in which they were added.

        Returns:
            The values of further scalars, which come with the same copy.
        """
        unread = [one for one in (self.take_checks(), self.take_counts()) if one]
        far = [x for x in scalars if isinstance(x, Tensor) and not x.is_cpu]
        if not unread and not far:
            return list(map(float, scalars))
        parts = [*(one.numbers for one in unread), *(x.reshape(1) for x in far)]
        values = iter(torch.cat([x.to(parts[0].device, torch.float64) for x in parts]).tolist())  # exact below 2^53
        for numbers, use in unread:
            use([tuple(map(int, islice(values, len(numbers))))])
        return [next(values) if any(x is one for one in far) else float(x) for x in scalars]

    def take_counts(self) -> UnreadNumbers | None:
        """Remove all that `add` has brought. Returns it as one tensor with one function; None if nothing waits."""
        waiting, self._waiting = self._waiting, []
        if not waiting:
            return None
        tensors = [x.flatten() for numbers, _ in waiting for x in numbers]
        callbacks = [([x.numel() for x in numbers], use) for numbers, use in waiting]

        def use_all(joined: Sequence[HostValues]) -> None:
            values = iter(joined[0])
            for sizes, use in callbacks:
                use([tuple(islice(values, size)) for size in sizes])

        return UnreadNumbers(torch.cat([x.to(tensors[0].device) for x in tensors]).to(torch.int64), use_all)

    def take_checks(self) -> UnreadNumbers | None:
        """The same for what `require_finite` has brought."""
        checked, self._checked = self._checked, []
        if not checked:
            return None
        numbers, messages = zip(*checked, strict=True)

        def raise_first(are_finite: Sequence[HostValues]) -> None:
            if not all(are_finite[0]):
                raise ValueError(messages[are_finite[0].index(0)])

        stacked = torch.stack([x.to(numbers[0].device) for x in numbers])
        return UnreadNumbers(stacked.isfinite().to(torch.int64), raise_first)
