"""Adds what the teacher knows to the patches of a task: its noisy start x_T, and its result."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

import numpy as np
import torch
from torch import Tensor

from workloads.super_resolution.distilled.denoiser import Teacher
from workloads.super_resolution.distilled.distillation import load_targets, make_targets
from workloads.super_resolution.distilled.losses import DistillationTargets
from workloads.super_resolution.photos.datasets import PatchSource, PrivatePatches, SharedPatches
from workloads.super_resolution.photos.latent import to_latent
from workloads.super_resolution.photos.pairs import ImagePair
from workloads.super_resolution.photos.upsampling import UPSAMPLERS, upsample_to_latent
from workloads.super_resolution.settings import Settings
from workloads.task import RoundContext

_NOISE_STREAM = 413
TrainingPairs = tuple[DistillationTargets, Tensor]
"""Patches with their targets, and the student's y. The original stands for a teacher's result that no loss uses."""
_FindTargets = Callable[[Teacher, Tensor, Tensor, int], DistillationTargets]


@dataclass
class TeacherTargets:
    """Makes the batches of a student. Shared patches that the teacher has enlarged are the same in every epoch."""

    settings: Settings
    seed: int
    teacher: Teacher
    _partitions: dict[tuple[int, int], TrainingPairs] = field(default_factory=dict, init=False)

    def iter_batches(self, patches: PatchSource, context: RoundContext, epoch: int) -> Iterator[TrainingPairs]:
        """One epoch of a partition."""
        if isinstance(patches, PrivatePatches):
            for pairs, noise_seed in patches.iter_seeded_patches(context, epoch):
                yield self._add_targets(pairs, noise_seed, make_targets)
            return
        assert isinstance(patches, SharedPatches)
        if self.settings.needs_teacher_result:
            targets, y = self.load_partition(patches, context.partition, context.partitions)
        else:
            targets, y = self._make_partition(
                patches, context.partition, context.partitions, context.round_number, epoch
            )
        for indices in map(torch.from_numpy, patches.draw_batches(context, epoch, len(y))):
            yield targets.select(indices), y[indices]

    def load_partition(self, patches: SharedPatches, partition: int, partitions: int) -> TrainingPairs:
        """All examples of a partition. They are made once and kept."""
        key = partition, partitions
        if key not in self._partitions:
            self._partitions[key] = self._make_partition(patches, partition, partitions)
        return self._partitions[key]

    def _make_partition(self, patches: SharedPatches, partition: int, partitions: int, *draw: int) -> TrainingPairs:
        noise_key = [self.seed, _NOISE_STREAM, partition, partitions, *draw]
        noise_seed = np.random.SeedSequence(noise_key).generate_state(1)[0]
        return self._add_targets(patches.cut_partition(partition, partitions, *draw), int(noise_seed), load_targets)

    def _add_targets(self, pairs: ImagePair, noise_seed: int, find_targets: _FindTargets) -> TrainingPairs:
        """The examples for stacks of patches. `noise_seed` is that of x_T."""
        upsampler = self.settings.upsampler
        y = upsample_to_latent(pairs.low)  # the teacher was trained with bicubic images only
        student_y = y if upsampler == "bicubic" else upsample_to_latent(pairs.low, UPSAMPLERS[upsampler])
        truth = to_latent(pairs.original)
        if self.settings.needs_teacher_result:
            return find_targets(self.teacher, truth, y, noise_seed), student_y
        noise = torch.randn(y.shape, generator=torch.Generator().manual_seed(noise_seed))
        return DistillationTargets(truth, truth, y, self.teacher.process.start(y, noise)), student_y
