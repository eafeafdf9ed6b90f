"""The data and networks of the study. Each is made when it is first needed; the expensive ones are kept in a folder."""

from __future__ import annotations

import io
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

import numpy as np
from safetensors.torch import load_file, save

from benchmarks.tad_sr.feature_distance import FeatureDistance
from benchmarks.tad_sr.judge import ImageJudge
from benchmarks.tad_sr.pairs import draw_pairs
from benchmarks.tad_sr.students import NoisyStudent, distil_student
from benchmarks.tad_sr.teacher import fine_tune_teacher
from neurofed.storage.files import write_atomically
from workloads.readers.images import read_image
from workloads.settings import require
from workloads.super_resolution.common.pretrained import PHOTOS, resolve_path
from workloads.super_resolution.distilled.denoiser import Teacher
from workloads.super_resolution.distilled.distillation import make_targets
from workloads.super_resolution.distilled.losses import DistillationTargets, LossWeights
from workloads.super_resolution.distilled.photo_student import load_student
from workloads.super_resolution.distilled.teacher import load_teacher
from workloads.super_resolution.photos.images import Image
from workloads.super_resolution.photos.patch_dataset import PatchDataset

REGRESSION_ALONE = LossWeights(distillation=0.0, adversarial=0.0, small_steps=1)
"""Of the teacher's four steps, only the last has little noise."""
_START_LR, _STUDENT_LR = 2e-3, 1e-3


@dataclass(frozen=True, slots=True)
class StudySizes:
    """Numbers of patches, steps and pixels."""

    patches: int = 4000
    patch_size: int = 96
    examples: int = 768
    teacher_steps: int = 800
    start_steps: int = 800
    student_steps: int = 160
    crop_size: int = 128


@dataclass
class DistillationStudy:
    """Trains the teacher and its students, and holds their judges.

    Attributes:
        folder: for patches, the teacher's results and all networks.
        photos: folder of photos. The last quarter by name is for the test. Every fifth of the others is for
            validation, and the rest for training.
        loss_network: the ResNet in the loss.
        judge_network: the ResNet that judges.
        sizes: how much is computed.
    """

    folder: Path
    photos: Path
    loss_network: str
    judge_network: str
    sizes: StudySizes

    def __post_init__(self) -> None:
        files = sorted(self.photos.glob("*.jpg"))
        require(len(files) >= 8, f"{self.photos}: expected the JPEG files of BSD200, found {len(files)}")
        first_test = len(files) - len(files) // 4
        self._validation_files, self._test_files = files[:first_test:5], files[first_test:]
        self._train_files = [file for file in files[:first_test] if file not in self._validation_files]
        self.folder.mkdir(parents=True, exist_ok=True)

    @cached_property
    def patches(self) -> Image:
        """Patches of the photos for training."""
        path = self.folder / "patches.npy"
        if not path.is_file():
            photos = map(read_image, self._train_files)
            dataset, stream = PatchDataset(photos, self.sizes.patch_size, self.folder), io.BytesIO()
            np.save(stream, dataset.draw(self.sizes.patches, np.random.default_rng(0)))
            write_atomically(path, stream.getvalue())
        patches: Image = np.load(path)
        return patches

    @cached_property
    def validation(self) -> ImageJudge:
        """The judge that chooses settings."""
        return self._make_judge(self._validation_files)

    @cached_property
    def test(self) -> ImageJudge:
        """The judge of the results."""
        return self._make_judge(self._test_files)

    def train_teacher(self) -> float:
        """Finish the teacher's training. Returns its CPU seconds."""
        path = self.folder / "teacher.safetensors"
        return fine_tune_teacher(path, self.patches, FeatureDistance(self.loss_network), self.sizes.teacher_steps)

    @cached_property
    def teacher(self) -> Teacher:
        """The result of `train_teacher`."""
        return load_teacher(self.folder / "teacher.safetensors")

    @cached_property
    def examples(self) -> DistillationTargets:
        """Degraded patches with the teacher's results."""
        path = self.folder / "examples.safetensors"
        if not path.is_file():
            x0, y, _ = draw_pairs(self.patches, self.sizes.examples, [1])
            made = make_targets(self.teacher, x0, y, 0)
            tensors = {"teacher": made.teacher, "truth": made.truth, "y": made.y, "start": made.start}
            write_atomically(path, save({name: tensor.contiguous() for name, tensor in tensors.items()}))
        return DistillationTargets(**load_file(path))

    def load_start(self) -> NoisyStudent:
        """The start of all students: the one for clean photos, after regression on the new teacher."""
        path, student = self.folder / "start.safetensors", NoisyStudent(load_student(resolve_path(PHOTOS, "student")))
        if not path.is_file():
            steps = self.sizes.start_steps
            distil_student(student, self.teacher, self.examples, REGRESSION_ALONE, steps=steps, lr=_START_LR, seed=0)
            write_atomically(path, save({name: tensor.contiguous() for name, tensor in student.state_dict().items()}))
        student.load_state_dict(load_file(path))
        return student

    def train_variant(self, weights: LossWeights, seed: int) -> NoisyStudent:
        """Train a student from the common start."""
        student, steps = self.load_start(), self.sizes.student_steps
        distil_student(student, self.teacher, self.examples, weights, steps=steps, lr=_STUDENT_LR, seed=seed)
        return student

    def _make_judge(self, files: list[Path]) -> ImageJudge:
        photos = [read_image(file) for file in files]
        return ImageJudge(photos, self.sizes.crop_size, FeatureDistance(self.judge_network, stages=4))
