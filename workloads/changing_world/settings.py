"""Settings and presets of the changing world."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from types import MappingProxyType
from typing import Annotated, Literal

from workloads.settings import Range


@dataclass(frozen=True, slots=True)
class Settings:
    """Settings for `--set workload.KEY=VALUE`. The defaults are those of the preset `small`."""

    rounds: Annotated[int, Range(1)] = 15
    """Number of federated rounds, unless the run sets another."""
    change: Literal["camera", "light", "classes"] = "camera"
    """`camera`: tilted and farther away. `light`: dim, noisy, and with glare from one side. `classes`: the last three
    tenths of the classes take the place of the others."""
    change_after: Annotated[int, Range(0)] = 10
    """The last round in the old world."""
    keep_old: bool = False
    """Whether the workers still have all images of the old world after the change."""
    folder: str = ""
    """A folder CLASS/FILE that exists on every machine. Empty means scikit-learn's handwritten digits."""
    size: Annotated[int, Range(8)] = 16
    """Rows and columns to which images are scaled, in pixels."""
    steps: Annotated[int, Range(1)] = 4
    """Number of time steps for which the network sees an image."""
    channels: Annotated[int, Range(1)] = 16
    """Channels of the first convolution. The second has twice as many, the third three times."""
    lr: Annotated[float, Range(0.0)] = 2e-3
    """Learning rate of Adam."""
    batch_size: Annotated[int, Range(1)] = 20
    """Number of images in a training batch."""
    local_epochs: Annotated[int, Range(1)] = 1
    """Number of passes over its images that a worker makes in each round."""


PRESETS: Mapping[str, Settings] = MappingProxyType(
    {"small": Settings(), "tiny": Settings(rounds=2, change_after=1, steps=2, channels=4, lr=1e-2)}
)
"""`small` is the default. `tiny` is for tests: it takes seconds and learns little."""
