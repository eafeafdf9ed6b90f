"""A user's network with its inputs."""

from collections.abc import Callable
from dataclasses import dataclass

import torch
from torch import Tensor, nn


def draw_events(shape: tuple[int, ...]) -> Tensor:
    """Spikes at a rate of 5 %."""
    return (torch.rand(shape) < 0.05).float()


def draw_signal(shape: tuple[int, ...]) -> Tensor:
    """The standardised values of a sensor."""
    return torch.randn(shape)


def draw_frames(shape: tuple[int, ...]) -> Tensor:
    """Numbers of events in each frame, as Tonic's `ToFrame` gives them."""
    return torch.poisson(torch.full(shape, 0.15))


@dataclass(frozen=True)
class UserNetwork:
    """A classifier that takes a batch (B, ...), and returns scores (B, classes).

    Attributes:
        name: a name for test ids and the rows of a benchmark.
        build: makes the module. It imports `library`.
        shape: of an example.
        classes: the number of scores.
        draw_values: draws inputs of a shape.
        library: the package of its neurons.
        has_time: whether an example's first axis is time, of any length.
        converts: whether it runs on the kernels.
    """

    name: str
    build: Callable[[], nn.Module]
    shape: tuple[int, ...]
    classes: int
    draw_values: Callable[[tuple[int, ...]], Tensor]
    library: str = "torch"
    has_time: bool = True
    converts: bool = True

    def draw(self, examples: int, max_steps: int | None = None) -> tuple[Tensor, Tensor]:
        """Inputs from torch's generator, and targets. `max_steps` shortens sequences, which makes a test quicker."""
        first, *others = self.shape
        first = min(first, max_steps) if self.has_time and max_steps else first
        return self.draw_values((examples, first, *others)), torch.arange(examples) % self.classes


def reset_neurons(module: nn.Module) -> None:
    """What a loop does before each batch, for neurons that keep their state, such as SpikingJelly's."""
    for part in module.modules():
        if callable(reset := getattr(part, "reset", None)):
            reset()
