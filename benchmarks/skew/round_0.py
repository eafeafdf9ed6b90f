"""What a network without a refit before its training would reach in round 0. It shows how much training adds."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np

from benchmarks.skew.runs import use_folder
from neurofed import metrics
from workloads import registry
from workloads.image_classification.binary_resnet.model import measure_statistics
from workloads.task import evaluation_mode

_NORM_IMAGES = 400


def score_round_0(settings: Any, seed: int, train: Path, test: Path) -> float:
    """The accuracy of a run's initial network, with its batch norms and its head fitted to the images in `train`.

    One machine computes the feature statistics, because their totals do not depend on the partition.
    """
    task: Any = registry.load("image-classification").prepare(settings, seed)
    use_folder(task, train, held_out=False)
    model = task.build_model()
    task.calibrate(model)
    sample = np.random.default_rng(seed).permutation(len(task.data.train))[:_NORM_IMAGES].tolist()
    measure_statistics(model, task.collate(task.data.train.read(sample)).inputs)
    sums = task.sums()
    with evaluation_mode(model):
        sums.apply_totals(model, 0, sums.compute(model, 0, 0, 1, lambda *_: None))
    use_folder(task, test, held_out=True)
    return float(task.evaluate(model)[metrics.ACCURACY])
