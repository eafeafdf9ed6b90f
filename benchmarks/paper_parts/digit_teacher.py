"""Noisy digits of 8 x 8 pixels, a diffusion teacher that enlarges them to 32 x 32, and a classifier that judges.

Many digits fit one noisy input, and a small teacher can draw them sharply. So TAD-SR has something to teach here.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cached_property
from pathlib import Path

import torch
import torch.nn.functional as F
from safetensors.torch import load_file, save
from support.datasets import read_mnist
from torch import Tensor, nn

from benchmarks.support.ledger import Row
from neurofed.storage.files import write_atomically
from workloads.super_resolution.distilled.diffusion import DiffusionProcess
from workloads.super_resolution.distilled.distillation import make_targets
from workloads.super_resolution.distilled.losses import DistillationTargets
from workloads.super_resolution.distilled.unet import UNet
from workloads.super_resolution.photos.latent import BLOCK, decode, encode
from workloads.super_resolution.training.loop import TrainingLoop

CHANNELS = BLOCK**2
WHITE = 0.1**0.5
"""Black is its negative. With this contrast, a digit's missing detail has the variance that the teacher expects."""
PROCESS = DiffusionProcess(steps=8, kappa=WHITE, first=0.04, temperature=1.0)
_SIDE, _NOISE = 32, 0.2 * WHITE
_DIGITS = {"train": 8000, "validation": 1000, "test": 1000}
_QUICK_DIGITS = 60
_EXAMPLES, _BATCH = 5000, 24
_TEACHER_STEPS, _JUDGE_STEPS, _QUICK_STEPS = 2000, 400, 2


class DigitStudy:
    """The digits and the trained networks. Each is made when it is first needed, and kept in `folder`.

    With `quick`, the digits are noise, and the networks are hardly trained.
    """

    def __init__(self, folder: Path, *, quick: bool) -> None:
        self.folder, self._quick = folder, quick
        folder.mkdir(parents=True, exist_ok=True)

    @cached_property
    def _digits(self) -> dict[str, tuple[Tensor, Tensor]]:
        """The images in the latent and their labels, by part."""
        generator = torch.Generator().manual_seed(0)
        sizes = [_QUICK_DIGITS] * len(_DIGITS) if self._quick else list(_DIGITS.values())
        if self._quick:
            scans, labels = (
                torch.randint(256, (sum(sizes), 1, 28, 28), generator=generator),
                torch.arange(sum(sizes)) % 10,
            )
        else:
            scans, labels = read_mnist("images-idx3", 16).view(-1, 1, 28, 28), read_mnist("labels-idx1", 8).long()
        images = encode(WHITE * (F.pad(scans, (2, 2, 2, 2)) / 127.5 - 1))
        parts = torch.randperm(len(labels), generator=generator).split(sizes)
        return {name: (images[part], labels[part]) for name, part in zip(_DIGITS, parts, strict=True)}

    def train(self, name: str, network: nn.Module, loss: Callable[[torch.Generator], Tensor], steps: int) -> None:
        """Train a network, continue its training, or load it. The loss gets the random generator of its step."""
        steps = _QUICK_STEPS if self._quick else steps
        loop = TrainingLoop(network, lambda step: loss(torch.Generator().manual_seed(step)), steps, 8e-3, muon=True)
        loop.run(self.folder / f"{name}.state", {"steps": steps}, lambda *done: print(f"{name}:", *done, flush=True))

    @cached_property
    def teacher(self) -> UNet:
        """The frozen teacher."""
        images, _ = self._digits["train"]
        with torch.random.fork_rng(devices=[]):
            torch.manual_seed(0)
            teacher = UNet(PROCESS, 32, CHANNELS)

        def loss(generator: torch.Generator) -> Tensor:
            x0 = images[torch.randint(len(images), (_BATCH,), generator=generator)]
            y, t = degrade(x0, generator), torch.randint(1, PROCESS.steps + 1, (_BATCH,), generator=generator)
            diffused = PROCESS.diffuse(x0, y, t, torch.randn(y.shape, generator=generator))
            errors: Tensor = ((teacher(diffused, y, t) - x0) / WHITE).square().mean((1, 2, 3))
            return (errors + 1e-4).sqrt().mean()  # with the root, the steps with little noise count too

        self.train("teacher", teacher, loss, _TEACHER_STEPS)
        return teacher.eval().requires_grad_(False)

    @cached_property
    def _judge(self) -> nn.Sequential:
        images, labels = self._digits["train"]
        with torch.random.fork_rng(devices=[]):
            torch.manual_seed(0)
            judge = nn.Sequential(
                *(nn.Conv2d(1, 16, 4, 2, 1), nn.ReLU(), nn.Conv2d(16, 32, 4, 2, 1), nn.ReLU(), nn.MaxPool2d(2)),
                *(nn.Flatten(), nn.Linear(512, 48), nn.ReLU(), nn.Linear(48, 10)),
            )

        def loss(generator: torch.Generator) -> Tensor:
            chosen = torch.randint(len(images), (2 * _BATCH,), generator=generator)
            return F.cross_entropy(judge(to_pixels(images[chosen])), labels[chosen])

        self.train("judge", judge, loss, _JUDGE_STEPS)
        return judge

    def load_examples(self, part: str) -> DistillationTargets:
        """The digits of a part, with their inputs and the teacher's results."""
        path, seed = self.folder / f"{part}.safetensors", list(_DIGITS).index(part)
        if not path.is_file():
            x0 = self._digits[part][0][:_EXAMPLES]
            made = make_targets(self.teacher, x0, degrade(x0, torch.Generator().manual_seed(seed)), len(_DIGITS) + seed)
            tensors = {"teacher": made.teacher, "truth": made.truth, "y": made.y, "start": made.start}
            write_atomically(path, save({name: tensor.contiguous() for name, tensor in tensors.items()}))
        return DistillationTargets(**load_file(path))

    @torch.no_grad()
    def score(self, results: Tensor, part: str) -> Row:
        """Fréchet distances to the part's originals in the judge's last and first features, PSNR, and legibility."""
        with torch.enable_grad():
            judge = self._judge
        originals, labels = self._digits[part]
        pair = to_pixels(results), to_pixels(originals)
        first_features = [judge[:2](images).movedim(1, 3).flatten(0, 2) for images in pair]
        return {
            "last": measure_frechet(*map(judge[:-1], pair)),
            "first": 1000 * measure_frechet(*first_features),
            "psnr_db": float((10 * (4 / (pair[0] - pair[1]).square().mean((1, 2, 3))).log10()).mean()),
            "read_rightly": float((judge(pair[0]).argmax(1) == labels).float().mean()),
        }


def degrade(x0: Tensor, generator: torch.Generator) -> Tensor:
    """The input y of digits in the latent: reduced, with noise, and enlarged bicubically."""
    low = F.interpolate(decode(x0), size=_SIDE // BLOCK, mode="bicubic", antialias=True)
    noisy = low + _NOISE * torch.randn(low.shape, generator=generator)
    return encode(F.interpolate(noisy, size=_SIDE, mode="bicubic"))


def to_pixels(latent: Tensor) -> Tensor:
    """Images (B, 1, 32, 32) from -1 to 1."""
    return (decode(latent) / WHITE).clamp(-1, 1)


def measure_frechet(first: Tensor, second: Tensor) -> float:
    """The squared Fréchet distance between the Gaussians that fit two sets of features (N, F), as in FID."""
    a, b = first.double().T.cov(), second.double().T.cov()
    root_trace = torch.linalg.eigvals(a @ b).sqrt().real.sum()
    return float((first.mean(0) - second.mean(0)).square().sum() + a.trace() + b.trace() - 2 * root_trace)
