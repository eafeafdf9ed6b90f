"""One training step and one prediction. `neurofed doctor` runs this in its own process, because it may crash."""

from __future__ import annotations

import math
import sys

import torch
import torch.nn.functional as F

from neuro_engine.calibration import calibrate
from neuro_engine.chip import Chip
from neuro_engine.core_group import CoreGroup
from neuro_engine.models import build
from neuro_engine.trace import Trace

_SHAPE = (4, 8, 3, 32, 32)
"""Time steps, batch and image. The first layer's maps then have some MiB, so they take the memory of a real run."""


def train_and_predict() -> str:
    """Train the workloads' default network on random images, and predict one. Returns a line for the user.

    Raises:
        ArithmeticError: if a result is not finite, or a layer has not learnt.
    """
    torch.manual_seed(0)
    images = torch.rand(_SHAPE)
    labels = torch.arange(images.shape[1])
    network = build("conv3", classes=len(labels))
    calibrate(network, images[:, :1])
    before = {name: weight.detach().clone() for name, weight in network.named_parameters() if weight.ndim > 1}

    group = CoreGroup(network, Chip.load("core20_28nm"))
    step = group.train_step(images, labels, F.cross_entropy, torch.optim.SGD(network.parameters(), lr=0.1))
    if not math.isfinite(step.loss):
        raise ArithmeticError(f"the loss is {step.loss}")
    for name, weight in before.items():
        if torch.equal(weight, network.get_parameter(name)):
            raise ArithmeticError(f"the step has not changed {name}")

    network.eval()
    with torch.no_grad(), network.recording(Trace()):
        scores = network(images[:, :1])
    if not scores.isfinite().all():
        raise ArithmeticError(f"the predicted scores are {scores.tolist()}")
    return f"trained one step on {len(labels)} images, and predicted one"


if __name__ == "__main__":
    torch.set_num_threads(1)
    sys.stdout.write(train_and_predict())
