"""Records which tensor of a network each tensor of its converted form was made from, so that weights can go back."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import NamedTuple

import torch
from torch import Tensor


class _Link(NamedTuple):
    converted: Tensor
    source: Tensor
    invert: Callable[[Tensor], Tensor] | None


class WeightLinks:
    """The links of one conversion. The source of a link may be the converted tensor of an earlier one."""

    def __init__(self) -> None:
        self._links: dict[int, _Link] = {}

    def add(self, converted: Tensor, source: Tensor, invert: Callable[[Tensor], Tensor] | None) -> None:
        """Store a link. It replaces an earlier one of the same converted tensor."""
        self._links[id(converted)] = _Link(converted, source, invert)

    def add_change(self, converted: Tensor, undo: Callable[[Tensor], Tensor]) -> None:
        """Store that a linked tensor has changed in place."""
        _, source, invert = self._links[id(converted)]
        self.add(converted, source, lambda values: invert(undo(values)) if invert else undo(values))

    def find_source(self, converted: Tensor) -> Tensor | None:
        """The tensor at the end of the links, or a view of it. None if the converter has made the tensor itself."""
        chain = list(self._follow(converted))
        return chain[-1].source if chain else None

    @torch.no_grad()
    def invert(self, converted: Tensor, values: Tensor) -> Tensor:
        """The values of the source for which a converted tensor has `values`."""
        for link in self._follow(converted):
            values = (link.invert(values) if link.invert else values).reshape(link.source.shape)
        return values

    def _follow(self, tensor: Tensor) -> Iterator[_Link]:
        while link := self._links.get(id(tensor)):
            yield link
            tensor = link.source


_RECORDING: ContextVar[WeightLinks | None] = ContextVar("weight_links", default=None)


@contextmanager
def record_links() -> Iterator[WeightLinks]:
    """Context manager: collects the links of the conversions in it."""
    token = _RECORDING.set(links := WeightLinks())
    try:
        yield links
    finally:
        _RECORDING.reset(token)


def link_weights(converted: Tensor, source: Tensor, invert: Callable[[Tensor], Tensor] | None = None) -> None:
    """Note that `converted` was made from `source`. `invert` computes the source's values; None if they are equal."""
    if (links := _RECORDING.get()) is not None:
        links.add(converted, source, invert)


def link_change(converted: Tensor, undo: Callable[[Tensor], Tensor]) -> None:
    """Note that a linked tensor has changed in place. `undo` computes its values before the change."""
    if (links := _RECORDING.get()) is not None:
        links.add_change(converted, undo)
