"""The features that each kind of network gives its head, and those of a head on two stages as in `resnet18-counts`.

Each function takes a task, its model and a file. It returns both kinds of features, each (copies, F). Row 0 is of the
example itself, and further rows are of the augmented copies that the preset adds to its statistics.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import torch
import torch.nn.functional as F
from torch import Tensor

from neuro_engine.models.pretrained.stages import run_stages
from neuro_engine.models.pretrained.trained_stages import compute_place_moments
from workloads.image_classification.model import uses_embedding
from workloads.readers.clips.views import LEVELS
from workloads.readers.squares import SquareReader
from workloads.tclsta.pretrained.extractor import FeatureExtractor
from workloads.tclsta.settings import COLOURS
from workloads.training.last_sums import MAX_FEATURES, weigh_time_steps

_VARIED_COPIES = 4


class Features(NamedTuple):
    """Those of the preset's head, and those of two stages."""

    preset: Tensor
    two_stages: Tensor


def _average_cells(maps: Sequence[Tensor]) -> Tensor:
    """The means of 2x2 cells of maps (N, C, H, W). As in `resnet18-counts`, wide maps get one mean for each channel."""
    side = 2 if 4 * sum(x.shape[1] for x in maps) <= MAX_FEATURES else 1
    return torch.cat([F.adaptive_avg_pool2d(x.float(), side).flatten(1) for x in maps], 1)


def _read_image(task: Any, file: Path) -> Tensor:
    return torch.tensor(SquareReader.from_settings(task.settings)(file)[None])


def describe_with_backbone(task: Any, model: Any, file: Path) -> Features:
    """An image in a frozen or fine-tuned backbone. The candidate has stages 2 and 3."""
    stages = model.layers["stages"] if task.settings.fine_tune else task.frozen.network.layers["backbone"]
    outputs: list[Any] = run_stages(list(stages.values()), task.scale_images(_read_image(task, file)), means=True)
    parts, info = [output.means[0] for output in outputs], task.backbone.info
    if uses_embedding(info, task.settings):
        parts = [parts[-2], task.backbone.embed(outputs[-1].maps[0]) * info.max_spikes]
    return Features(torch.cat(parts, 1), _average_cells([output.maps[0] for output in outputs[1:3]]))


def describe_with_small_network(task: Any, model: Any, file: Path) -> Features:
    """An image in `conv3_fc`. The candidate has its last two convolutions, after their pools."""
    x, rates = task.encode(_read_image(task, file)), {}
    *hidden, (_, readout) = model.layers.items()
    factors = weigh_time_steps(readout, len(x))
    for name, layer in hidden:
        x = layer(x)
        rates[name] = torch.tensordot(factors / factors.sum(), x.float(), 1)
    return Features(rates["linear1"], _average_cells([rates["pool2"], rates["pool3"]]))


def describe_motion(task: Any, model: Any, file: Path) -> Features:
    """A clip in the motion stream. The candidate has both of its stages, for each image of the clip."""
    view, size = task.reader(file)[:1], task.settings.size
    rng = np.random.default_rng(list(file.name.encode()))
    copies = torch.cat([task.encode(view), task.encode(view.repeat(_VARIED_COPIES, 0), rng)], 1)
    images = copies.reshape(1, -1, COLOURS, size, size)
    outputs: list[Any] = run_stages(list(model.layers["stages"].values()), images, means=True)
    preset = torch.cat([*(output.means for output in outputs), compute_place_moments(outputs[0].maps)], 2)
    cells = _average_cells([output.maps[0] for output in outputs])
    return Features(*(x.reshape(1 + _VARIED_COPIES, -1) for x in (preset, cells)))


def describe_frames(task: Any, _model: Any, file: Path) -> Features:
    """A clip's whole frames in the static stream. The candidate has stages 2 and 3."""
    extractor: FeatureExtractor = task._extractor
    assert extractor.backbone is not None
    clip = extractor.reader.unpack(torch.tensor(extractor.reader(file)))
    maps = extractor.backbone.compute_maps((clip.whole[extractor.layout.static_frames] * LEVELS).round().byte())
    last = maps[max(maps)]
    preset = extractor.backbone.converted.embed(last) if extractor.layout.embeds else last.mean((2, 3))
    preset, cells = preset.mean(0, keepdim=True), _average_cells([maps[2], maps[3]]).mean(0, keepdim=True)
    return Features(preset if extractor.layout.embeds else preset.sqrt(), cells.sqrt())  # as the stream takes roots
