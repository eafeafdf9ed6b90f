"""The whole network of a prediction: a frozen backbone, and the layers that a run has trained."""

from __future__ import annotations

from typing import Generic, Self, TypeVar

from torch import nn

from neuro_engine.built_in import mark_workload_module
from neuro_engine.network import SpikingNetwork

T = TypeVar("T", bound=SpikingNetwork)


@mark_workload_module
class WithBackbone(SpikingNetwork, Generic[T]):
    """Shares the layers of the trained part, so that a trace counts the work of both. It starts in that part's mode.

    Args:
        backbone: the frozen layers; None if the features need no network.
        trained: the run's model.
    """

    def __init__(self, backbone: nn.Module | None, trained: T) -> None:
        super().__init__({**({} if backbone is None else {"backbone": backbone}), **dict(trained.layers)})
        self._trained = (trained,)  # in a tuple, so that no tensor is in `state_dict` twice
        self.train(trained.training)

    @property
    def trained(self) -> T:
        """The run's model, which takes features."""
        return self._trained[0]

    def train(self, mode: bool = True) -> Self:
        """Set the mode of the trained part too."""
        self.trained.train(mode)
        return super().train(mode)
