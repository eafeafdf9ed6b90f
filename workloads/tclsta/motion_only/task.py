"""The task of the setting `streams=motion`."""

from __future__ import annotations

from neuro_engine.models import BuildOptions, build_classifier, find_backbone
from workloads.backbones import DEFAULT_MODEL, blame_setting
from workloads.settings import require
from workloads.tclsta.motion_only.model import MotionNetwork
from workloads.tclsta.settings import Settings
from workloads.tclsta.two_streams.model import MOTION_CHANNELS
from workloads.tclsta.two_streams.task import ClipClassifier


class MotionAlone(ClipClassifier[MotionNetwork]):
    """Trains a whole published network on the motion alone. It has no stages."""

    def __init__(self, settings: Settings, seed: int) -> None:
        name = settings.model
        with blame_setting("model"):
            spec = find_backbone(name)
        require(name != DEFAULT_MODEL, "setting 'streams': 'motion' needs a published network: set workload.model")
        require(
            not spec.input.fixed or spec.input.channels == MOTION_CHANNELS,
            f"setting 'model': {name!r} takes images, not motion; set workload.streams=both",
        )
        super().__init__(settings, seed)
        self.test_batch_size = settings.batch_size

    def create_model(self) -> MotionNetwork:
        """The whole network of the setting `model`."""
        s = self.settings
        classes = len(self.classes)
        options = BuildOptions(width=s.width, norm=s.norm, leak=self._leak, analog_input=self._flow)
        with blame_setting("size"):
            classifier = build_classifier(s.model, classes, in_channels=MOTION_CHANNELS, size=s.size, options=options)
        return MotionNetwork(classifier)

    def calibrate(self, model: MotionNetwork) -> None:
        """Load pretrained weights, and set the gains of all other layers."""
        with blame_setting("model"):
            model.initialize(self.calibration_inputs())
