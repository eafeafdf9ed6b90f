"""The training step of the preset, and of the same network with the same weights in SpikingJelly.

Ours is a worker's: in FP16, and it counts its operations. SpikingJelly runs in FP32, in multi-step mode with the torch
backend, and with fused Adam. It also has the trimmed kernels, and computes the first convolution once for all steps.
The faster of its two memory formats counts.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

import torch
import torch.nn.functional as F
from support import tiny_resnet18
from torch import Tensor, nn

from benchmarks.pretrained.photos import PhotoSet
from benchmarks.support.ledger import Row
from benchmarks.support.snn.peers import ResidualBlock
from benchmarks.support.snn.timing import ratio, ratio_quartiles, time_in_turns
from neuro_engine.chip import Chip
from neuro_engine.core_group import CoreGroup
from neuro_engine.layers import BinaryResidual
from neuro_engine.models import Classifier
from workloads.image_classification import WORKLOAD
from workloads.image_classification.binary_resnet.task import BinaryResNetClassification
from workloads.readers.squares import SquareReader

OURS = "NeuroFed"
_FORMATS = {"SpikingJelly": torch.contiguous_format, "SpikingJelly, channels last": torch.channels_last}
_ROUNDS = 9
_LR = 1e-5
"""So that the spike rates stay those of the first weights."""


class JellyResNet(nn.Module):
    """A copy of our network: inputs (T, B, 3, S, S), equal in all steps, to logits (B, classes)."""

    def __init__(self, ours: Classifier) -> None:
        from spikingjelly.activation_based import layer

        super().__init__()
        self.stem = _copy_synapse(ours.layers["conv1"])
        layers = [_make_neurons(), layer.MaxPool2d(2, step_mode="m")]
        for block in ours.layers.values():
            if isinstance(block, BinaryResidual):
                first, second = map(_copy_synapse, block.body.values())
                shortcut = nn.Identity() if block.shortcut is None else _copy_synapse(block.shortcut)
                layers += [ResidualBlock(nn.Sequential(first, _make_neurons(), second), shortcut), _make_neurons()]
        self.layers = nn.Sequential(*layers)
        state = ours.layers["readout"].state_dict()
        self.readout = nn.Linear(*reversed(state["weight"].shape))
        self.readout.load_state_dict(state)

    def forward(self, x: Tensor) -> Tensor:
        """Run the network with new neurons."""
        from spikingjelly.activation_based import functional

        functional.reset_net(self)
        current = self.stem(x[:1])
        logits: Tensor = self.readout(self.layers(current.expand(len(x), *current.shape[1:])).mean((0, 3, 4)))
        return logits


def _copy_synapse(ours: Any) -> nn.Module:
    from spikingjelly.activation_based import layer

    outputs, inputs, kernel, _ = ours.weight.shape
    conv = layer.Conv2d(inputs, outputs, kernel, ours.synapse.stride, ours.synapse.padding, bias=False, step_mode="m")
    conv.load_state_dict({"weight": ours.weight})
    norm = layer.BatchNorm2d(outputs, step_mode="m")
    norm.load_state_dict(ours.norm.state_dict(), strict=False)
    return nn.Sequential(conv, norm)


def _make_neurons() -> Any:
    """Without a leak, with a soft reset, and with the triangle as their surrogate."""
    from spikingjelly.activation_based import neuron, surrogate

    triangle = surrogate.PiecewiseQuadratic(1.0)
    return neuron.IFNode(v_reset=None, surrogate_function=triangle, detach_reset=False, step_mode="m")


def _prepare_peer(ours: Classifier, inputs: Tensor, labels: Tensor, order: torch.memory_format) -> Callable[[], None]:
    peer = JellyResNet(ours).to(memory_format=order)  # type: ignore[call-overload]
    images = inputs[0].contiguous(memory_format=order).expand(inputs.shape)
    optimizer = torch.optim.Adam(peer.parameters(), _LR, fused=True)

    def step() -> None:
        optimizer.zero_grad()
        F.cross_entropy(peer(images), labels).backward()
        optimizer.step()

    return step


def measure_step(photos: PhotoSet, *, quick: bool) -> Row:
    """Time both on one batch of training images, from the preset's first weights."""
    changes = {"weights": "random", "width": str(tiny_resnet18.WIDTH)} if quick else {}
    task = BinaryResNetClassification(WORKLOAD.settings("resnet18", changes), 0)
    model, batch_size = task.build_model(), task.settings.batch_size
    task.calibrate(model)
    files = sorted(photos.folder.glob("train/*/*"))
    files = files[:: len(files) // batch_size][:batch_size]
    read = SquareReader.from_settings(task.settings)
    batch = task.collate([(read(file), photos.classes.index(file.parent.name)) for file in files])
    steps: dict[str, Callable[[], object]] = {
        name: _prepare_peer(model, batch.inputs, batch.targets, order) for name, order in _FORMATS.items()
    }
    group = CoreGroup(model, Chip.load("vcu128_x5"), precision=task.precision)
    optimizer = torch.optim.Adam(model.parameters(), _LR, fused=True)
    steps[OURS] = partial(group.train_step, batch.inputs, batch.targets, F.cross_entropy, optimizer)
    timings = time_in_turns(steps, rounds=1 if quick else _ROUNDS, passes=1)
    ms_per_image = {name: timing.row()["cpu_ms"] / batch_size for name, timing in timings.items()}
    peer = min(_FORMATS, key=ms_per_image.__getitem__)
    return {
        "batch": batch_size,
        "cpu_ms_per_image": ms_per_image[OURS],
        "spikingjelly_cpu_ms_per_image": ms_per_image[peer],
        "cpu_ms_per_image_by_contestant": ms_per_image,
        "speed_over_spikingjelly": ratio(timings[peer], timings[OURS]),
        "speed_quartiles": ratio_quartiles(timings[peer], timings[OURS]),
    }
