"""The baseline: the frozen ReLU network with a linear head, trained on all workers' images in one place."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
import torch
from sklearn.linear_model import RidgeClassifierCV
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import StandardScaler
from torch import Tensor

from benchmarks.pretrained.photos import PhotoSet
from benchmarks.support.ledger import Row
from neuro_engine.models.pretrained import load_relu_network
from workloads.data.transforms import SquareReader

_MEAN, _STD = torch.tensor([[0.485, 0.456, 0.406], [0.229, 0.224, 0.225]]).view(2, 3, 1, 1)


def scale_pixels(pixels: Tensor) -> Tensor:
    """Bytes (B, 3, H, W) as the input of a network that was trained on ImageNet."""
    return ((pixels / 255 - _MEAN) / _STD).contiguous(memory_format=torch.channels_last)


def score_ridge(train: Tensor, train_labels: Tensor, test: Tensor, test_labels: Tensor) -> float:
    """Test accuracy of ridge regression on features. Leave-one-out on the training images chooses its penalty."""
    head = make_pipeline(StandardScaler(), RidgeClassifierCV(np.logspace(0, 5, 11)))
    return float(head.fit(train.double().numpy(), train_labels).score(test.double().numpy(), test_labels))


@torch.no_grad()
def measure_frozen_relu(photos: PhotoSet, backbone: str, reader: SquareReader, stages: Sequence[int]) -> Row:
    """Accuracy with the channels' means of some stages as features. Nothing in it is random."""
    network = load_relu_network(backbone)

    def compute_features(pixels: Tensor) -> Tensor:
        maps = (network.maps(scale_pixels(batch)) for batch in pixels.split(16))
        return torch.cat([torch.cat([batch[stage].mean((2, 3)) for stage in stages], 1) for batch in maps])

    train, test = photos.list_training(), photos.list_test()
    train_features, test_features = (compute_features(part.read(reader)) for part in (train, test))
    return {"accuracy": score_ridge(train_features, train.labels, test_features, test.labels)}
