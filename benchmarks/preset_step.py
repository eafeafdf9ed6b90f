"""A training step of the main presets, compared with the ReLU network that a user would train in torch instead.

NeuroFed makes a worker's step: the preset's model, loss and optimizer, in fp16, counting operations. A classifier's
peer has the same layers with batch norms, and one time step. It is channels-last, with fused Adam. For `events`, it
sees the time steps as channels. `fine-tuned` gets blood cells, and the gestures are MSR Action3D's, each after a round
of sums. The peers of super-resolution are the published networks, with our loss and our Muon. A depthwise network is
compared with its spiking twin in eager torch. Contestants take turns, and CPU times are compared on one thread.

The speed of two threads is in wall time, so it needs an idle machine. Beside it, a loop of matrix products shows what
two threads can gain there. The rows of other processors stay in the file of `--json`. With --quick, the networks are
tiny and random.
"""

from __future__ import annotations

import itertools
import json
import os
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest.mock import patch

os.environ.setdefault("OMP_WAIT_POLICY", "passive")  # before torch loads, as in a worker

import torch
import torch.nn.functional as F
from support.results import finish, must, name_processor, parse_arguments
from torch import Tensor, nn

from benchmarks import train_step
from benchmarks.fine_tuning.relu_peer import ReluClassifier
from benchmarks.pictures.step import prepare_steps, put_channels_last
from benchmarks.pretrained.federation import write_tiny_backbone
from benchmarks.pretrained.photos import PhotoSet
from benchmarks.real_video.motion_twins import ReluStages
from benchmarks.support.ledger import Row
from benchmarks.support.snn import timing
from benchmarks.support.snn.cases import SpeedCase, build_case
from neuro_engine import layers
from neuro_engine.chip import Chip
from neuro_engine.core_group import CoreGroup
from neuro_engine.kernels.native.binding import call
from neuro_engine.precision import LossScaler
from neuro_engine.threads import use_threads
from neuro_engine.trace import Trace
from neurofed.revision import commit
from worker.memory import reuse_heap
from worker.trainer import train_batch
from workloads import registry
from workloads.base import Batch
from workloads.image_classification.settings import Settings as ImageSettings
from workloads.own_data import OwnData, list_examples
from workloads.task import AnyTask, as_task, evaluation_mode
from workloads.tclsta import WORKLOAD as VIDEOS
from workloads.tclsta.fine_tuned.task import MotionTask

StepFunction = Callable[[], object]
Contestants = dict[str, StepFunction]
OURS, RIVAL = "NeuroFed", "torch"
TARGETS = {
    "fine-tuned": 1.5,
    "super-resolution, pretrained": 1.0,
    "super-resolution, perceptual": 0.8,
    "events": 0.8,
    "gestures": 1.1,
    "traffic-signs": 1.3,
    "depthwise": 1.2,
    "resnet18-counts": 1.4,
}
"""`resnet18` has none. It computes several time steps, as `events` does, and their peers one."""
TWO_THREADS_TARGET = 0.8
_CONTROL_PRODUCTS, _CONTROL_SIDE = 16, 512
_ROUNDS = 15
_PROFILED = "super-resolution, pretrained", "events"
_PARTITIONS = 10
_LR = 1e-5
"""So low that the firing rates stay as they are."""


def make_torch_step(model: nn.Module, batches: Sequence[tuple[Tensor, Tensor]]) -> StepFunction:
    """A step of a ReLU network on the next of some images and labels."""
    model.to(memory_format=torch.channels_last)  # type: ignore[call-overload]
    optimizer = torch.optim.Adam(model.parameters(), _LR, fused=True)
    upcoming = itertools.cycle([(put_channels_last(x), y) for x, y in batches])

    def step() -> None:
        images, labels = next(upcoming)
        optimizer.zero_grad()
        F.cross_entropy(model(images), labels).backward()
        optimizer.step()

    return step


def compare_with_relus(case: SpeedCase, images: Tensor) -> Contestants:
    """The steps of a chain of layers, and of ReLUs in its place, with and without batch norms."""

    def make_step(*, norms: bool) -> StepFunction:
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
        return make_torch_step(model, [(images, case.targets)])

    ours = train_step.make_our_step(case)
    return {OURS: ours, RIVAL: make_step(norms=True), f"{RIVAL} without norms": make_step(norms=False)}


def prepare_signs() -> Contestants:
    """The preset `traffic-signs`, on generated images."""
    case = build_case("traffic-signs")
    images = torch.cat([case.inputs[0], case.inputs[0].flip(2)])  # the preset's batch has 32
    case = SpeedCase(case.network, images.expand(len(case.inputs), *images.shape), case.targets.repeat(2))
    return compare_with_relus(case, case.inputs[0])


def prepare_events() -> Contestants:
    """The preset `events`, on the events of generated clips."""
    case = build_case("events")
    return compare_with_relus(case, case.inputs.transpose(0, 1).flatten(1, 2))


def prepare_depthwise() -> Contestants:
    """A depthwise separable network and its twin."""
    case = build_case("depthwise")
    return {OURS: train_step.make_our_step(case), RIVAL: train_step.make_peer_step(case, train_step.EAGER)}


def prepare_fine_tuned(work: Path, *, quick: bool) -> Contestants:
    """The preset `fine-tuned`, and the ResNet from which it was converted."""
    changed = {"backbone": write_tiny_backbone(work), "size": "16"}
    if not quick:
        changed = {"data": "folder", "folder": str(PhotoSet.unpack("blood", work).folder)}
    workload = registry.load("image-classification")
    settings = workload.settings("fine-tuned", changed)
    task = as_task(workload.prepare(settings, 0))
    step, batches = _prepare_worker_step(task, _PARTITIONS)
    shape = -1, 3, settings.size, settings.size
    pixels = [(batch.inputs.view(shape) * 58 + 115, batch.targets) for batch in batches]
    return {OURS: step, RIVAL: make_torch_step(ReluClassifier(settings, len(task.classes)), pixels)}


def prepare_gestures(work: Path) -> Contestants:
    """The videos' preset `fine-tuned`, on the clips of one person."""
    from benchmarks.real_video import clip_sets  # needs the extra video

    parts = clip_sets.give_each_person_a_worker(clip_sets.unpack(clip_sets.GESTURES, work), work / "people")
    folder = parts / "worker-0"
    settings = VIDEOS.settings("fine-tuned", {"classes": ",".join(sorted(path.name for path in folder.glob("*/")))})
    task = MotionTask(settings, 0)
    task.use_own_data(OwnData(folder, list_examples(folder, settings.takes)))
    step, batches = _prepare_worker_step(task, 1)
    size = settings.frames * settings.size**2
    peer = nn.Sequential(ReluStages(settings), nn.Flatten(0, 1), nn.LazyLinear(len(task.classes)))
    peer(batches[0].inputs[..., :size])
    return {OURS: step, RIVAL: make_torch_step(peer, [(batch.inputs[..., :size], batch.targets) for batch in batches])}


def prepare_deep(work: Path, preset: str) -> Contestants:
    """A preset of the deep ResNet, on blood cells. `benchmarks.binary_resnet` has a spiking peer for `resnet18`."""
    workload = registry.load("image-classification")
    settings = workload.settings(preset, {"data": "folder", "folder": str(PhotoSet.unpack("blood", work).folder)})
    task = as_task(workload.prepare(settings, 0))
    step, batches = _prepare_worker_step(task, 1)  # a worker with fewer images would not take the preset's batch
    kind, stages = (TwoStagePeer, "3") if settings.head == "two-stages" else (ReluClassifier, "4")
    peer = kind(workload.settings("fine-tuned", {"stages": stages}), len(task.classes))
    for name, layer in list(peer.named_modules()):
        if isinstance(layer, nn.Conv2d | nn.BatchNorm2d | nn.Linear):
            layer.reset_parameters()  # the preset also starts from random weights
        if isinstance(layer, nn.Conv2d) and name.startswith("stages.layer4."):
            peer.set_submodule(name, OnePixelConv(layer))
    pixels = [(batch.inputs[0] * 58 + 115, batch.targets) for batch in batches]
    return {OURS: step, RIVAL: make_torch_step(peer, pixels)}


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


def _prepare_worker_step(task: AnyTask, partitions: int) -> tuple[StepFunction, list[Batch]]:
    """A step on the next of the first worker's full batches, and these."""
    model = task.build_model()
    if (sums := task.sums()) and sums.before_training:
        with evaluation_mode(model):
            sums.apply_totals(model, 0, sums.compute(model, 0, 0, partitions, lambda *_: None))
    else:
        task.calibrate(model)
    group = CoreGroup(model.train(), Chip.load("core20_28nm"))
    training = task.start_round(model, 0, partitions, 1)
    batches = list(training.batches)
    batches = [batch for batch in batches if batch.size == batches[0].size]
    upcoming = itertools.cycle(batches)
    of_round = Trace()

    def step() -> None:
        nonlocal of_round
        of_round += train_batch(group, training, next(upcoming)).trace or Trace()

    return step, batches


def measure(name: str, contestants: Contestants, rounds: int) -> list[Row]:
    """A row for each contestant, with our speed over it."""
    timings = timing.time_in_turns(contestants, rounds=rounds, passes=1)
    rows: list[Row] = [
        {"net": name, "contestant": who, **timed.row(), "our_speed": timing.ratio(timed, timings[OURS])}
        for who, timed in timings.items()
    ]
    if name in _PROFILED:
        rows[0] |= profile_step(contestants[OURS], rounds)
    return rows


def profile_step(step: StepFunction, rounds: int) -> Row:
    """The shares of a step's CPU time: the C kernels of both passes, the update of the weights, and the rest."""
    spent_s = {"kernels": 0.0, "update": 0.0, "all": 0.0}

    def time_calls(part: str, function: Callable[..., object]) -> Callable[..., object]:
        def run(*arguments: object, **options: object) -> object:
            began_s = time.process_time()
            result = function(*arguments, **options)
            spent_s[part] += time.process_time() - began_s
            return result

        return run

    with (
        patch("neuro_engine.kernels.native.training.call", time_calls("kernels", call)),
        patch("neuro_engine.kernels.native.residual.call", time_calls("kernels", call)),
        patch.object(LossScaler, "step", time_calls("update", LossScaler.step)),
    ):
        for _ in range(rounds):
            time_calls("all", step)()
    shares = {f"{part}_share": spent_s[part] / spent_s["all"] for part in ("kernels", "update")}
    return {**shares, "other_share": 1 - sum(shares.values())}


def measure_two_threads(step: StepFunction, rounds: int) -> Row:
    """The speed of two threads over one: of a step, and of a loop whose threads share nothing."""
    ours, control = [], []
    for _ in range(rounds):
        ours.append(_time_wall_s(step, 1) / _time_wall_s(step, 2))
        control.append(_time_products_s(1) / _time_products_s(2))
    return {"two_threads_speed": statistics.median(ours), "two_threads_control": statistics.median(control)}


def _time_products_s(threads: int) -> float:
    matrices = torch.rand(_CONTROL_PRODUCTS, _CONTROL_SIDE, _CONTROL_SIDE)
    with ThreadPoolExecutor(threads) as pool:
        began_s = time.perf_counter()
        list(pool.map(lambda x: x @ x, matrices))
        return time.perf_counter() - began_s


def _time_wall_s(step: StepFunction, threads: int) -> float:
    use_threads(threads)
    began_s = time.perf_counter()
    step()
    wall_s = time.perf_counter() - began_s
    use_threads(1)
    return wall_s


def read_other_processors(file: Path | None) -> list[Row]:
    """The rows that other processors have measured, if the file exists."""
    if not file or not file.is_file():
        return []
    return [row for row in json.loads(file.read_text())["rows"] if row["processor"] != name_processor()]


def list_targets(rows: Sequence[Row]) -> Iterator[Row]:
    """The targets of each processor."""
    for row in rows:
        name = f"{row['processor']}, {row['net']}"
        if row["contestant"] == RIVAL and row["net"] in TARGETS:
            yield must(f"{name}: speed over torch", row["our_speed"], ">=", TARGETS[row["net"]])
        if "two_threads_speed" in row:
            share = row["two_threads_speed"] / row["two_threads_control"]
            yield must(f"{name}: speed of two threads, over the control's", share, ">=", TWO_THREADS_TARGET)


def main() -> None:
    """Run the benchmark."""
    options = parse_arguments(__doc__)
    use_threads(1)
    reuse_heap()  # as in a worker, and for all contestants
    rounds = 1 if options.quick else _ROUNDS
    with tempfile.TemporaryDirectory() as temporary:
        work = Path(temporary)
        images = prepare_fine_tuned(work, quick=options.quick)
        rows = measure("fine-tuned", images, rounds)
        rows[0] |= measure_two_threads(images[OURS], rounds)
        for preset in ("pretrained", "perceptual"):
            steps = dict(zip((OURS, RIVAL), prepare_steps(preset, work, quick=options.quick), strict=True))
            rows += measure(f"super-resolution, {preset}", steps, 2 * rounds)
        rows += measure("traffic-signs", prepare_signs(), rounds)
        rows += measure("events", prepare_events(), 5 * rounds)
        if not options.quick:
            rows += measure("gestures", prepare_gestures(work), rounds)
            for preset in ("resnet18", "resnet18-counts"):
                rows += measure(preset, prepare_deep(work, preset), rounds)
            rows += measure("depthwise", prepare_depthwise(), rounds // 2)
    rows = [{"processor": name_processor(), **row, "commit": commit()} for row in rows]
    rows = [*read_other_processors(options.json), *rows]
    finish("preset_step", options, [0], rows, list(list_targets(rows)))


if __name__ == "__main__":
    main()
