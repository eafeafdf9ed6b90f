"""A published network that classifies the motion stream alone, as papers on event cameras do. No heads are needed."""

from __future__ import annotations

from torch import Tensor

from neuro_engine.models import BuildOptions, Classifier, build_classifier, find_backbone, prepare_input
from neuro_engine.network import SpikingNetwork
from workloads.backbones import DEFAULT_MODEL, blame_setting
from workloads.settings import require
from workloads.tclsta.event_camera.task import EventClassifier
from workloads.tclsta.fine_tuned.task import MotionTask
from workloads.tclsta.fused.task import FusedTask
from workloads.tclsta.pretrained.task import PretrainedTclsta
from workloads.tclsta.settings import Settings
from workloads.tclsta.two_streams.model import MOTION_CHANNELS, split_streams
from workloads.tclsta.two_streams.task import ClipClassifier, Tclsta


class MotionNetwork(SpikingNetwork):
    """The layers of a classifier, which get the channels of motion only."""

    def __init__(self, classifier: Classifier) -> None:
        super().__init__(dict(classifier.layers.items()))
        self._input, self._initialize = classifier.backbone.spec.input, classifier.initialize

    def forward(self, x: Tensor) -> Tensor:
        """Map the input (T, B, 3, S, S) to log-probabilities (B, K)."""
        return super().forward(self._select_motion(x)).log_softmax(1)

    def initialize(self, x: Tensor) -> None:
        self._initialize(self._select_motion(x))

    def _select_motion(self, x: Tensor) -> Tensor:
        return prepare_input(split_streams(x)[1], self._input)


class MotionAlone(ClipClassifier[MotionNetwork]):
    """The task of `streams=motion`. It has no stages."""

    def create_model(self) -> MotionNetwork:
        """The whole network of the setting `model`."""
        s, classes = self.settings, len(self.classes)
        options = BuildOptions(width=s.width, norm=s.norm, leak=self._leak, analog_input=self._flow)
        with blame_setting("size"):
            classifier = build_classifier(s.model, classes, in_channels=MOTION_CHANNELS, size=s.size, options=options)
        return MotionNetwork(classifier)

    def calibrate(self, model: MotionNetwork) -> None:
        """Load pretrained weights, and set the gains of all other layers."""
        with blame_setting("model"):
            model.initialize(self.calibration_inputs())


def create_task(
    settings: Settings, seed: int
) -> Tclsta | MotionAlone | PretrainedTclsta | EventClassifier | MotionTask:
    """The task that the settings name."""
    if settings.frozen_backbone:
        return FusedTask(settings, seed)
    if settings.fine_tune:
        return MotionTask(settings, seed)
    if settings.backbone:
        return PretrainedTclsta(settings, seed)
    if settings.streams == "events":
        return EventClassifier(settings, seed)
    with blame_setting("model"):
        name, spec = settings.model, find_backbone(settings.model)
    if settings.streams == "both":
        require(bool(spec.layers), f"setting 'model': {name!r} needs workload.streams=motion")
        return Tclsta(settings, seed)
    require(name != DEFAULT_MODEL, "setting 'streams': 'motion' needs a published network: set workload.model")
    require(
        not spec.input.fixed or spec.input.channels == MOTION_CHANNELS,
        f"setting 'model': {name!r} takes images, not motion; set workload.streams=both",
    )
    return MotionAlone(settings, seed)
