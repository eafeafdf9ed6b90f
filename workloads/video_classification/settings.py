"""Settings and presets of the video classification workload."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from types import MappingProxyType
from typing import Annotated

from workloads.backbones import choose_width
from workloads.readers.fit import Fit
from workloads.settings import ClassificationSettings, Count, Epochs, NonNegative, Range
from workloads.tclsta import settings as tclsta
from workloads.training.footprint import BYTES_PER_LABEL, count_network
from workloads.traits import Footprint

KEPT_CLIP_BYTES = 16 << 20
"""Most memory for the generated clips of one split that a process keeps between rounds."""


@dataclass(frozen=True, kw_only=True)
class Settings(ClassificationSettings):
    """Settings for `--set workload.KEY=VALUE`. The defaults are those of the preset `small`."""

    local_epochs: Epochs = 2
    batch_size: Count = 10
    lr: NonNegative = 5e-3
    train_clips: Count = 1200
    """Number of training clips in the whole federation."""
    test_clips: Count = 480
    """Number of test clips."""
    frames: Annotated[int, Range(2)] = 8
    """Number of frames of a clip, which is the number of time steps of the network."""
    size: Annotated[int, Range(16)] = 24
    """Rows and columns of a frame, in pixels."""
    fit: Fit = "stretch"
    """How a frame of a video becomes square. `crop` cuts off its ends, `pad` adds black bars, `stretch` distorts."""
    channels: Count = 16
    """Channels of the first convolution; the second has two times as many, the third three times."""
    carry_state: bool = True
    """Whether membranes keep their state from frame to frame; false sets every leak to 0."""
    leak: Annotated[float, Range(0.0, 1.0)] = 0.5
    """Fraction of a membrane's potential that is left after one frame."""

    @property
    def clip_bytes(self) -> int:
        """Size of one clip, in float32."""
        return 4 * self.frames * self.size**2

    def estimate_footprint(self) -> Footprint:
        parameters, activations = count_network("conv3", choose_width("conv3", self.channels), self.size)
        data_bytes = BYTES_PER_LABEL * (self.train_clips + self.test_clips)
        data_bytes += min(KEPT_CLIP_BYTES, self.test_clips * self.clip_bytes)
        return Footprint(parameters, self.frames * activations, data_bytes, self.train_clips, calibration_examples=48)


PRESETS: Mapping[str, Settings | tclsta.Settings] = MappingProxyType(
    {
        "small": Settings(),
        "tiny": Settings(
            rounds=2, train_clips=120, test_clips=48, frames=4, size=16, channels=4, lr=1e-2, batch_size=8
        ),
        "full": tclsta.PRESETS["small"],
    }
)
"""`small` reaches an accuracy of about 0.9 in ten rounds, a minute on one core. `tiny` is for tests: it takes seconds
and learns little. `full` is another network with other settings: the two streams of `workloads.tclsta`."""
