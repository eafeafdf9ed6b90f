"""The task of image classification."""

from __future__ import annotations

import numpy as np
import torch

from neuro_engine.models import BuildOptions, Classifier, InputSpec, build_classifier, find_backbone, prepare_input
from workloads.backbones import blame_setting, choose_channels, choose_width
from workloads.data.dataset import Labelled, Splits
from workloads.data.distortion import distort, normalize_contrast
from workloads.data.transforms import MIN_STD, Pixels, as_tensor, augment, encode
from workloads.dataset_task import ClassificationTask
from workloads.image_classification.datasets import generate_calibration_images, load_images
from workloads.image_classification.inference import choose_samples, describe_file_input, draw_samples
from workloads.image_classification.settings import Settings
from workloads.own_data import OwnData
from workloads.prediction import FileInput
from workloads.samples import Sample
from workloads.settings import require
from workloads.task import Loss, RoundContext, SumsMethod
from workloads.training.balancing import create_cross_entropy
from workloads.training.last_sums import create_readout_sums

_TEST_FRAMES = 200
"""Number of images in a test batch times time steps. It limits the memory."""
_MAX_SHORTCUTS = 16
"""Residual blocks can add up the spikes of several neurons before the readout."""


class ImageClassification(ClassificationTask[Settings, Classifier]):
    """Classifies images."""

    def __init__(self, settings: Settings, seed: int) -> None:
        super().__init__(settings, seed)
        self.test_batch_size = max(1, _TEST_FRAMES // settings.steps)
        with blame_setting("model"):
            require(
                not (find_backbone(settings.model).input.fixed and settings.local_contrast),
                f"setting 'local_contrast': the model {settings.model!r} scales its input itself; set "
                "workload.local_contrast=false",
            )

    @property
    def input_spec(self) -> InputSpec:
        """How images are scaled for the network."""
        return find_backbone(self.settings.model).input

    @property
    def build_options(self) -> BuildOptions:
        """The network's width, norm and neurons."""
        s = self.settings
        return BuildOptions(width=choose_width(s.model, s.channels, s.width), norm=s.norm, leak=s.leak)

    @property
    def max_spikes(self) -> int:
        """Most spikes of a neuron in one time step."""
        return 1

    def datasets(self, own: OwnData | None) -> Splits[Labelled]:
        """A worker's private images, those in the setting `folder`, or handwritten digits."""
        return load_images(self.settings, own, self.classes if own else ())

    def encode(self, arrays: Pixels | torch.Tensor, rng: np.random.Generator | None = None) -> torch.Tensor:
        """Scale images (B, S, S, 3) as the network needs them, and repeat them in each time step."""
        s = self.settings
        if rng and s.augment:
            mirror = s.mirror and s.data != "digits"
            arrays = (distort if s.distort else augment)(np.asarray(arrays), rng, mirror=mirror)
        spec = self.input_spec
        if spec.fixed:
            images = prepare_input(as_tensor(arrays).movedim(3, 1) / 255, spec)
        elif s.local_contrast:
            images = normalize_contrast(as_tensor(arrays).movedim(3, 1).contiguous().float())
        else:
            return encode(arrays, s.steps)
        return images.expand(s.steps, *images.shape)

    def create_model(self) -> Classifier:
        """The network of the setting `model`."""
        s, channels = self.settings, choose_channels(self.settings.model, usual=3)
        options = self.build_options
        with blame_setting("size"):
            return build_classifier(s.model, len(self.classes), in_channels=channels, size=s.size, options=options)

    def create_loss(self, model: Classifier, context: RoundContext) -> Loss:
        """The training loss, with the setting `label_smoothing`."""
        if smoothing := self.settings.label_smoothing:
            return create_cross_entropy(smoothing)
        return super().create_loss(model, context)

    def calibrate(self, model: Classifier) -> None:
        """Load pretrained weights, and set the gains of all other layers on generated images."""
        with blame_setting("model"):
            model.initialize(self.encode(generate_calibration_images(self.seed, self.settings.size)))

    def sums(self) -> SumsMethod[Classifier] | None:
        """The last sums, with the setting `last_sums`."""
        if not self.settings.last_sums:
            return None
        return create_readout_sums(self, self.settings.steps, _MAX_SHORTCUTS * self.max_spikes)

    def samples(self, model: Classifier) -> list[Sample]:
        """A few test images, with the predicted class and the true one."""
        examples = self.data.test.read(choose_samples(len(self.data.test)))
        return draw_samples(self.describe_predictions(model, examples), [image for image, _ in examples])

    def file_input(self) -> FileInput:
        return describe_file_input(self.settings, self.classes, self.encode, self._describe_scaling())

    def _describe_scaling(self) -> str:
        spec = self.input_spec
        if spec.fixed:
            scaled = f", minus {spec.mean}, divided by {spec.std}" if spec.mean else ""
            return f"{'grey' if spec.channels == 1 else 'RGB'} from 0 to 1{scaled}"
        if self.settings.local_contrast:
            return "RGB from 0 to 255 after workloads.data.distortion.normalize_contrast"
        return f"RGB from 0 to 255, minus its mean, divided by its standard deviation or at least {MIN_STD:g}"
