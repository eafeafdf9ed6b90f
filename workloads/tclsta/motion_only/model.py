"""A published network that classifies the motion stream alone, as papers on event cameras do. No heads are needed."""

from __future__ import annotations

from torch import Tensor

from neuro_engine.built_in import mark_workload_module
from neuro_engine.models import Classifier, prepare_input
from neuro_engine.network import SpikingNetwork
from workloads.tclsta.two_streams.model import split_streams


@mark_workload_module
class MotionNetwork(SpikingNetwork):
    """The layers of a classifier, which get the channels of motion only."""

    def __init__(self, classifier: Classifier) -> None:
        super().__init__(dict(classifier.layers.items()))
        self._input = classifier.backbone.spec.input
        self._initialize = classifier.initialize

    def forward(self, x: Tensor) -> Tensor:
        """Map the input (T, B, 3, S, S) to log-probabilities (B, K)."""
        return super().forward(self._select_motion(x)).log_softmax(1)

    def initialize(self, x: Tensor) -> None:
        self._initialize(self._select_motion(x))

    def _select_motion(self, x: Tensor) -> Tensor:
        return prepare_input(split_streams(x)[1], self._input)
