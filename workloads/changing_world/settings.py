"""Settings and presets of the changing world."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from types import MappingProxyType
from typing import Annotated, Literal

from workloads.backbones import choose_width
from workloads.readers.fit import Fit
from workloads.settings import ClassificationSettings, Count, NonNegative, Range, Rounds
from workloads.training.footprint import estimate_image_classifier
from workloads.traits import Footprint


@dataclass(frozen=True, kw_only=True)
class Settings(ClassificationSettings):
    """Settings for `--set workload.KEY=VALUE`. The defaults are those of the preset `small`."""

    rounds: Rounds = 15
    lr: NonNegative = 2e-3
    augment: bool = False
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
    fit: Fit = "crop"
    """How an image becomes square. `crop` cuts off its ends, `pad` adds black bars, `stretch` distorts it."""
    steps: Count = 4
    """Number of time steps for which the network sees an image."""
    channels: Count = 16
    """Channels of the first convolution. The second has twice as many, the third three times."""

    def estimate_footprint(self) -> Footprint:
        width = choose_width("conv3", self.channels)
        return estimate_image_classifier("conv3", width, self.size, self.steps, digits=not self.folder)


PRESETS: Mapping[str, Settings] = MappingProxyType(
    {"small": Settings(), "tiny": Settings(rounds=2, change_after=1, steps=2, channels=4, lr=1e-2)}
)
"""`small` is the default. `tiny` is for tests: it takes seconds and learns little."""
