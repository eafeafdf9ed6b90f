"""A training step of three presets, compared with the ReLU network that a user would train in torch instead.

NeuroFed makes a worker's step: the preset's model, loss and optimizer, in fp16, counting operations. The ReLU network
has the same layers with batch norms, and one time step. It is channels-last, with fused Adam. For `events`, it sees the
time steps as channels. `fine-tuned` gets blood cells, after a round of sums. A depthwise network is compared with its
spiking twin in eager torch. Contestants take turns, and CPU times are compared on one thread.

The speed of two threads is in wall time, so it needs an idle machine. With --quick, the backbone is tiny and random.
"""

from __future__ import annotations

import itertools
import os
import statistics
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path

os.environ.setdefault("OMP_WAIT_POLICY", "passive")  # before torch loads, as in a worker

import torch
import torch.nn.functional as F
from torch import Tensor, nn

from benchmarks import train_step
from benchmarks.fine_tuning.relu_peer import ReluClassifier
from benchmarks.pretrained.federation import write_tiny_backbone
from benchmarks.pretrained.photos import PhotoSet
from benchmarks.support.common import finish, must, parse_arguments
from benchmarks.support.ledger import Row
from benchmarks.support.snn import timing
from benchmarks.support.snn.cases import SpeedCase, build_case
from neuro_engine import layers
from neuro_engine.chip import Chip
from neuro_engine.core_group import CoreGroup
from neuro_engine.threads import use_threads
from neuro_engine.trace import Trace
from worker.memory import reuse_heap
from worker.trainer import train_batch
from workloads import registry
from workloads.task import as_task, evaluation_mode

StepFunction = Callable[[], object]
Contestants = dict[str, StepFunction]
OURS, RIVAL = "NeuroFed", "torch"
TARGETS = {"fine-tuned": 1.5, "traffic-signs": 1.3, "events": 1.1, "depthwise": 1.2}
TWO_THREADS_TARGET = 1.6
_ROUNDS = 15
_PARTITIONS = 10
_LR = 1e-5
"""So low that the firing rates stay as they are."""


def make_torch_step(model: nn.Module, batches: Sequence[tuple[Tensor, Tensor]]) -> StepFunction:
    """A step of a ReLU network on the next of some images and labels."""
    model.to(memory_format=torch.channels_last)  # type: ignore[call-overload]
    optimizer = torch.optim.Adam(model.parameters(), _LR, fused=True)
    upcoming = itertools.cycle([(x.contiguous(memory_format=torch.channels_last), y) for x, y in batches])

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
    model = task.build_model()
    with evaluation_mode(model):
        task.apply_totals(model, 0, task.compute_sums(model, 0, 0, _PARTITIONS, lambda *_: None))
    group = CoreGroup(model.train(), Chip.load("core20_28nm"))
    training = task.start_round(model, 0, _PARTITIONS, 1)
    batches = [batch for batch in training.batches if batch.size == settings.batch_size]
    upcoming = itertools.cycle(batches)
    of_round = Trace()

    def step() -> None:
        nonlocal of_round
        of_round += train_batch(group, training, next(upcoming)).trace or Trace()

    shape = -1, 3, settings.size, settings.size
    pixels = [(batch.inputs.view(shape) * 58 + 115, batch.targets) for batch in batches]
    return {OURS: step, RIVAL: make_torch_step(ReluClassifier(settings, len(task.classes)), pixels)}


def measure(name: str, contestants: Contestants, rounds: int) -> list[Row]:
    """A row for each contestant, with our speed over it. Ours also has the speed of two threads over one."""
    timings = timing.time_in_turns(contestants, rounds=rounds, passes=1)
    rows: list[Row] = [
        {"net": name, "contestant": who, **timed.row(), "our_speed": timing.ratio(timed, timings[OURS])}
        for who, timed in timings.items()
    ]
    ratios = [_time_wall_s(contestants[OURS], 1) / _time_wall_s(contestants[OURS], 2) for _ in range(rounds)]
    rows[0]["two_threads_speed"] = statistics.median(ratios)
    return rows


def _time_wall_s(step: StepFunction, threads: int) -> float:
    use_threads(threads)
    began_s = time.perf_counter()
    step()
    wall_s = time.perf_counter() - began_s
    use_threads(1)
    return wall_s


def main() -> None:
    """Run the benchmark."""
    options = parse_arguments(__doc__)
    use_threads(1)
    reuse_heap()  # as in a worker, and for all contestants
    rounds = 1 if options.quick else _ROUNDS
    with tempfile.TemporaryDirectory() as work:
        rows = measure("fine-tuned", prepare_fine_tuned(Path(work), quick=options.quick), rounds)
    rows += measure("traffic-signs", prepare_signs(), rounds)
    rows += measure("events", prepare_events(), rounds)
    if not options.quick:
        rows += measure("depthwise", prepare_depthwise(), rounds // 2)
    targets = [
        must(f"{row['net']}: speed over torch", row["our_speed"], ">=", TARGETS[row["net"]])
        for row in rows
        if row["contestant"] == RIVAL
    ]
    targets.append(must("fine-tuned: speed of two threads", rows[0]["two_threads_speed"], ">=", TWO_THREADS_TARGET))
    finish("preset_step", options, [0], rows, targets)


if __name__ == "__main__":
    main()
