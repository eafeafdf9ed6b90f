"""How closely a ResNet that is converted to spikes follows the ReLU network, and the CPU time of both.

The features are the means of the last stage's channels, for 48 training images of TrashNet at 128 pixels. Their
correlation is over all images and channels, after each channel's mean is subtracted. All conversions run for one time
step, and are calibrated on the same public images. With --quick, the images are digits.

python -m benchmarks.backbone_conversion --json benchmarks/records/backbone_conversion.json
"""

from __future__ import annotations

import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import torch
from support.results import finish, parse_arguments
from torch import Tensor

from benchmarks.pretrained.photos import PhotoSet
from neuro_engine.convert import from_ann
from neuro_engine.models import prepare_input, pretrained
from neuro_engine.models.pretrained.calibration_images import CALIBRATION_IMAGES, make_calibration_images
from workloads.readers.squares import SquareReader

IMAGES, BATCH = 48, 16
RESNET50 = "timm/resnet50.a1_in1k"


def read_images(name: str, size: int) -> Tensor:
    """Pixels in [0, 1] of training images of all classes."""
    with tempfile.TemporaryDirectory() as work:
        files = sorted(PhotoSet.unpack(name, Path(work)).folder.glob("train/*/*"))
        chosen = files[:: len(files) // IMAGES][:IMAGES]
        return torch.stack([torch.tensor(SquareReader(size)(file)) for file in chosen]).movedim(3, 1) / 255


def run_network(network: Callable[[Tensor], Tensor], images: Tensor) -> tuple[Tensor, float]:
    """The features (N, C), and the CPU time for an image in the fastest batch, in ms."""
    features, times_s = [], []
    for batch in images.split(BATCH):
        start_s = time.process_time()
        features.append(network(batch).float().mean((-2, -1)).flatten(0, -2))
        times_s.append(time.process_time() - start_s)
    return torch.cat(features), 1e3 * min(times_s) / BATCH


def correlate(features: Tensor, wanted: Tensor) -> float:
    """The correlation of two sets of features (N, C), each without its means over the examples."""
    a, b = ((x - x.mean(0)).flatten() for x in (features, wanted))
    return float(torch.cosine_similarity(a, b, dim=0))


@torch.no_grad()
def measure_network(name: str, data: str, *, with_from_ann: bool) -> list[dict[str, Any]]:
    """A row for the ReLU network, and one for each conversion."""
    source = pretrained.find_source(name)
    relu, spec = pretrained.load_relu_network(source), source.input
    images = prepare_input(read_images(data, spec.size), spec).contiguous(memory_format=torch.channels_last)
    wanted, image_ms = run_network(relu, images)
    rows: list[dict[str, Any]] = [{"method": "ReLU", "image_ms": image_ms, "file_bytes": source.path.stat().st_size}]

    def add_row(method: str, network: Callable[[Tensor], Tensor], start_s: float, units: Any = 1, **more: int) -> None:
        convert_s = time.process_time() - start_s
        features, image_ms = run_network(lambda batch: network(batch[None]), images)
        correlation = correlate(features * units, wanted)
        rows.append(
            {"method": method, "correlation": correlation, "image_ms": image_ms, "convert_s": convert_s, **more}
        )

    start_s = time.process_time()
    content = pretrained.convert_backbone(source)
    backbone = pretrained.load_backbone(content)
    units = backbone.units(backbone.info.stages)
    add_row("convert_backbone", backbone.network(), start_s, units, file_bytes=len(content))
    if with_from_ann:
        public = prepare_input(make_calibration_images(CALIBRATION_IMAGES, spec.size), spec)
        for method, steps in (("from_ann", None), ("from_ann, steps=1", 1)):
            start_s = time.process_time()
            add_row(method, from_ann(relu, public, max_spikes=pretrained.DEFAULT_SPIKES, steps=steps), start_s)
    return [{"network": name, "data": data, **row} for row in rows]


def main() -> None:
    """Measure ResNet-18 and ResNet-50."""
    options = parse_arguments(__doc__)
    torch.set_num_threads(1)
    data = "digits" if options.quick else "trashnet"
    rows = measure_network(pretrained.DEFAULT_BACKBONE, data, with_from_ann=not options.quick)
    if not options.quick:
        rows += measure_network(RESNET50, data, with_from_ann=False)
    finish("backbone_conversion", options, [0], rows, [])


if __name__ == "__main__":
    main()
