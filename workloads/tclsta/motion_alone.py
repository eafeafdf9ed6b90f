"""A published network that classifies the motion stream alone, as papers on event cameras do. No heads are needed."""

from __future__ import annotations

from torch import Tensor

from neuro_engine import models
from neuro_engine.network import SpikingNetwork
from neurofed.errors import ConfigError
from workloads.settings import require
from workloads.tclsta.model import EVENT_CHANNELS, FRAME_CHANNELS
from workloads.tclsta.settings import Settings
from workloads.tclsta.task import ClipClassifier, Tclsta


class MotionNetwork(SpikingNetwork):
    """Layers with a readout that get the channels of motion only."""

    def forward(self, x: Tensor) -> Tensor:
        """Map the input (T, B, 3, S, S) to log-probabilities (B, K)."""
        return super().forward(x[:, :, FRAME_CHANNELS:].contiguous()).log_softmax(1)


class MotionAlone(ClipClassifier[MotionNetwork]):
    """The task of `streams=motion`. It has no stages."""

    def create_model(self) -> MotionNetwork:
        """The whole network of the setting `model`."""
        s = self.settings
        try:
            whole = models.build(
                s.model,
                classes=len(self.classes),
                channels=EVENT_CHANNELS,
                side=s.size,
                width=s.width,
                norm=s.norm,
                leak=self._leak,
                analog_input=self._flow,
            )
        except ValueError as error:
            raise ConfigError(f"setting 'size': {error}") from None
        return MotionNetwork(dict(whole.layers.items()))


def create_task(settings: Settings, seed: int) -> Tclsta | MotionAlone:
    """The task that the setting `streams` names."""
    if settings.streams == "both":
        require(settings.model != "transformer", "setting 'model': 'transformer' needs workload.streams=motion")
        return Tclsta(settings, seed)
    require(settings.model != "conv3", "setting 'streams': 'motion' needs a published network: set workload.model")
    return MotionAlone(settings, seed)
