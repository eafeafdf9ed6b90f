"""The federated task: sums of outer products of private patches, computed by the WG engine.

The model is one linear layer W from z to v. z = (x, 1) is a patch minus its mean, with a 1 added. v holds z in the
block of the patch's class and zeros in the other blocks, and then the squared errors of the bicubic and of our
interpolation. The loss -mean v . W z has the gradient -mean v z^T. One step of SGD with learning rate 1 and weight
decay 1 therefore gives exactly

    W = mean v z^T

for every initial W. With several batches, the learning rate of each is its fraction of the patches so far, so that W
stays the mean. The aggregator averages W over the workers, weighted by their numbers of patches, without rounding. The
result is the mean over all patches. It contains the second moments, the sums and the share of each class, from which
principal axes are computed, and the squared errors. No patch leaves a worker.
"""

from __future__ import annotations

import secrets
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain, islice
from pathlib import Path

import numpy as np
import torch
from torch import nn

from neuro_engine.built_in import mark_workload_module
from neuro_engine.layers import Readout
from neuro_engine.network import SpikingNetwork
from neurofed import metrics
from neurofed.scoring.evaluation import Comparison
from workloads.base import Batch
from workloads.data.image_files import Image
from workloads.data.image_metrics import mean_squared_error, mse_to_psnr, psnr
from workloads.data.private.examples import iter_examples, iter_held_out
from workloads.data.private.photos import PhotoReader
from workloads.data.synthetic.leaves import dead_leaves
from workloads.interpolation import prior, solver
from workloads.interpolation.api import interpolate, interpolate_with_kernel
from workloads.interpolation.inference import interpolate_file
from workloads.interpolation.options import Options
from workloads.interpolation.plots import plot_comparison
from workloads.interpolation.prior import CLASSES, Prior
from workloads.interpolation.settings import Settings
from workloads.own_data import KINDS, OwnData
from workloads.prediction import FileAnswer
from workloads.prediction.capture import capture_file
from workloads.prediction.restoration import Restoration, compare_with_bicubic
from workloads.prediction.scan import FileScan
from workloads.readers.images import Bytes
from workloads.samples import Sample
from workloads.settings import require
from workloads.task import BaseTask, Loss, RoundContext

PSNR, BICUBIC = "psnr-db", "psnr-db/bicubic"
"""PSNR on the test images: of `interpolation` with the global dictionaries, and of bicubic interpolation. Measured."""
PRIVATE, PRIVATE_BICUBIC = "psnr-db/private", "psnr-db/private-bicubic"
"""The same for all private images together, without dictionaries. Measured."""
_TRAIN_STREAM, _TEST_STREAM, _ORDER_STREAM = 201, 202, 203
_WHITE = 255.0
_ERROR_COLUMNS = 2
_MAX_SAMPLES = 2


@dataclass(frozen=True, slots=True)
class GreyCropReader:
    """Reads the middle of a photo in grey. Every photo gives the same number of pixels, so all have the same weight.

    Attributes:
        side: number of rows and columns.
    """

    side: int

    @classmethod
    def from_settings(cls, settings: Settings) -> GreyCropReader:
        """The reader of a task."""
        return cls(settings.size - settings.size % settings.factor)

    @property
    def cache_key(self) -> str:
        return repr(self)

    def __call__(self, path: Path) -> Bytes:
        """(side, side). Errors are as in `PhotoReader`."""
        photo = PhotoReader(self.side)(path)
        top, left = ((length - self.side) // 2 for length in photo.shape[:2])
        middle = photo[top : top + self.side, left : left + self.side]
        grey: Bytes = np.rint(middle.mean(axis=2)).astype(np.uint8)
        return grey


@mark_workload_module
class MomentsModel(SpikingNetwork):
    """The layer W. `batch_rows` is the size of the latest batch, from which the optimizer sets its learning rate."""

    batch_rows = 0


class Interpolation(BaseTask[Settings, MomentsModel]):
    """Collects statistics of patches. With data `own` it has no images until `use_own_data` is called."""

    precision = "fp32"  # the sums must not be rounded

    def __init__(self, settings: Settings, seed: int) -> None:
        super().__init__(settings, seed)
        # The statistics hold the errors of this method, and those of all workers and runs must be comparable.
        self._options = Options(passes=settings.passes, matches=12, thorough=True, regions=False)
        self._patch_side = solver.patch_sides(settings.factor)[1]
        self._input_size = self._patch_side**2 + 1
        self._reader = GreyCropReader.from_settings(settings)
        self._side = self._reader.side
        self._own = OwnData(Path(), ()) if settings.data == "own" else None
        require(
            settings.dp_noise == 0.0 or settings.rounds == 1,
            f"setting 'dp_noise': every round uses the images again; set rounds=1, not {settings.rounds}",
        )

    def use_own_data(self, own: OwnData) -> None:
        """Collect statistics of these photos, and compute scores on those that are held out."""
        self._own = own

    def create_model(self) -> MomentsModel:
        """Create the initial model, which holds the statistics of no patches."""
        layer = Readout(self._input_size, CLASSES * self._input_size + _ERROR_COLUMNS, leak=0.0, analog_input=True)
        nn.init.zeros_(layer.weight)
        layer.bias.requires_grad_(False)  # the last column of W has the same sums, so the noise could be removed
        return MomentsModel({"moments": layer})

    def calibrate(self, model: MomentsModel) -> None:
        """Does nothing: there are no gains."""

    def partition_sizes(self, partitions: int) -> list[int]:
        """Number of patches in each partition, plus the rows that carry the noise.

        Raises:
            ConfigError: if there are fewer images than partitions.
        """
        noise = self._input_size if self.settings.dp_noise else 0
        if self._own is not None:
            return [len(self._own.train) * self._patches_per_image + noise] * partitions
        images = self.settings.images
        require(
            1 <= partitions <= images,
            f"expected from 1 to {images} workers, because each needs an image, got {partitions}",
        )
        return [len(range(part, images, partitions)) * self._patches_per_image + noise for part in range(partitions)]

    def batches_in_pass(self, partition: int, partitions: int) -> int:
        return 1 if self._own is None else len(self._own.train) + bool(self.settings.dp_noise)

    def epoch_batches(self, context: RoundContext, epoch: int) -> Iterator[Batch]:
        """One batch with all patches of a partition. With a worker's own photos, one batch per photo."""
        partition, partitions = context.partition, context.partitions
        self.partition_sizes(partitions)
        noise = [self._draw_noise_rows()] if self.settings.dp_noise else []
        if self._own is None:
            indices = range(partition, self.settings.images, partitions)
            images = (self._generate_image(_TRAIN_STREAM, index) for index in indices)
            yield _to_batch([*map(self._extract_rows, images), *noise])
            return
        rng = np.random.default_rng([self.seed, _ORDER_STREAM, partition, context.round_number])
        shuffled = [self._own.train[index] for index in rng.permutation(len(self._own.train))]
        photos = iter_examples(self._own, shuffled, self._reader)
        for rows in chain(noise, (self._extract_rows(photo) for _, photo in photos)):
            yield _to_batch([rows])

    def create_loss(self, model: MomentsModel, context: RoundContext) -> Loss:
        """Minus the mean product. Its gradient is minus the mean outer product of targets and inputs."""

        def loss(outputs: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
            model.batch_rows = len(targets)
            return -(outputs * targets).sum() / len(targets)

        return loss

    def create_optimizer(self, model: MomentsModel, context: RoundContext) -> torch.optim.Optimizer:
        """SGD whose first step replaces the weights by minus their gradient. Later steps keep the weights the mean."""
        total_rows = 0

        def set_lr(optimizer: torch.optim.Optimizer, *_: object) -> None:
            nonlocal total_rows
            total_rows += model.batch_rows
            optimizer.param_groups[0]["lr"] = model.batch_rows / total_rows

        optimizer = torch.optim.SGD([p for p in model.parameters() if p.requires_grad], lr=1.0, weight_decay=1.0)
        optimizer.register_step_pre_hook(set_lr)
        return optimizer

    def evaluate(self, model: MomentsModel) -> dict[str, float]:
        """Scores on the test images with the model's dictionaries, and the scores of the private images in the model.

        Empty if there are no test images.
        """
        statistics = next(model.parameters()).detach().cpu()
        dictionaries = self.extract_prior(statistics)
        image_errors = [self._measure_errors(image, dictionaries) for image in self._iter_test_images()]
        if not image_errors:
            return {}
        bicubic, ours = np.mean(image_errors, 0).tolist()
        scores = {metrics.LOSS: ours / _WHITE**2, BICUBIC: mse_to_psnr(bicubic), PSNR: mse_to_psnr(ours)}
        if dictionaries is not None and self.settings.private_scores:
            bicubic, ours = statistics[-_ERROR_COLUMNS:, -1].clamp(min=0).tolist()
            scores |= {PRIVATE_BICUBIC: mse_to_psnr(bicubic, 1.0), PRIVATE: mse_to_psnr(ours, 1.0)}
        return scores

    def samples(self, model: MomentsModel) -> list[Sample]:
        """The first test images: original, decimated, bicubic, ours with the model's dictionaries, and our error."""
        dictionaries, samples = self.extract_prior(next(model.parameters()).detach().cpu()), []
        for original in islice(self._iter_test_images(), _MAX_SAMPLES):
            known = self._decimate(original)
            ours = interpolate(known, self.settings.factor, self._options, prior=dictionaries)
            samples.append(plot_comparison(original, known, interpolate_with_kernel(known, self.settings.factor), ours))
        return samples

    def file_answer(self, scores: Mapping[str, float]) -> FileAnswer:
        """See `BaseTask`. The host interpolates with the model's dictionaries."""

        def enlarge(model: MomentsModel, source: Path) -> bytes:
            s, known = self.settings, self.extract_prior(next(model.parameters()).detach())
            options = Options(passes=s.passes)
            return capture_file(lambda to: interpolate_file(source, to, s.factor, options, prior=known), ".png")

        return FileAnswer(KINDS["images"], enlarge, compare=self._compare)

    def _compare(self, model: MomentsModel, scan: FileScan) -> Comparison:
        factor, dictionaries = self.settings.factor, self.extract_prior(next(model.parameters()).detach())

        def restore(path: Path) -> Restoration:
            known = self._decimate(original := self._reader(path))
            ours = interpolate(known, factor, self._options, prior=dictionaries)
            bicubic = interpolate_with_kernel(known, factor)
            plot = plot_comparison(original, known, bicubic, ours)
            return Restoration(psnr(ours, original), psnr(bicubic, original), plot)

        method = (
            f"The middle {self._side}x{self._side} pixels of each image are decimated by {factor}, in grey, and "
            "restored. The dashboard's images show the original, the input, bicubic, the model, and its error."
        )
        return compare_with_bicubic(scan, restore, method)

    def extract_prior(self, statistics: torch.Tensor) -> Prior | None:
        """The dictionaries in a model's weights; None if the model contains no patches."""
        moments = statistics[:-_ERROR_COLUMNS].view(CLASSES, self._input_size, self._input_size)
        if not moments[:, -1, -1].sum() > 0:
            return None
        unit = torch.full((self._input_size,), _WHITE)
        unit[-1] = 1.0
        return Prior.from_moments(moments * unit * unit[:, None])

    @property
    def _patches_per_image(self) -> int:
        """Number of patches in one image."""
        return ((self._side - self._patch_side) // self.settings.factor + 1) ** 2

    def _iter_test_images(self) -> Iterator[Image]:
        count = self.settings.test_images
        if self._own is not None:
            return (photo for _, photo in iter_held_out(self._own, self._reader, count))
        return (self._generate_image(_TEST_STREAM, index) for index in range(count))

    def _generate_image(self, stream: int, index: int) -> Image:
        return dead_leaves(np.random.default_rng([self.seed, stream, index]), self._side)

    def _decimate(self, image: Image) -> Image:
        return np.ascontiguousarray(image[:: self.settings.factor, :: self.settings.factor])

    def _measure_errors(self, image: Image, dictionaries: Prior | None) -> tuple[float, float]:
        """Mean squared errors of the bicubic and of our interpolation, for an image that is decimated first."""
        known, factor = self._decimate(image), self.settings.factor
        ours = interpolate(known, factor, self._options, prior=dictionaries)
        return mean_squared_error(interpolate_with_kernel(known, factor), image), mean_squared_error(ours, image)

    def _extract_rows(self, image: Image) -> tuple[torch.Tensor, torch.Tensor]:
        """The vectors z and v of all patches of an image. The errors in v are the mean over the image."""
        pixels = torch.from_numpy(image.astype(np.float32))
        patches = nn.functional.unfold(pixels[None, None], self._patch_side, stride=self.settings.factor)[0].T
        z = prior.augment_patches(patches)
        z[:, :-1] /= _WHITE
        errors = torch.zeros(_ERROR_COLUMNS)
        if self.settings.private_scores:
            errors = torch.tensor(self._measure_errors(image, None)) / _WHITE**2
        if self.settings.dp_noise:
            z[:, :-1] /= z[:, :-1].norm(dim=1, keepdim=True).clamp(min=1.0)
            errors = errors.clamp(max=1.0)
        blocks = nn.functional.one_hot(prior.classify(patches), CLASSES).float()[:, :, None] * z[:, None]
        return z, torch.cat([blocks.flatten(1), errors.expand(len(z), -1)], dim=1)

    def _draw_noise_rows(self) -> tuple[torch.Tensor, torch.Tensor]:
        """Rows whose outer products are a matrix of Gaussian noise, scaled by the largest effect of one image.

        |v z^T| <= 2 sqrt 2, because |z|^2 <= 2 and each error is at most 1. The random numbers come from the operating
        system, not from the run's seed, which the aggregator knows.
        """
        generator = torch.Generator().manual_seed(secrets.randbits(63))
        deviation = self.settings.dp_noise * 2.0 * 2.0**0.5 * self._patches_per_image
        outputs = CLASSES * self._input_size + _ERROR_COLUMNS
        return torch.eye(self._input_size), deviation * torch.randn(self._input_size, outputs, generator=generator)


def _to_batch(rows: Sequence[tuple[torch.Tensor, torch.Tensor]]) -> Batch:
    inputs, targets = (torch.cat(parts) for parts in zip(*rows, strict=True))
    return Batch(inputs[None], targets)
