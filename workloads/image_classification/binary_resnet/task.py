"""Image classification with `spiking_resnet18`."""

from __future__ import annotations

from typing import Any

from torch.optim import Optimizer

from neuro_engine.models import BuildOptions, Classifier, InputSpec, prepare_input
from neuro_engine.models.pretrained.calibration_images import CALIBRATION_IMAGES, make_calibration_images
from workloads.backbone_constants import RANDOM_WEIGHTS
from workloads.backbones import blame_setting
from workloads.image_classification.binary_resnet.model import convert_weights, measure_statistics, scale_random_weights
from workloads.image_classification.binary_resnet.two_stages import build_two_stage_classifier
from workloads.image_classification.binary_resnet.weights import open_weights
from workloads.image_classification.task import ImageClassification
from workloads.task import RoundContext
from workloads.training.optimizers import create_optimizer

_IMAGENET_INPUT = InputSpec(3, 224, (0.485, 0.456, 0.406), (0.229, 0.224, 0.225))
READOUT_LR_FACTOR = 5.0
"""The readout begins with random weights, and its inputs are rates below 1."""


class BinaryResNetClassification(ImageClassification):
    """Trains all layers of the network, with batch norms, from pretrained or random weights."""

    @property
    def input_spec(self) -> InputSpec:
        """The scaling of ImageNet, also for random weights."""
        return _IMAGENET_INPUT

    @property
    def build_options(self) -> BuildOptions:
        """With a soft reset, a neuron's rate follows its current as a ReLU does.

        The gradient flows through the reset. Otherwise it would credit a current with all later spikes of its neuron.
        """
        s = self.settings
        return BuildOptions(width=s.width, norm="batch", leak=s.leak, reset="soft", detach_reset=False)

    def create_model(self) -> Classifier:
        """The network of the setting `head`."""
        if self.settings.head == "last-stage":
            return super().create_model()
        return build_two_stage_classifier(len(self.classes), self.settings.size, self.build_options)

    def calibrate(self, model: Classifier) -> None:
        """Set the first weights, and the statistics of the batch norms on photos that are nobody's data."""
        s = self.settings
        images = prepare_input(make_calibration_images(CALIBRATION_IMAGES, s.size), self.input_spec)
        if s.weights == RANDOM_WEIGHTS:
            scale_random_weights(model)
        else:
            source = open_weights(s)
            with blame_setting("weights"):
                convert_weights(model, source, images, s.steps)
        measure_statistics(model, images.expand(s.steps, *images.shape))

    def create_optimizer(self, model: Classifier, context: RoundContext) -> Optimizer:
        """The optimizer of the settings. The readout takes larger steps."""
        lr = self.settings.lr_in_round(context.round_number)
        *hidden, readout = model.layers.values()
        groups: list[dict[str, Any]] = [
            {"params": [parameter for layer in hidden for parameter in layer.parameters()]},
            {"params": readout.parameters(), "lr": lr * READOUT_LR_FACTOR},
        ]
        return create_optimizer(groups, self.settings, lr)
