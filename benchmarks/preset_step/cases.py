"""The step of each preset, and those of its peers."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from types import MappingProxyType
from typing import NamedTuple

import torch
import torch.nn.functional as F
from support import esrgan_source, imdn_source
from torch import Tensor, nn

from benchmarks import train_step
from benchmarks.fine_tuning.relu_peer import ReluClassifier
from benchmarks.preset_step import upscalers
from benchmarks.preset_step.peers import FLOAT32, Contestant, Peer, fold_norms, make_classifier_peer
from benchmarks.pretrained.federation import write_tiny_backbone
from benchmarks.pretrained.photos import PhotoSet
from benchmarks.real_video.motion_twins import ReluStages
from benchmarks.support.snn.cases import SpeedCase, build_case
from neuro_engine import layers
from neuro_engine.chip import Chip
from neuro_engine.core_group import CoreGroup
from neuro_engine.trace import Trace
from neurofed.options.spec import DEFAULT_CHIP
from worker.trainer import train_batch
from workloads import registry
from workloads.base import Batch
from workloads.image_classification.settings import Settings as ImageSettings
from workloads.own_data import OwnData, list_examples
from workloads.super_resolution import WORKLOAD as UPSCALERS
from workloads.super_resolution.integer.fast import FastUpscaler
from workloads.task import AnyTask, LocalTraining, as_task, evaluation_mode
from workloads.tclsta import WORKLOAD as VIDEOS
from workloads.tclsta.fine_tuned.task import MotionTask
from workloads.training.device import place

OURS = "NeuroFed"
PRESET_SIZE, UNTUNED_SIZE = "preset's size", "untuned size"
Contestants = dict[str, Contestant]
_PARTITIONS = 10
_PATCHES = 8


class Setup(NamedTuple):
    """A folder for unpacked data, the settings that differ from the preset, and whether the networks are tiny."""

    work: Path
    changed: Mapping[str, str]
    quick: bool


def compare_with_relus(case: SpeedCase, images: Tensor) -> Contestants:
    """The steps of a chain of layers, and of ReLUs in its place, with and without batch norms."""

    def make_peer(*, norms: bool) -> Peer:
        model = nn.Sequential()
        for layer in case.network.layers.values():
            if isinstance(layer, layers.SpikingConv2d):
                outputs, _, side, _ = layer.weight.shape
                model.append(nn.LazyConv2d(outputs, side, layer.synapse.stride, layer.synapse.padding, bias=not norms))
                model.extend([nn.BatchNorm2d(outputs) if norms else nn.Identity(), nn.ReLU(inplace=True)])
            elif isinstance(layer, layers.MaxPool2d):
                model.append(nn.MaxPool2d(layer.kernel_size))
            elif isinstance(layer, layers.SpikingLinear):
                model.extend([nn.LazyLinear(len(layer.weight)), nn.ReLU(inplace=True)])
            elif isinstance(layer, layers.Readout):
                model.append(nn.LazyLinear(len(layer.weight)))
            else:
                model.append(nn.Flatten())
        model(images)
        return make_classifier_peer(model, [(images, case.targets)])

    peers = [*make_peer(norms=True).iter_forms(), *make_peer(norms=False).iter_forms(", no norms")]
    return {OURS: Contestant(train_step.make_our_step(case)), **dict(peers)}


def prepare_signs(_: Setup) -> Contestants:
    """The preset `traffic-signs`, on generated images."""
    case = build_case("traffic-signs")
    images = torch.cat([case.inputs[0], case.inputs[0].flip(2)])  # the preset's batch has 32
    case = SpeedCase(case.network, images.expand(len(case.inputs), *images.shape), case.targets.repeat(2))
    return compare_with_relus(case, case.inputs[0])


def prepare_events(_: Setup) -> Contestants:
    """The preset `events`, on the events of generated clips."""
    case = build_case("events")
    return compare_with_relus(case, case.inputs.transpose(0, 1).flatten(1, 2))


def prepare_depthwise(_: Setup) -> Contestants:
    """A depthwise separable network and its twin."""
    case = build_case("depthwise")
    twin = train_step.make_peer_step(case, train_step.EAGER)
    return {OURS: Contestant(train_step.make_our_step(case)), FLOAT32: Contestant(twin)}


def prepare_fine_tuned(setup: Setup) -> Contestants:
    """The preset `fine-tuned`, and the ResNet from which it was converted."""
    changed = {"backbone": write_tiny_backbone(setup.work), "size": "16"} if setup.quick else _name_blood(setup.work)
    workload = registry.load("image-classification")
    settings = workload.settings("fine-tuned", changed)
    task = as_task(workload.prepare(settings, 0))
    ours, batches = _prepare_classifier(task, _PARTITIONS)
    peer = ReluClassifier(settings, len(task.classes))
    fold_norms(peer.stages)
    pixels = [(batch.inputs.view(-1, 3, settings.size, settings.size) * 58 + 115, batch.targets) for batch in batches]
    return {OURS: ours, **dict(make_classifier_peer(peer, pixels).iter_forms())}


def prepare_gestures(setup: Setup) -> Contestants:
    """The videos' preset `fine-tuned`, on the clips of one person."""
    from benchmarks.real_video import clip_sets  # needs the extra video

    folder = setup.work / "people" / "worker-0"
    if not folder.exists():
        clip_sets.give_each_person_a_worker(clip_sets.unpack(clip_sets.GESTURES, setup.work), folder.parent)
    classes = ",".join(sorted(path.name for path in folder.glob("*/")))
    settings = VIDEOS.settings("fine-tuned", {"classes": classes, **setup.changed})
    task = MotionTask(settings, 0)
    task.use_own_data(OwnData(folder, list_examples(folder, settings.takes)))
    ours, batches = _prepare_classifier(task, 1)
    clips = [(batch.inputs[..., : settings.frames * settings.size**2], batch.targets) for batch in batches]
    stages = ReluStages(settings)
    fold_norms(stages.network)
    peer = nn.Sequential(stages, nn.Flatten(0, 1), nn.LazyLinear(len(task.classes)))
    peer(clips[0][0])
    return {OURS: ours, **dict(make_classifier_peer(peer, clips).iter_forms())}


def prepare_deep(preset: str, setup: Setup) -> Contestants:
    """A preset of the deep ResNet, on blood cells. `benchmarks.binary_resnet` has a spiking peer for `resnet18`."""
    workload = registry.load("image-classification")
    settings = workload.settings(preset, {**_name_blood(setup.work), **setup.changed})
    task = as_task(workload.prepare(settings, 0))
    ours, batches = _prepare_classifier(task, 1)  # a worker with fewer images would not take the preset's batch
    kind, stages = (TwoStagePeer, "3") if settings.head == "two-stages" else (ReluClassifier, "4")
    peer = kind(workload.settings("fine-tuned", {"stages": stages}), len(task.classes))
    for name, layer in list(peer.named_modules()):
        if isinstance(layer, nn.Conv2d | nn.BatchNorm2d | nn.Linear):
            layer.reset_parameters()  # the preset also starts from random weights
        if isinstance(layer, nn.Conv2d) and name.startswith("stages.layer4."):
            peer.set_submodule(name, OnePixelConv(layer))
    pixels = [(batch.inputs[0] * 58 + 115, batch.targets) for batch in batches]
    return {OURS: ours, **dict(make_classifier_peer(peer, pixels).iter_forms())}


def prepare_upscaler(preset: str, setup: Setup) -> Contestants:
    """A preset of super-resolution with integer spikes."""
    changed = {"lr": str(upscalers.LR), **({"data": "leaves"} if setup.quick else {}), **setup.changed}
    if preset != "fast":
        path = (imdn_source if preset == "pretrained" else esrgan_source).find_weights(setup.work, quick=setup.quick)
        changed["backbone"] = str(path)
    task = as_task(UPSCALERS.prepare(UPSCALERS.settings(preset, changed), 0))
    model = task.build_model()
    task.calibrate(model)
    place(model)
    training = task.start_round(model.train(), 0, 1, 1)
    batches = list(itertools.islice(training.batches, _PATCHES))
    if isinstance(model, FastUpscaler):
        source, enlarge = upscalers.read_fast(model)
    else:
        source, enlarge = (upscalers.read_imdn if preset == "pretrained" else upscalers.read_esrgan)(path)
    peer = upscalers.make_upscaler_peer(source, enlarge, training.loss, batches)
    return {OURS: _make_worker_step(model, training, batches), **dict(peer.iter_forms())}


class TwoStagePeer(ReluClassifier):
    """Three stages, and a head on the means of 2x2 cells of the last two, as in `resnet18-counts`."""

    def __init__(self, settings: ImageSettings, classes: int) -> None:
        super().__init__(settings, classes)
        self.head = nn.Linear(4 * sum(self.stages.layout.channels[1:]), classes)

    def forward(self, pixels: Tensor) -> Tensor:
        maps = self.stages.maps(((pixels - 115) / 58).contiguous(memory_format=torch.channels_last))
        cells = [F.adaptive_avg_pool2d(maps[stage], 2).flatten(1) for stage in (3, 2)]
        logits: Tensor = self.head(torch.cat(cells, 1))
        return logits


class OnePixelConv(nn.Module):
    """A convolution with one output pixel, as a matrix product. As in the preset, no weight sees only padding."""

    def __init__(self, conv: nn.Conv2d) -> None:
        super().__init__()
        self.side = min(conv.kernel_size[0], conv.stride[0])
        self.linear = nn.Linear(conv.in_channels * self.side**2, conv.out_channels, bias=False)

    def forward(self, x: Tensor) -> Tensor:
        """Maps (B, C, stride, stride) to (B, O, 1, 1)."""
        output: Tensor = self.linear(x[..., : self.side, : self.side].movedim(1, 3).flatten(1))
        return output[..., None, None]


def _name_blood(work: Path) -> dict[str, str]:
    return {"data": "folder", "folder": str(PhotoSet.unpack("blood", work).folder)}


def _prepare_classifier(task: AnyTask, partitions: int) -> tuple[Contestant, list[Batch]]:
    """A step on the next of the first worker's full batches, and these."""
    model = task.build_model()
    if (sums := task.sums()) and sums.before_training:
        with evaluation_mode(model):
            sums.apply_totals(model, 0, sums.compute(model, 0, 0, partitions, lambda *_: None))
    else:
        task.calibrate(model)
    place(model)
    training = task.start_round(model.train(), 0, partitions, 1)
    batches = list(training.batches)
    batches = [batch for batch in batches if batch.size == batches[0].size]
    return _make_worker_step(model, training, batches), batches


def _make_worker_step(model: nn.Module, training: LocalTraining, batches: Sequence[Batch]) -> Contestant:
    group, upcoming, of_round = CoreGroup(model, Chip.load(DEFAULT_CHIP)), itertools.cycle(batches), Trace()

    def step() -> None:
        nonlocal of_round
        of_round += train_batch(group, training, next(upcoming)).trace or Trace()

    return Contestant(step)


class Net(NamedTuple):
    """How to prepare a network's steps, how often each is timed, and the settings of its untuned size."""

    prepare: Callable[[Setup], Contestants]
    rounds: int
    untuned: Mapping[str, str] = MappingProxyType({})
    is_quick: bool = True


NETS = {
    "fine-tuned": Net(prepare_fine_tuned, 11),
    "super-resolution, pretrained": Net(partial(prepare_upscaler, "pretrained"), 15, {"size": "136"}),
    "super-resolution, perceptual": Net(partial(prepare_upscaler, "perceptual"), 15, {"size": "136"}),
    "super-resolution, fast": Net(partial(prepare_upscaler, "fast"), 31, {"size": "136"}),
    "traffic-signs": Net(prepare_signs, 15),
    "events": Net(prepare_events, 75),
    "gestures": Net(prepare_gestures, 11, {"size": "72"}, is_quick=False),
    "resnet18": Net(partial(prepare_deep, "resnet18"), 11, {"batch_size": "48"}, is_quick=False),
    "resnet18-counts": Net(partial(prepare_deep, "resnet18-counts"), 7, {"batch_size": "112"}, is_quick=False),
    "depthwise": Net(prepare_depthwise, 5, is_quick=False),
}
