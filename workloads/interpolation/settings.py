"""Settings and presets of the interpolation workload."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from types import MappingProxyType
from typing import Annotated, ClassVar, Literal

from workloads.own_data import Layout
from workloads.settings import Range, Rounds
from workloads.traits import Footprint


@dataclass(frozen=True, slots=True)
class Settings:
    """Settings for `--set workload.KEY=VALUE`. The defaults are those of the preset `small`."""

    enlarges_images: ClassVar[bool] = True
    takes: ClassVar[Layout] = Layout(("images",), by_class=False)
    """Workers may bring photos, in any folders."""

    rounds: Rounds = 1
    """Number of federated rounds. One is enough: more rounds do not change the statistics."""
    data: Literal["leaves", "own"] = "leaves"
    """`leaves`: generated images. `own`: each worker's own photos (`--data`)."""
    images: Annotated[int, Range(1)] = 40
    """Number of private images of the whole federation. With own photos, the workers use all that they have."""
    test_images: Annotated[int, Range(1)] = 4
    """Number of test images. With own photos, the largest number."""
    size: Annotated[int, Range(16, 512)] = 96
    """Rows and columns of an image, or of the part of a photo that is used. Rounded down to a multiple of `factor`."""
    factor: Annotated[int, Range(2, 4)] = 2
    """Factor of the interpolation: every `factor`-th pixel of a row and of a column is known."""
    passes: Annotated[int, Range(1, 20)] = 3
    """Number of passes of the solver. The first pass does not use the dictionaries."""
    private_scores: bool = True
    """Whether workers also interpolate their own images and report the sum of the squared errors."""
    dp_noise: Annotated[float, Range(0.0, 1e6)] = 0.0
    """Standard deviation of the Gaussian noise on a worker's statistics, relative to the largest effect of one image. 0
    adds no noise. With few images, the noise drowns the statistics. It protects only the weights: a worker's classes
    and number of patches are public. The counted operations depend on the images too, so add `--no-trace`."""

    def estimate_footprint(self) -> Footprint:
        if self.data == "own":
            return Footprint(train_examples=1)  # a batch is one photo
        pixels = self.size**2
        return Footprint(activations=pixels, data_bytes=self.test_images * pixels, train_examples=self.images)


PRESETS: Mapping[str, Settings] = MappingProxyType(
    {"small": Settings(), "tiny": Settings(images=10, test_images=1, size=48, passes=2)}
)
"""`small` takes a minute on one core. `tiny` is for tests and takes seconds."""
