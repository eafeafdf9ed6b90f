"""What a user would do instead of `fine-tuned`: FedAvg in plain torch on the ReLU network, with its batch norms.

It has the preset's stages, size, batches, rounds and smoothed labels, and the same workers' images. On each data set,
the held-out images choose one of `RECIPES`.
"""

from __future__ import annotations

import copy
import dataclasses
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import torch
import torch.nn.functional as F
from torch import Tensor, nn

from benchmarks.pretrained.photos import Photos, PhotoSet
from benchmarks.support.ledger import Row
from neuro_engine.device import build_like
from neuro_engine.models.pretrained.relu_resnet import ReluResNet, load_relu_network
from workloads.data.distortion import shift, warp_or_shift
from workloads.image_classification.settings import Settings
from workloads.own_data import Layout, list_examples
from workloads.readers.squares import SquareReader

_HEAD_LR_FACTOR = 5.0
"""The head starts from zeros."""
_CONTRAST_FLOOR = 5.0
_SMOOTHING = 0.1
_MEAN = (0.485, 0.456, 0.406)
_STD = (0.229, 0.224, 0.225)
_SCORED_AT_ONCE = 32


class PeerRecipe(NamedTuple):
    """A learning rate, and what the ReLU network does as the preset does.

    Attributes:
        lr: of the stages.
        standardises: whether each image gets the mean 0 and one contrast, in place of ImageNet's scaling.
        warps: whether half of the images are rotated and zoomed. Otherwise all are only shifted.
    """

    lr: float
    standardises: bool = False
    warps: bool = False


RECIPES = {"usual": PeerRecipe(2e-3), "as the preset": PeerRecipe(4e-3, standardises=True, warps=True)}


class ReluClassifier(nn.Module):
    """The first stages of a ResNet and a linear head: pixels (B, 3, S, S) up to 255 to logits."""

    def __init__(self, settings: Settings, classes: int, recipe: PeerRecipe = RECIPES["usual"]) -> None:
        super().__init__()
        self.recipe = recipe
        whole = load_relu_network(settings.backbone)
        by_stage = {name: x for name, x in dataclasses.asdict(whole.layout).items() if isinstance(x, tuple)}
        shortened: dict[str, Any] = {name: x[: settings.stages] for name, x in by_stage.items()}
        layout = dataclasses.replace(whole.layout, **shortened)
        self.stages = ReluResNet(layout, whole.state_dict())
        self.head = nn.Linear(layout.channels[-1], classes)
        nn.init.zeros_(self.head.weight)
        nn.init.zeros_(self.head.bias)

    def forward(self, pixels: Tensor) -> Tensor:
        """The logits (B, classes)."""
        if self.recipe.standardises:
            std, mean = torch.std_mean(pixels.float(), (1, 2, 3), keepdim=True)
            images = (pixels - mean) / (std + _CONTRAST_FLOOR)
        else:
            mean, std = (build_like(self.head.bias, torch.tensor, x).view(3, 1, 1) for x in (_MEAN, _STD))
            images = (pixels / 255 - mean) / std
        images = images.contiguous(memory_format=torch.channels_last)
        logits: Tensor = self.head(self.stages(images).mean((2, 3)))
        return logits


def measure_peer(settings: Settings, photos: PhotoSet, parts: Path, seed: int, recipe: PeerRecipe) -> Row:
    """Train, and score on the held-out images and on the test images."""
    settings = dataclasses.replace(settings, lr=recipe.lr)
    began_s = time.process_time()
    reader = SquareReader.from_settings(settings)
    workers = sorted(parts.glob("worker-*"))
    shares = [_list_images([worker], photos.classes, held_out=False) for worker in workers]
    model = ReluClassifier(settings, len(photos.classes), recipe)
    rng = np.random.default_rng(seed)
    images = sum(len(share.files) for share in shares)
    for round_number in range(1, settings.rounds + 1):
        mean = {name: torch.zeros(x.shape) for name, x in model.state_dict().items()}
        for share in shares:
            local = copy.deepcopy(model)
            _train_epoch(local, share.read(reader), share.labels, settings, round_number, rng)
            for name, x in local.state_dict().items():
                mean[name] += x * (len(share.files) / images)
        model.load_state_dict(mean)
    accuracy, loss = _score(model, _list_images(workers, photos.classes, held_out=True), reader)
    row = {"held_out_accuracy": accuracy, "held_out_loss": loss, "run_cpu_s": time.process_time() - began_s}
    row["accuracy"], _ = _score(model, photos.list_test(), reader)
    return row


def _list_images(workers: Sequence[Path], classes: list[str], *, held_out: bool) -> Photos:
    files = []
    labels = []
    for worker in workers:
        for example in list_examples(worker, Layout(("images",))):
            if example.held_out == held_out:
                files.append(worker / example.path)
                labels.append(classes.index(example.label))
    return Photos(files, torch.tensor(labels))


def _train_epoch(
    model: ReluClassifier,
    pixels: Tensor,
    labels: Tensor,
    settings: Settings,
    round_number: int,
    rng: np.random.Generator,
) -> None:
    model.train()
    lr = settings.lr_in_round(round_number)
    optimizer = torch.optim.Adam(model.stages.parameters(), lr, fused=True)
    optimizer.add_param_group({"params": model.head.parameters(), "lr": lr * _HEAD_LR_FACTOR})
    steps = -(-len(labels) // settings.batch_size)
    for batch in torch.from_numpy(rng.permutation(len(labels))).tensor_split(steps):  # no tiny last batch
        optimizer.zero_grad()
        images = pixels[batch].float()
        logits = model((warp_or_shift if model.recipe.warps else shift)(images, rng, settings.mirror))
        F.cross_entropy(logits, labels[batch], label_smoothing=_SMOOTHING).backward()
        optimizer.step()


@torch.no_grad()
def _score(model: ReluClassifier, photos: Photos, reader: SquareReader) -> tuple[float, float]:
    """Accuracy and cross-entropy."""
    model.eval()
    logits = torch.cat([model(batch) for batch in photos.read(reader).split(_SCORED_AT_ONCE)])
    return float((logits.argmax(1) == photos.labels).double().mean()), float(F.cross_entropy(logits, photos.labels))
