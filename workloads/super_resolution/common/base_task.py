"""What the tasks of all networks share: their images, scores and samples, and how a model enlarges files."""

from __future__ import annotations

import hashlib
import math
from abc import abstractmethod
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import cached_property
from pathlib import Path
from pkgutil import resolve_name
from statistics import fmean
from typing import Any, ClassVar, TypeVar

import numpy.typing as npt
import torch

from neuro_engine.chip import Chip
from neuro_engine.network import SpikingNetwork
from neuro_engine.pure_loss import PureLoss
from neurofed import metrics
from neurofed.errors import ConfigError
from neurofed.scoring.evaluation import Comparison
from neurofed.scoring.scores import Evaluation
from workloads.own_data import KINDS, OwnData
from workloads.prediction import FileAnswer, VideoAnswer
from workloads.prediction.capture import capture_file
from workloads.prediction.restoration import Restoration, compare_with_bicubic
from workloads.prediction.scan import FileScan
from workloads.progress import Progress, ignore_progress
from workloads.readers.denoising import prepare_input
from workloads.readers.images import to_bytes
from workloads.samples import Sample
from workloads.settings import data_folder, require
from workloads.super_resolution.common.file_upscaler import build_file_upscaler
from workloads.super_resolution.common.inference import Enlarger, upscale_file
from workloads.super_resolution.common.losses import ReportingLoss
from workloads.super_resolution.common.muon import Muon
from workloads.super_resolution.common.plots import plot_comparison
from workloads.super_resolution.common.video import upscale_video
from workloads.super_resolution.photos.clips import PictureReader, choose_scored_picture
from workloads.super_resolution.photos.datasets import EvaluationPair, PatchSource, PrivatePatches, SharedPatches
from workloads.super_resolution.photos.images import Image
from workloads.super_resolution.photos.latent import BLOCK
from workloads.super_resolution.photos.pairs import PAIR_READER, fit_pair
from workloads.super_resolution.photos.patches import downsample_bicubic
from workloads.super_resolution.photos.quality import MIN_TEST_SIDE, mean_scores, measure_psnr, score_image
from workloads.super_resolution.photos.upsampling import Upsampler, upsample_bicubic
from workloads.super_resolution.settings import FAST_NETWORKS, Settings
from workloads.task import BaseTask, FileUpscaler, LocalTraining, RoundContext, Upscaler
from workloads.training.optimizers import create_optimizer
from workloads.training.parameters import load_state

PSNR, QUALITY = "psnr-db", "quality"
"""Mean scores of super-resolution on the test images: `psnr-db` of the luma, and `quality/NAME` for others. Scores of
the baselines end with `/bicubic`, with `/shipped` for the default network of `upscale`, with `/pretrained` for a
backbone before its fine-tuning, and with `/teacher` if a loss uses its result. Measured."""
GAIN = "psnr-db/gain"
"""The model's PSNR minus that of bicubic, in dB. Measured."""
_METHODS = {
    PSNR: f"PSNR is of the luma, without a border of {BLOCK} pixels.",
    metrics.TEXTURE: "The texture score compares the local strength of fine detail, and higher is better.",
}
_MAX_SAMPLES = 6
_READ_NETWORK = "workloads.super_resolution.loading:read_network"
M = TypeVar("M", bound=SpikingNetwork)


class UpscalingTask(BaseTask[Settings, M]):
    """With data `own` it has no images until `use_own_data` is called, but its model can be built and calibrated."""

    main_score: ClassVar[str] = PSNR
    """The name of the score by which models are compared, see `measure_main_score`."""

    def __init__(self, settings: Settings, seed: int) -> None:
        super().__init__(settings, seed)
        self.epochs = settings.local_epochs
        self.precision = settings.precision
        self._patches: PatchSource = SharedPatches(settings, seed)
        if settings.data == "own":
            data_folder(settings.folder, settings.data, used=False)
            self.use_own_data(OwnData(Path(), ()))
        self._baselines: dict[bytes, dict[str, dict[str, float]]] = {}
        self._shown: dict[bytes, dict[str, Image]] = {}

    @abstractmethod
    def enlarger(self, model: M, progress: Progress = ignore_progress) -> Enlarger:
        """The function that enlarges a user's images."""

    def measure_main_score(self, image: npt.NDArray[Any], original: Image) -> float:
        """The score of an enlarged image, in dB."""
        return measure_psnr(image, original)

    def _score_image(self, image: npt.NDArray[Any], original: Image) -> dict[str, float]:
        return {**score_image(image, original), self.main_score: self.measure_main_score(image, original)}

    @cached_property
    def _references(self) -> dict[str, Upsampler]:
        """The network that pictures show beside the model, by its name in scores. Training should beat it."""
        return {metrics.SHIPPED: self._shipped}

    @cached_property
    def _shipped(self) -> Upsampler:
        """The default network, with all blocks that a run starts from. Its family imports this module."""
        enlarger: Upsampler = resolve_name(_READ_NETWORK)(FAST_NETWORKS[BLOCK]).build_enlarger()
        return enlarger

    def use_own_data(self, own: OwnData) -> None:
        """Train and evaluate on these photos."""
        self._patches = PrivatePatches(self.settings, self.seed, own)

    def partition_sizes(self, partitions: int) -> list[int]:
        """Number of patches in each partition."""
        return self._patches.partition_sizes(partitions)

    def batches_in_pass(self, partition: int, partitions: int) -> int:
        return math.ceil(self.partition_sizes(partitions)[partition] / self.settings.batch_size)

    def start_round(
        self, model: M, partition: int, partitions: int, round_number: int, *, local_steps: int = 0, work: float = 1.0
    ) -> LocalTraining:
        """See `BaseTask`. The round reports the loss that `evaluate` reports, so that both fit on one axis."""
        training = super().start_round(model, partition, partitions, round_number, local_steps=local_steps, work=work)
        if isinstance(training.loss, PureLoss):
            reporting = ReportingLoss(training.loss.compute, self._get_originals)
            return replace(training, loss=replace(training.loss, compute=reporting))
        return replace(training, loss=ReportingLoss(training.loss, self._get_originals))

    def _get_originals(self, targets: torch.Tensor) -> torch.Tensor:
        """The original patches among the targets of a batch, in the latent."""
        return targets

    @torch.no_grad()
    def evaluate(self, model: M) -> dict[str, float]:
        """Scores on the test images, for the model and the baselines. Empty if there are no test images."""
        pairs = self._patches.test
        if not pairs:
            return {}
        enlarge = self._build_test_enlarger(model)
        images = [self._score_image(enlarge(pair.low), pair.original) for pair in pairs]
        student = mean_scores(images)
        baselines = [self._score_baselines(pair) for pair in pairs]
        means = {"": student, **{f"/{name}": mean_scores([row[name] for row in baselines]) for name in baselines[0]}}
        scores = {
            (name if name in (PSNR, self.main_score) else f"{QUALITY}/{name}") + suffix: value
            for suffix, method_scores in means.items()
            for name, value in method_scores.items()
        }
        scores[GAIN] = student[PSNR] - means["/bicubic"][PSNR]
        scores[metrics.LOSS] = fmean(10.0 ** (-image["rgb-psnr-db"] / 10.0) for image in images)
        if self.settings.data in ("own", "folder") and (simulated := sum(pair.is_simulated for pair in pairs)):
            scores[metrics.SIMULATED_INPUTS] = simulated / len(pairs)
        return Evaluation(scores, by_example={self.main_score: [image[self.main_score] for image in images]})

    @torch.no_grad()
    def samples(self, model: M) -> list[Sample]:
        """A detail of each test image, see `plot_comparison`."""
        enlarge = self._build_test_enlarger(model)
        samples = []
        for pair in self._patches.test[:_MAX_SAMPLES]:
            key = _hash_pair(pair)
            if key not in self._shown:
                self._shown[key] = {name: to_bytes(before(pair.low)) for name, before in self._references.items()}
            samples.append(plot_comparison(pair, enlarge(pair.low), **self._shown[key]))
        return samples

    def upscaler(self) -> Upscaler:
        return self._load_upscaler

    def _load_upscaler(self, arrays: Mapping[str, npt.NDArray[Any]]) -> FileUpscaler:
        model = self.load_model(arrays)
        return build_file_upscaler(model, self.enlarger(model), suits_onnx=self._suits_onnx())

    def _suits_onnx(self) -> bool:
        """Whether an ONNX graph can compute all that `enlarger` does."""
        return True

    def upscale(self, arrays: Mapping[str, npt.NDArray[Any]], source: Path, target: Path) -> tuple[int, int]:
        """Enlarge an image file with trained weights. Result and errors are as in `upscale_file` and `load_model`."""
        return upscale_file(self.enlarger(self.load_model(arrays)), source, target)

    def load_model(self, arrays: Mapping[str, npt.NDArray[Any]]) -> M:
        """The model with these weights, in evaluation mode. Raises `ConfigError` if they belong to another model."""
        model = self.build_model()
        try:
            load_state(model, arrays)
        except RuntimeError as error:
            reason = str(error).splitlines()[0]
            raise ConfigError(f"this model does not belong to this workload and its settings: {reason}") from None
        return model.eval()

    def file_answer(self, scores: Mapping[str, float]) -> FileAnswer:
        def enlarge(model: M, source: Path) -> bytes:
            return capture_file(lambda target: upscale_file(self.enlarger(model), source, target), ".png")

        def write_video(model: M, source: Path, target: Path, chip: Chip, progress: Progress) -> VideoAnswer:
            return upscale_video(model, self.enlarger(model), source, target, chip, progress)

        standalone = replace(self.settings, data="own", folder="", teacher="", student="")
        return FileAnswer(KINDS["images"], enlarge, standalone, compare=self._compare, write_video=write_video)

    def _compare(self, model: M, scan: FileScan) -> Comparison:
        """Score whole images, as the literature does. They are enlarged as in a prediction."""
        enlarge = self.enlarger(model)
        (reference,) = self._references
        partners = {scan.folder / one.path: scan.folder / one.partner for one in scan.examples if one.partner}

        def restore(path: Path) -> Restoration:
            pair = _read_whole_pair(path, partners.get(path))
            low = prepare_input(pair.low)
            ours = enlarge(low)
            before = {name: reference(low) for name, reference in self._references.items()}
            return Restoration(
                self.measure_main_score(ours, pair.original),
                self.measure_main_score(upsample_bicubic(pair.low), pair.original),
                plot_comparison(pair, ours, **before),
                self.measure_main_score(before[reference], pair.original),
            )

        if partners:
            inputs = "The small image of each pair is enlarged."
        else:
            inputs = "Each image, or one frame of a video, is reduced bicubically to a quarter and enlarged again."
        method = (
            f"{inputs} {_METHODS[self.main_score]} The dashboard's images show a detail of the input, "
            f"bicubic, the {reference} model, this model, and the original."
        )
        comparison = compare_with_bicubic(scan, restore, method)
        return replace(comparison, metric=self.main_score, shipped_name=reference)

    def _score_baselines(self, pair: EvaluationPair) -> dict[str, dict[str, float]]:
        """Scores of the baselines for an image. They are the same in every round."""
        key = _hash_pair(pair)
        if key not in self._baselines:
            results = {name: enlarge(pair.low) for name, enlarge in self._list_baselines().items()}
            self._baselines[key] = {name: self._score_image(image, pair.original) for name, image in results.items()}
        return self._baselines[key]

    def _list_baselines(self) -> dict[str, Upsampler]:
        return {metrics.BICUBIC: upsample_bicubic, metrics.SHIPPED: self._shipped, **self._references}

    def _build_test_enlarger(self, model: M) -> Upsampler:
        return self.enlarger(model)

    def _build_optimizer(self, groups: list[dict[str, Any]], context: RoundContext) -> torch.optim.Optimizer:
        s = self.settings
        lr = s.lr_in_round(context.round_number)
        return Muon(groups, lr, s.weight_decay) if s.optimizer == "muon" else create_optimizer(groups, s, lr)

    def _check_student(self, shape: Mapping[str, Any], keys: Sequence[str]) -> None:
        """Raise a `ConfigError` unless the file of the setting `student` suits a run, and has these settings."""
        scale = shape["scale"]
        require(
            scale == BLOCK, f"setting 'student': a run needs a network that enlarges by {BLOCK}, got one for {scale}"
        )
        for key in keys:
            value = getattr(self.settings, key)
            require(
                shape[key] == value,
                f"setting {key!r} is {value}, but the network's file has {shape[key]}; set workload.{key}={shape[key]}",
            )


def _hash_pair(pair: EvaluationPair) -> bytes:
    return hashlib.sha256(pair.low.tobytes() + pair.original.tobytes()).digest()


def _read_whole_pair(path: Path, partner: Path | None) -> EvaluationPair:
    if partner:
        return EvaluationPair(path.name, *fit_pair(PAIR_READER(path), PAIR_READER(partner)))
    photo = choose_scored_picture(PictureReader(MIN_TEST_SIDE)(path))
    original = photo[: photo.shape[0] // BLOCK * BLOCK, : photo.shape[1] // BLOCK * BLOCK]
    return EvaluationPair(path.name, original, downsample_bicubic(original))
