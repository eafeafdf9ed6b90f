"""A small spiking transformer beside two convolutional networks with as many parameters, on CIFAR-10 (JPEG).

All see 32,000 training images once, with 2 time steps, in fp16, with the same recipe, which was not tuned. That shows
that they learn and what it costs, not the accuracy that they can reach. Energy is modelled.

python -m benchmarks.transformer --json benchmarks/results/transformer.json
"""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial
from typing import Any

import torch

from benchmarks.support import common, datasets
from neuro_engine.calibration import calibrate
from neuro_engine.chip import Chip
from neuro_engine.core_group import CoreGroup
from neuro_engine.encoding import direct
from neuro_engine.models import assemble
from neuro_engine.models.topology import Block, Conv, Flatten, GlobalPool, Pool, Readout
from neuro_engine.models.transformer import spiking_transformer
from neuro_engine.network import SpikingNetwork
from neuro_engine.trace import Trace

STEPS, BATCH, IMAGES, LR = 2, 32, 32_000, 4e-3
_STEM = (Conv(16), Pool(), Conv(32), Pool(), Conv(64))
_NETWORKS: dict[str, Callable[..., SpikingNetwork]] = {
    "transformer": partial(spiking_transformer, classes=10, width=0.5),
    "residual": partial(assemble, (*_STEM, Block(64), Block(64), GlobalPool(), Flatten(), Readout(10))),
    "VGG": partial(assemble, (*_STEM, Conv(64), Pool(), Conv(128), Flatten(), Readout(10))),
}


def _row(name: str, seed: int, train: datasets.LabelledImages, test: datasets.LabelledImages) -> dict[str, Any]:
    torch.manual_seed(seed)
    batches = torch.randperm(len(train.labels))[:IMAGES].split(BATCH)
    network = _NETWORKS[name](channels=3, side=32)
    calibrate(network, direct(train.batch(batches[0])[0], STEPS))
    group, optimizer = CoreGroup(network, Chip.load("core20_28nm")), torch.optim.Adam(network.parameters())
    schedule = torch.optim.lr_scheduler.OneCycleLR(optimizer, LR, len(batches), pct_start=0.15)
    trace, began_s = Trace(), time.process_time()
    for x, labels in map(train.batch, batches):
        trace += (
            group.train_step(direct(x, STEPS), labels, torch.nn.functional.cross_entropy, optimizer).trace or Trace()
        )
        schedule.step()
    spent_s, cost = time.process_time() - began_s, group.compute_cost(trace)
    with torch.no_grad():
        tests = map(test.batch, torch.arange(len(test.labels)).split(100))
        right = sum(int((network.eval()(direct(x, STEPS)).argmax(1) == labels).sum()) for x, labels in tests)
    products = [part for (layer, _), part in cost.layers.items() if layer.endswith((".key_value", ".attend"))]
    return {
        "network": name,
        "seed": seed,
        "parameters": sum(p.numel() for p in network.parameters()),
        "accuracy": right / len(test.labels),
        "training_cpu_s": spent_s,
        "modelled_uj_an_image": 1e6 * cost.energy_j / trace.samples,
        "of_it_in_products": sum(part.energy_j for part in products) / cost.energy_j,
    }


def main() -> None:
    """Train each network with each seed."""
    options = common.parse_arguments(__doc__)
    torch.set_num_threads(1)
    seeds, (data, train, test) = [0] if options.quick else [0, 1, 2], datasets.load_cifar10(options.quick)
    rows = [{"data": data, **_row(name, seed, train, test)} for name in _NETWORKS for seed in seeds]
    common.finish("transformer", options, seeds, rows, [])


if __name__ == "__main__":
    main()
