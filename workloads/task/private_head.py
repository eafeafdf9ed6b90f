"""What a task hands in if `--privacy dp-examples` can train it."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Generic, TypeVar

from neurofed.errors import ConfigError
from neurofed.options.compatibility import EXAMPLE_PRIVACY

if TYPE_CHECKING:
    from neuro_engine.trace import Trace
    from workloads.own_data import OwnData
    from workloads.pretrained.private.head import PrivateHead, Release
    from workloads.pretrained.private.sums import PrivateExamples

M = TypeVar("M")


@dataclass(frozen=True, slots=True)
class PrivateHeadMethod(Generic[M]):
    """Connects a model of the type `M` with a linear head on fixed features. NeuroFed clips, adds noise and accounts.

    Attributes:
        read_examples: the features of a worker's training examples. The guarantee holds only if no example's features
            depend on another example.
        make_public_examples: a batch of nobody's examples, which stand in for the cost. It also returns what a
            backbone has done for some of them, or None.
        start: calls `PrivateHead.start` with public estimates of the features, which the calibrated model may hold.
        load: makes the model compute the head.
    """

    read_examples: Callable[[OwnData], PrivateExamples]
    make_public_examples: Callable[[], tuple[PrivateExamples, Trace | None]]
    start: Callable[[M, Release], PrivateHead]
    load: Callable[[M, PrivateHead], None]


def require_private_head(method: PrivateHeadMethod[M] | None) -> PrivateHeadMethod[M]:
    """The result of a task's `private_head`. Raises `ConfigError` if there is none."""
    if method is None:
        raise ConfigError(f"--privacy {EXAMPLE_PRIVACY} cannot train this workload: give its task `private_head`")
    return method
