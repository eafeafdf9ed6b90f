"""Trains the small teacher, from patches in memory. `objectives` trains the networks for photos.

The random numbers of step n depend only on the seed and n. A training that was stopped therefore gives the same
teacher.
"""

from __future__ import annotations

import copy
import json
import math
from collections.abc import Callable, Iterable
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Annotated

import numpy as np
import torch
from safetensors import safe_open
from safetensors.torch import save
from torch import Tensor

from neuro_engine.nesting import parse_json
from neurofed.storage.files import write_atomically
from workloads.settings import Range, require
from workloads.super_resolution.distilled.diffusion import DiffusionProcess
from workloads.super_resolution.distilled.unet import UNet
from workloads.super_resolution.photos import images
from workloads.super_resolution.photos.patches import build_pyramid, make_latent_pairs, random_crops, shuffle_channels

Progress = Callable[[int, float, UNet], None]
"""Function that is called with (finished steps, mean loss of the last steps, the averaged teacher)."""
_PYRAMID_LEVELS = 5
_LEAF_SIZE = 192
_SAMPLING_KEYS = {"kappa", "temperature"}
"""Parts of a recipe that do not affect the training."""


@dataclass(frozen=True, slots=True)
class SmallTeacherRecipe:
    """Settings for the training of a teacher."""

    steps: Annotated[int, Range(1, 10**9)] = 13_000
    """Number of optimizer steps."""
    batch: Annotated[int, Range(1, 1_000_000)] = 16
    """Number of patches per step."""
    lr: Annotated[float, Range(0.0)] = 1e-3
    """Highest learning rate of AdamW. The rate rises to it first, and then falls to 0 along a cosine."""
    warm_up: Annotated[int, Range(1, 10**9)] = 200
    """Number of steps in which the learning rate rises."""
    average: Annotated[float, Range(0.0, 1.0)] = 0.999
    """Decay of the exponential average of the weights. The teacher uses the averaged weights."""
    patches: Annotated[int, Range(1, 1_000_000)] = 450
    """Number of patches from each image."""
    leaves: Annotated[int, Range(0, 1_000_000)] = 900
    """Number of patches from generated dead leaves."""
    size: Annotated[int, Range(16, 4096)] = 64
    """Rows and columns of a patch, in pixels. A multiple of 8."""
    width: Annotated[int, Range(8, 4096)] = 48
    """Channels of the teacher. A multiple of 8."""
    kappa_mean: Annotated[float, Range(1e-3)] = 0.18
    """Centre of the range from which training draws kappa, log-uniformly."""
    kappa_spread: Annotated[float, Range(1.0)] = 5.5
    """The range is from `kappa_mean` / `kappa_spread` to `kappa_mean` * `kappa_spread`. With 1, kappa is fixed as in
    ResShift."""
    kappa: Annotated[float, Range(1e-3)] = 0.2
    """Noise of the teacher's own process. It can be changed after the training."""
    temperature: Annotated[float, Range(0.0, 1.0)] = 0.2
    """Temperature of the teacher's own process, see `diffusion`. It can be changed after the training."""
    seed: int = 0
    """Seed of patches, initial weights and noise."""


def make_patch_pool(recipe: SmallTeacherRecipe, sources: Iterable[tuple[str, images.Image]]) -> tuple[Tensor, Tensor]:
    """Make patches of images and dead leaves with their enlarged low-resolution versions, as `make_latent_pairs`."""
    rng = np.random.default_rng([recipe.seed, 1])
    patches = [
        random_crops(build_pyramid(image, rng, _PYRAMID_LEVELS, recipe.size), recipe.patches, recipe.size, rng)
        for _, image in sources
        if min(image.shape[:2]) >= recipe.size
    ]
    for index in range(math.ceil(recipe.leaves / recipe.patches)):
        left = min(recipe.patches, recipe.leaves - index * recipe.patches)
        patches.append(random_crops([images.generate_leaves(recipe.seed, index, _LEAF_SIZE)], left, recipe.size, rng))
    truth, enlarged = zip(*(make_latent_pairs(part) for part in patches), strict=True)
    return torch.cat(truth), torch.cat(enlarged)


class SmallTeacherTrainer:
    """The training of a teacher.

    Args:
        recipe: settings for the training.
        truth: patches in the latent (N, 48, h, w).
        enlarged: their low-resolution versions, enlarged.

    Attributes:
        teacher: the network with averaged weights.
        done: number of finished steps.
    """

    def __init__(self, recipe: SmallTeacherRecipe, truth: Tensor, enlarged: Tensor) -> None:
        self.recipe = recipe
        self._truth = truth
        self._enlarged = enlarged
        self.process = DiffusionProcess(kappa=recipe.kappa, temperature=recipe.temperature)
        with torch.random.fork_rng(devices=[]):
            torch.manual_seed(recipe.seed)
            self._net = UNet(self.process, recipe.width)
        self.teacher = copy.deepcopy(self._net)
        self._optimizer = torch.optim.AdamW(self._net.parameters(), lr=recipe.lr, weight_decay=0.0, fused=True)
        self.done = 0

    def step(self) -> float:
        """Do one optimizer step. Returns its loss, the mean squared error of the prediction of x0."""
        recipe = self.recipe
        generator = torch.Generator()
        generator.manual_seed(int(np.random.SeedSequence([recipe.seed, 2, self.done]).generate_state(1)[0]))
        indices = torch.randint(len(self._truth), (recipe.batch,), generator=generator)
        x0, y = shuffle_channels(self._truth[indices], self._enlarged[indices], generator)
        eta = self.process.eta(torch.randint(1, self.process.steps + 1, (recipe.batch,), generator=generator))
        spread = (2 * torch.rand(eta.shape, generator=generator) - 1) * math.log(recipe.kappa_spread)
        kappa = recipe.kappa_mean * spread.exp()
        noise = torch.randn(x0.shape, generator=generator)
        x = x0 + eta * (y - x0) + kappa * eta.sqrt() * noise
        loss = torch.nn.functional.mse_loss(self._net.predict_at(x, y, eta, kappa), x0)
        self._optimizer.zero_grad(set_to_none=True)
        loss.backward()
        torch.nn.utils.clip_grad_norm_(self._net.parameters(), 1.0)
        for group in self._optimizer.param_groups:
            group["lr"] = recipe.lr * self._lr_factor()
        self._optimizer.step()
        self.done += 1
        decay = min(recipe.average, (1 + self.done) / (10 + self.done))
        with torch.no_grad():
            for mean, new in zip(self.teacher.parameters(), self._net.parameters(), strict=True):
                mean.lerp_(new, 1 - decay)
        return loss.item()

    def run(self, folder: Path | None, progress: Progress, every: int = 500) -> UNet:
        """Train until the last step. Continue from the state in `folder`, and save the state there regularly.

        Returns:
            The teacher, frozen and in evaluation mode.

        Raises:
            ConfigError: if the state in `folder` belongs to another recipe.
        """
        if folder is not None:
            self._load(folder / "training.safetensors")
        recent_losses: list[float] = []
        while self.done < self.recipe.steps:
            recent_losses.append(self.step())
            if self.done % every == 0 or self.done == self.recipe.steps:
                if folder is not None:
                    self._save(folder / "training.safetensors")
                progress(self.done, float(np.mean(recent_losses)), self.teacher)
                recent_losses.clear()
        return self.teacher.eval().requires_grad_(False)

    def _lr_factor(self) -> float:
        rise = min(1.0, (self.done + 1) / self.recipe.warm_up)
        return rise * 0.5 * (1 + math.cos(math.pi * self.done / self.recipe.steps))

    def _save(self, path: Path) -> None:
        tensors = {f"net.{name}": p for name, p in self._net.state_dict().items()}
        tensors |= {f"mean.{name}": p for name, p in self.teacher.state_dict().items()}
        for name, parameter in self._net.named_parameters():
            moments = self._optimizer.state[parameter]
            tensors |= {f"{key}.{name}": moments[key] for key in ("exp_avg", "exp_avg_sq")}
        write_atomically(path, save(tensors, {"done": str(self.done), "recipe": json.dumps(asdict(self.recipe))}))

    def _load(self, path: Path) -> None:
        if not path.is_file():
            return
        with safe_open(path, framework="pt") as file:
            metadata = file.metadata()
            saved_recipe = parse_json(metadata["recipe"])
            for key, value in asdict(self.recipe).items():
                require(
                    key in _SAMPLING_KEYS or value == saved_recipe[key],
                    f"{path}: this training began with {key}={saved_recipe[key]}, got {value}: use another folder",
                )
            tensors = {name: file.get_tensor(name) for name in file.keys()}  # noqa: SIM118
        self.done = int(metadata["done"])
        for network, prefix in ((self._net, "net."), (self.teacher, "mean.")):
            network.load_state_dict({n.removeprefix(prefix): t for n, t in tensors.items() if n.startswith(prefix)})
        for name, parameter in self._net.named_parameters():
            state = {key: tensors[f"{key}.{name}"] for key in ("exp_avg", "exp_avg_sq")}
            self._optimizer.state[parameter] = {"step": torch.tensor(float(self.done)), **state}
