"""What a teacher gives a student: targets to learn from, and its own results for comparison."""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from pathlib import Path

import torch
from torch import Tensor

from workloads.data.private.disk_cache import DiskCache
from workloads.super_resolution.distilled.denoiser import Teacher
from workloads.super_resolution.distilled.diffusion import sample, sample_one_step
from workloads.super_resolution.distilled.losses import DistillationTargets

_TEACHER_BATCH = 32


def make_targets(teacher: Teacher, truth: Tensor, y: Tensor, seed: int) -> DistillationTargets:
    """Make the examples for students: the teacher's results after all its steps, for latent patches (N, 48, h, w).

    Args:
        teacher: the frozen teacher.
        truth: the originals.
        y: their low-resolution versions, enlarged.
        seed: seed of x_T.
    """
    process = teacher.process
    noise = torch.randn(y.shape, generator=torch.Generator().manual_seed(seed))
    pieces = zip(y.split(_TEACHER_BATCH), noise.split(_TEACHER_BATCH), strict=True)
    results = [sample(teacher, process, y_batch, noise_batch) for y_batch, noise_batch in pieces]
    return DistillationTargets(torch.cat(results), truth, y, process.start(y, noise))


def load_targets(teacher: Teacher, truth: Tensor, y: Tensor, seed: int) -> DistillationTargets:
    """As `make_targets`, through the cache on the disk. Later runs and restarted workers need the same targets."""
    digest = hashlib.sha256(f"{teacher.process} {seed} {y.shape} {torch.__version__}".encode())
    for tensor in (y, *teacher.state_dict().values()):
        digest.update(tensor.cpu().numpy().tobytes())
    # An entry belongs to a file. With this one, another installation computes its own
    results = DiskCache.from_environment().read(
        Path(__file__), digest.hexdigest(), lambda _: make_targets(teacher, truth, y, seed).teacher.numpy()
    )
    noise = torch.randn(y.shape, generator=torch.Generator().manual_seed(seed))
    arranged = torch.empty_like(y).copy_(torch.from_numpy(results))  # the order in memory changes the last bits
    return DistillationTargets(arranged, truth, y, teacher.process.start(y, noise))


def one_step_enlarger(student: Teacher) -> Callable[[Tensor, Tensor], Tensor]:
    """The student as a function for `inference.enlarge_image`, with one call of the network."""
    return lambda noise, y: sample_one_step(student, student.process, y, noise)


def multi_step_enlarger(teacher: Teacher) -> Callable[[Tensor, Tensor], Tensor]:
    """The teacher as a function for `inference.enlarge_image`, with one call of the network per step."""
    return lambda noise, y: sample(teacher, teacher.process, y, noise)
