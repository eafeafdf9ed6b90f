"""The baseline: the frozen ReLU network with a linear head, trained on all workers' images in one place."""

from __future__ import annotations

import itertools

import numpy as np
import torch
from sklearn.linear_model import RidgeClassifierCV
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import StandardScaler
from torch import Tensor

from benchmarks.pretrained.photos import PhotoSet
from benchmarks.support.ledger import Row
from neuro_engine.models.pretrained import load_relu_network
from workloads.readers.squares import SquareReader

_MEAN, _STD = torch.tensor([[0.485, 0.456, 0.406], [0.229, 0.224, 0.225]]).view(2, 3, 1, 1)


def scale_pixels(pixels: Tensor) -> Tensor:
    """Bytes (B, 3, H, W) as the input of a network that was trained on ImageNet."""
    scaled: Tensor = (pixels / 255 - _MEAN) / _STD
    return scaled.contiguous(memory_format=torch.channels_last)


def score_ridge(train: Tensor, train_labels: Tensor, test: Tensor, test_labels: Tensor) -> float:
    """Test accuracy of ridge regression on features. Leave-one-out on the training images chooses its penalty."""
    head = make_pipeline(StandardScaler(), RidgeClassifierCV(np.logspace(0, 5, 11)))
    return float(head.fit(train.double().numpy(), train_labels).score(test.double().numpy(), test_labels))


@torch.no_grad()
def measure_frozen_relu(photos: PhotoSet, backbone: str, reader: SquareReader) -> Row:
    """Accuracy with the usual features and with the preset's. The better one counts. Nothing here is random.

    The usual ones are the channels' means at the ends of stages 2 to 4. The preset averages all blocks of each stage.
    """
    network, inputs = load_relu_network(backbone), list[Tensor]()
    blocks = [list(network.layout.blocks(stage)) for stage in network.layout.stages]
    for block in itertools.chain(*blocks):
        convolution = network.get_submodule(block.body[0].name)
        convolution.register_forward_pre_hook(lambda _, maps: inputs.append(maps[0].mean((2, 3))))

    def compute_features(pixels: Tensor) -> tuple[Tensor, Tensor]:
        inputs.clear()
        last = network(scale_pixels(pixels)).mean((2, 3))
        outputs = iter([*inputs[1:], last])
        stages = [torch.stack([next(outputs) for _ in stage]) for stage in blocks]
        return torch.cat([stage[-1] for stage in stages[1:]], 1), torch.cat([stage.mean(0) for stage in stages], 1)

    train, test = photos.list_training(), photos.list_test()
    train_kinds, test_kinds = (
        map(torch.cat, zip(*map(compute_features, part.read(reader).split(16)), strict=True)) for part in (train, test)
    )
    ends, means = (score_ridge(a, train.labels, b, test.labels) for a, b in zip(train_kinds, test_kinds, strict=True))
    return {"accuracy": max(ends, means), "accuracy_stage_ends": ends, "accuracy_block_means": means}
