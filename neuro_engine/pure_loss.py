"""A loss that a GPU can compute together with the network, in one CUDA graph."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from torch import Tensor


def _list_nothing(_targets: Tensor) -> Sequence[Tensor]:
    return ()


@dataclass(frozen=True, slots=True)
class PureLoss:
    """A loss whose value depends on nothing but its arguments. It is called as any loss, with outputs and targets.

    Attributes:
        compute: takes the outputs, the targets and the further arguments, which are all on one device. Equal functions
            share their graph, so do not make a new closure for each round.
        list_arguments: the host makes the further arguments with it, from the targets of a batch.
    """

    compute: Callable[..., Tensor]
    list_arguments: Callable[[Tensor], Sequence[Tensor]] = _list_nothing

    def __call__(self, outputs: Tensor, targets: Tensor) -> Tensor:
        """The loss of a batch."""
        return self.compute(outputs, targets, *(x.to(outputs.device) for x in self.list_arguments(targets)))
