"""The federated task: trains a spiking one-step student, and optionally a discriminator, on each worker's images."""

from __future__ import annotations

import hashlib
import math
from collections.abc import Iterator, Mapping
from dataclasses import replace
from functools import cached_property
from pathlib import Path
from typing import Any

import numpy as np
import numpy.typing as npt
import torch
from torch import Tensor, nn

from neuro_engine.regularisation import rate_penalty
from neurofed import metrics
from neurofed.errors import ConfigError
from workloads.base import Batch
from workloads.optimizers import follow
from workloads.own_data import KINDS, OwnData
from workloads.parameters import load_state
from workloads.prediction import FileAnswer
from workloads.prediction.capture import capture_file
from workloads.samples import Sample
from workloads.settings import data_folder, require
from workloads.super_resolution.datasets import Examples, OwnPhotos, Source
from workloads.super_resolution.diffusion import sample
from workloads.super_resolution.inference import (
    Enlarge,
    Progress,
    enlarge_image,
    ignore_progress,
    suppress_grain,
    upscale_file,
)
from workloads.super_resolution.losses import DistillationTargets, LossWeights, total_loss
from workloads.super_resolution.model import Student, student_input
from workloads.super_resolution.networks.denoiser import Teacher
from workloads.super_resolution.networks.discriminator import ADAM_BETAS, Discriminator
from workloads.super_resolution.networks.upsampling import UPSAMPLERS, Upsampler, upsample_bicubic
from workloads.super_resolution.pairs import EvaluationPair
from workloads.super_resolution.photo_student import PhotoStudent, load_student
from workloads.super_resolution.photos.images import generate_leaves
from workloads.super_resolution.photos.patches import downsample_bicubic, make_latent_pairs, random_crops
from workloads.super_resolution.plots import plot_comparison
from workloads.super_resolution.pretrained import resolve_path
from workloads.super_resolution.quality import mean_scores, score_image
from workloads.super_resolution.settings import Settings
from workloads.super_resolution.teacher import load_teacher

PSNR, QUALITY = "psnr-db", "quality"
"""Names of the mean scores on the test images: `psnr-db`, and `quality/NAME` for all others. Scores of
bicubic and of the teacher end with `/bicubic` and `/teacher`."""
GAIN = "psnr-db/gain"
"""Our PSNR minus that of bicubic, in dB."""
# Each stream of random numbers has a number of its own after the seed, so that no two streams are the same.
_CALIBRATION, _LOSS = 421, 423
_CALIBRATION_LEAF, _CALIBRATION_PATCHES, _CALIBRATION_SIZE = 20_000, 16, 64
_SAMPLES = 6


class SuperResolution:
    """Trains a student; satisfies `workloads.base.FederatedTask` and `workloads.own_data.TakesOwnData`.

    With data `own` it has no images until `use_own_data` is called, but its model can be built and calibrated.

    The start of a pass sets the random generator and the round for the losses. All passes of a round therefore start
    before its first step, and passes of different rounds must not overlap.
    """

    def __init__(self, settings: Settings, seed: int) -> None:
        self._settings, self._seed = settings, seed
        self._source: Examples = Source(settings, seed)
        if settings.data == "own":
            data_folder(settings.folder, settings.data, used=False)
            self.use_own_data(OwnData(Path(), ()))
        self._generator = torch.Generator()
        self._round = 1
        self._model: Student | None = None
        self._peers_of: dict[bytes, dict[str, dict[str, float]]] = {}
        s = settings
        self._terms = LossWeights(
            s.regression, s.truth, s.distillation, s.adversarial, reference=s.reference, time_aware=s.time_aware
        )

    @cached_property
    def teacher(self) -> Teacher:
        """The frozen teacher. It is not part of the model."""
        return load_teacher(resolve_path(self._settings.teacher, "teacher") if self._settings.teacher else None)

    @property
    def epochs(self) -> int:
        """Number of passes over its partition that a worker makes in each round."""
        return self._settings.local_epochs

    @property
    def precision(self) -> str:
        """Number format in which workers train."""
        return self._settings.precision

    def use_own_data(self, own: OwnData) -> None:
        """Train and evaluate on these photos."""
        self._source = OwnPhotos(self._settings, self._seed, own)

    def build_model(self) -> Student:
        """Build the initial model, the same at every call. Torch's random generator does not change."""
        s, channels = self._settings, self.teacher.feature_channels
        with torch.random.fork_rng(devices=[]):
            torch.manual_seed(self._seed)
            hints = (channels[0], channels[2]) if s.hints else None
            student = PhotoStudent(s.width, s.blocks, s.steps) if s.blocks else Student(s.width, None, hints)
            if s.adversarial:
                student.discriminator = Discriminator(channels, s.time_aware)
        student.watch = self._watch
        return student

    def calibrate(self, model: nn.Module) -> None:
        """Load the setting `student`, or set the gains on generated images that belong to no partition."""
        assert isinstance(model, Student)
        if self._settings.student:
            start = load_student(resolve_path(self._settings.student, "student"))
            for key in ("width", "blocks"):
                its, ours = start.shape[key], getattr(self._settings, key)
                require(its == ours, f"setting {key!r}: expected {its}, as in the setting 'student', got {ours}")
            model.unet.load_state_dict(start.unet.state_dict())
            return
        rng = np.random.default_rng([self._seed, _CALIBRATION])
        levels = [generate_leaves(self._seed, _CALIBRATION_LEAF, 2 * _CALIBRATION_SIZE)]
        _, y = make_latent_pairs(random_crops(levels, _CALIBRATION_PATCHES, _CALIBRATION_SIZE, rng), downsample_bicubic)
        noise = torch.randn(y.shape, generator=torch.Generator().manual_seed(self._seed))
        model.unet.calibrate(model.encode_input(student_input(noise, y, self._settings.steps))[0])

    def partition_sizes(self, partitions: int) -> list[int]:
        """Number of patches in each partition. Errors are as in `Source.sizes`."""
        return self._source.sizes(partitions)

    def batches_in_pass(self, partition: int, partitions: int) -> int:
        """Number of batches that `train_batches` returns. It returns fewer if photos cannot be read."""
        return math.ceil(self.partition_sizes(partitions)[partition] / self._settings.batch_size)

    def train_batches(self, partition: int, partitions: int, round_number: int, epoch: int) -> Iterator[Batch]:
        """One pass over a partition. The order depends only on the seed and the four arguments.

        Targets are (B, 4, 48, h, w): the teacher's result, the original, y and x_T.
        """
        self._round = round_number
        seeds = np.random.SeedSequence([self._seed, _LOSS, partition, round_number, epoch])
        self._generator.manual_seed(int(seeds.generate_state(1)[0]))
        for some, y in self._source.batches(partition, partitions, round_number, epoch, self.teacher):
            targets = torch.stack([some.teacher, some.truth, some.y, some.start], dim=1)
            yield Batch(student_input(self._noise_of(some), y, self._settings.steps), targets)

    def loss(self, outputs: Tensor, targets: Tensor) -> Tensor:
        """The weighted sum of all terms of `losses.total_loss`, plus hints and the penalty on firing rates.

        Args:
            outputs: results (B, 48, h, w) of the model that was called last.
            targets: as `train_batches` returns them.
        """
        s, model = self._settings, self._model
        example = DistillationTargets(*targets.unbind(1))
        assert model is not None
        value = total_loss(outputs, example, self.teacher, self._terms, model.discriminator, self._generator)
        if s.rate_weight:
            value = value + rate_penalty(model.unet.spikes, s.rate_target, s.rate_weight)
        if model.hints is not None and self._hinting:
            value = value + s.hints * model.hint_error(self._hints(example))
        return value

    def optimizer(self, model: nn.Module) -> torch.optim.Optimizer:
        """Make a new Adam optimizer for all parameters. Its learning rate falls along a cosine over the rounds."""
        assert isinstance(model, Student)
        heads = list(model.discriminator.parameters()) if model.discriminator is not None else []
        apart = {id(p) for p in heads}
        groups: list[dict[str, Any]] = [{"params": [p for p in model.parameters() if id(p) not in apart]}]
        if heads:
            groups.append({"params": heads, "betas": ADAM_BETAS})
        return follow(torch.optim.Adam(groups), lambda: self._settings.lr * self._rate)

    @torch.no_grad()
    def evaluate(self, model: nn.Module) -> dict[str, float]:
        """Scores on the test images, for the student, bicubic and the teacher. Empty if there are no test images."""
        assert isinstance(model, Student)
        images, enlarge = self._source.test, self._student_of(model)
        if not images:
            return {}
        found = mean_scores([score_image(enlarge(image.low), image.original) for image in images])
        peers = [self._peers(image) for image in images]
        means = {"": found, **{f"/{peer}": mean_scores([its[peer] for its in peers]) for peer in peers[0]}}
        table = {}
        for behind, its in means.items():
            for name, value in its.items():
                table[(name if name == PSNR else f"{QUALITY}/{name}") + behind] = value
        table[GAIN] = found[PSNR] - means["/bicubic"][PSNR]
        table[metrics.LOSS] = 10.0 ** (-found["rgb-psnr-db"] / 10.0)
        return table

    @torch.no_grad()
    def samples(self, model: nn.Module) -> list[Sample]:
        """A detail of each test image: low resolution, bicubic, ours, original."""
        assert isinstance(model, Student)
        network = self._student_of(model)
        return [plot_comparison(image, network(image.low)) for image in self._source.test[:_SAMPLES]]

    def upscale(self, arrays: Mapping[str, npt.NDArray[Any]], source: Path, target: Path) -> tuple[int, int]:
        """Enlarge an image file with a trained model. Result and errors are as in `files.upscale_file`.

        Args:
            arrays: the model's state by name.
            source: the image file.
            target: the file for the result.

        Raises:
            ConfigError: also if the arrays belong to another model.
        """
        return upscale_file(self.enlarger(self.trained(arrays)), source, target)

    def trained(self, arrays: Mapping[str, npt.NDArray[Any]]) -> Student:
        """The model with this state, in evaluation mode. Errors are as in `upscale`."""
        model = self.build_model()
        try:
            load_state(model, arrays)
        except RuntimeError as error:
            reason = str(error).splitlines()[0]
            raise ConfigError(f"this model does not belong to this workload and its settings: {reason}") from None
        return model.eval()

    def enlarger(self, model: Student, progress: Progress = ignore_progress) -> Upsampler:
        """The function that enlarges a user's images."""
        network = self._network(model) if self._settings.blocks else suppress_grain(self._network(model))
        return lambda low: enlarge_image(network, low, seed=self._seed, upsampler=self._upsampler, progress=progress)

    def file_answer(self, _scores: Mapping[str, float]) -> FileAnswer:
        """See `workloads.prediction.AnswersFiles`. The teacher decides the shape of some parts of the model."""

        def enlarged(model: Student, source: Path) -> bytes:
            return capture_file(lambda target: upscale_file(self.enlarger(model), source, target), ".png")

        s = self._settings
        files = {"teacher": resolve_path(s.teacher, "teacher").read_bytes()} if s.teacher else {}
        return FileAnswer(KINDS["images"], enlarged, replace(s, data="own", folder="", teacher="", student=""), files)

    def _peers(self, image: EvaluationPair) -> dict[str, dict[str, float]]:
        """Scores of bicubic and of the teacher for an image. They are the same in every round."""
        key = hashlib.sha256(image.low.tobytes() + image.original.tobytes()).digest()
        if key not in self._peers_of:
            of_teacher = enlarge_image(self._sampled, image.low, seed=self._seed)
            self._peers_of[key] = {
                "bicubic": score_image(upsample_bicubic(image.low), image.original),
                "teacher": score_image(of_teacher, image.original),
            }
        return self._peers_of[key]

    def _sampled(self, noise: Tensor, y: Tensor) -> Tensor:
        return sample(self.teacher, self.teacher.process, y, noise)

    def _network(self, model: Student) -> Enlarge:
        return lambda noise, y: model(student_input(noise, y, self._settings.steps))

    def _student_of(self, model: Student) -> Upsampler:
        return lambda low: enlarge_image(self._network(model), low, seed=self._seed, upsampler=self._upsampler)

    @property
    def _upsampler(self) -> Upsampler:
        return UPSAMPLERS[self._settings.upsampler]

    def _watch(self, model: Student) -> None:
        self._model = model

    def _noise_of(self, example: DistillationTargets) -> Tensor:
        process = self.teacher.process
        scale = process.temperature * process.kappa * math.sqrt(float(process.etas[-1]))
        if scale == 0:  # x_T is y, so the teacher's result has no noise that the student could get
            return torch.randn(example.y.shape, generator=torch.Generator().manual_seed(self._seed))
        return (example.start - example.y) / scale

    def _hints(self, example: DistillationTargets) -> tuple[Tensor, Tensor]:
        with torch.no_grad():
            first, _, third = self.teacher.features(example.start, example.y, self.teacher.process.last(len(example.y)))
        return first, third

    @property
    def _hinting(self) -> bool:
        """Whether hints are used: only in the first half of the rounds."""
        return 2 * self._round <= self._settings.rounds + 1

    @property
    def _rate(self) -> float:
        """The round's learning rate as a fraction of the first round's. It is a tenth in the last round."""
        done = min(1.0, (self._round - 1) / max(1, self._settings.rounds - 1))
        return 0.1 + 0.45 * (1 + math.cos(math.pi * done))
