"""The frozen streams that the setting `frozen_backbone` chooses: those of the preset `pretrained`, or X-CLIP."""

from __future__ import annotations

from functools import cached_property
from typing import Final, Protocol

import torch
from torch import Tensor

from neuro_engine.models.pretrained.xclip.spiking import SpikingTower
from neuro_engine.network import SpikingNetwork
from neurofed import metrics
from workloads.pretrained import frozen
from workloads.pretrained.xclip import is_xclip, open_tower
from workloads.readers.clips.joint import FrameReader
from workloads.readers.clips.views import LEVELS
from workloads.tclsta.pretrained.extractor import FeatureExtractor
from workloads.tclsta.settings import Settings

_TOKEN_RANGE: Final = 8.0
"""The span of a class token's stored values, in standard deviations. Few channels lie outside."""


class FrozenStreams(Protocol):
    """Turns a clip into summaries, which the linear heads read. Weights are loaded when they are first needed."""

    @property
    def key(self) -> str:
        """Names all that `summarise` depends on, for caches."""

    @property
    def summary_sizes(self) -> dict[str, int]:
        """The number of features of each summary, by its name."""

    @property
    def network(self) -> SpikingNetwork | None:
        """What the chip computes, as the layer `backbone`."""

    @property
    def tolerance(self) -> float:
        """See `TensorInput`."""

    def summarise(self, clips: Tensor) -> Tensor:
        """The bytes of all summaries (B, F), for the vectors of `JointReader.frames`."""

    def count_host_work(self) -> dict[str, float]:
        """Metrics with the host's work for one clip."""


class FlowStreams(FeatureExtractor):
    """The `FrozenStreams` of the preset `pretrained`: single frames, and the optical flow."""

    tolerance = 0.01

    @property
    def summary_sizes(self) -> dict[str, int]:
        return dict(zip(self.layout.summaries, self.layout.summary_sizes, strict=True))

    @property
    def network(self) -> SpikingNetwork | None:
        return self.backbone.network if self.backbone else None

    def count_host_work(self) -> dict[str, float]:
        return {metrics.HOST_FLOW_PIXELS: float(self.reader.flow_pixels)}


class XclipStream:
    """X-CLIP as `FrozenStreams`. Its one summary is the mean of the frames' class tokens."""

    tolerance = 0.05  # twelve blocks round their inputs to spikes, which magnifies the last bits of the host's floats

    def __init__(self, settings: Settings, reader: FrameReader) -> None:
        self._settings = settings
        self._reader = reader

    @cached_property
    def _digest(self) -> str:
        return frozen.find_digest(self._settings, "frozen_backbone")

    @cached_property
    def _tower(self) -> SpikingTower:
        return SpikingTower(open_tower(self._digest, "frozen_backbone"))

    @property
    def key(self) -> str:
        return f"mean class token {_TOKEN_RANGE} {self._digest}"

    @property
    def summary_sizes(self) -> dict[str, int]:
        return {"actions": self._tower.converted.layout.width}

    @cached_property
    def network(self) -> SpikingNetwork:
        return SpikingNetwork({"backbone": self._tower}).eval()

    def summarise(self, clips: Tensor) -> Tensor:
        frames = clips.reshape(-1, *self._reader.shape)
        # One by one, because torch rounds differently in another batch, and features are cached
        tokens = torch.cat([self._tower(clip).mean(1) for clip in frames.split(1)])
        return ((0.5 + tokens / _TOKEN_RANGE).clamp(0, 1) * LEVELS).round().byte()

    def count_host_work(self) -> dict[str, float]:
        macs = self._tower.converted.layout.count_host_macs(self._reader.frames)
        return {f"{metrics.HOST_MACS}/inference": float(macs)}


def create_streams(settings: Settings) -> FrozenStreams:
    """The frozen streams of a task."""
    if is_xclip(settings.frozen_backbone):
        return XclipStream(settings, FrameReader())
    return FlowStreams(settings.frozen_streams)
