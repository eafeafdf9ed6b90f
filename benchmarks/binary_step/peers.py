"""Our step beside that of SpikingJelly with compiled neurons, and each engine's share of the core's peak."""

from __future__ import annotations

import copy
import ctypes
import time
from collections import Counter
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import patch

import torch
import torch.nn.functional as F
from support.results import Row
from torch import Tensor

from benchmarks import train_step
from benchmarks.binary_resnet.step import JellyResNet
from benchmarks.pretrained.photos import PhotoSet
from benchmarks.support.snn import timing
from benchmarks.support.snn.cases import SpeedCase, build_case
from benchmarks.support.snn.library_neurons import LIBRARY_NEURONS
from neuro_engine.chip import Chip
from neuro_engine.core_group import CoreGroup, Step
from neuro_engine.kernels.native.binding import call
from neuro_engine.kernels.native.training import TrainingChain
from neuro_engine.trace import Engine
from workloads import registry
from workloads.task import as_task

_LR = 1e-5
_ENGINES = Engine.FP, Engine.BP, Engine.WG


def _build_signs() -> SpeedCase:
    """The network of `traffic-signs`, with the preset's batch of 32."""
    case = build_case("traffic-signs")
    images = torch.cat([case.inputs[0], case.inputs[0].flip(2)])
    return SpeedCase(case.network, images.expand(len(case.inputs), *images.shape), case.targets.repeat(2))


def _build_case(net: str, work: Path) -> SpeedCase:
    if net == "traffic-signs":
        return _build_signs()
    if net != "resnet18":
        return build_case("default" if net == "demo" else net)
    workload = registry.load("image-classification")
    settings = workload.settings(net, {"data": "folder", "folder": str(PhotoSet.unpack("blood", work).folder)})
    task = as_task(workload.prepare(settings, 0))
    model = task.build_model()
    task.calibrate(model)
    batch = next(iter(task.start_round(model.train(), 0, 1, 1).batches))
    return SpeedCase(model, batch.inputs, batch.targets)


def measure_beside_peer(net: str, rounds: int, work: Path, *, quick: bool) -> Row:
    """A row for one network. With `quick`, the peer's neurons are not compiled."""
    case = _build_case(net, work)
    row: Row = {"cost_over_layers": _compare_costs(case)}
    if net == "resnet18":
        peer = _prepare_jelly_resnet(case)
    else:
        form = train_step.EAGER if quick else train_step.COMPILED_NEURONS
        peer = train_step.make_peer_step(case, form, LIBRARY_NEURONS["SpikingJelly"])
    step = train_step.make_our_step(case)
    ours, theirs = timing.time_in_turns({"ours": step, "peer": peer}, rounds=rounds, passes=1).values()
    row |= {"our_ms": ours.row()["cpu_ms"], "peer_ms": theirs.row()["cpu_ms"], "over_peer": timing.ratio(theirs, ours)}
    return row | _measure_shares(step, rounds)


def _compare_costs(case: SpeedCase) -> float:
    """The modelled energy of a step in one call, over that of the same step layer by layer."""
    energies_j = []
    for has_hook in (False, True):
        network = copy.deepcopy(case.network)
        if has_hook:
            network.layers.register_forward_hook(lambda *_: None)
        group, optimizer = CoreGroup(network, Chip.load("core20_28nm")), torch.optim.Adam(network.parameters(), _LR)
        trace = group.train_step(case.inputs, case.targets, F.cross_entropy, optimizer).trace
        assert trace is not None
        energies_j.append(group.compute_cost(trace).energy_j)
    return energies_j[0] / energies_j[1]


def _prepare_jelly_resnet(case: SpeedCase) -> Callable[[], None]:
    """Channels last. The neurons get flat maps, so one compiled graph serves all layers."""
    from spikingjelly.activation_based.neuron import IFNode

    @torch.compile(dynamic=True)
    def fire(node: Any, current: Tensor) -> Tensor:
        spikes: Tensor = node.multi_step_forward(current)
        return spikes

    def fire_flat(node: Any, current: Tensor) -> Tensor:
        pixels = current.movedim(2, -1).contiguous()
        return fire(node, pixels.flatten(1)).view(pixels.shape).movedim(-1, 2)

    peer = JellyResNet(case.network).to(memory_format=torch.channels_last)  # type: ignore[call-overload,arg-type]
    for module in peer.modules():
        if isinstance(module, IFNode):
            module.forward = partial(fire_flat, module)
    images = case.inputs[0].contiguous(memory_format=torch.channels_last).expand(case.inputs.shape)
    optimizer = torch.optim.Adam(peer.parameters(), _LR, fused=True)

    def step() -> None:
        optimizer.zero_grad()
        F.cross_entropy(peer(images), case.targets).backward()
        optimizer.step()

    return step


def _measure_shares(step: Callable[[], Step], rounds: int) -> Row:
    """Each engine's executed operations in a second, over the multiply-adds of a large matrix product.

    An engine's time includes its neurons, norms, pools and counting, although only synapses have operations.
    """
    spent_s, ops, wg_ns = {"train_forward": 0.0, "train_backward": 0.0}, Counter[Engine](), (ctypes.c_int64 * 1)()

    def call_timed(function: Any, *arguments: Any, tasks: int) -> None:
        began_s = time.thread_time()
        call(function, *arguments, tasks=tasks)
        spent_s[function.__name__] += time.thread_time() - began_s

    with patch("neuro_engine.kernels.native.training.call", call_timed), patch.object(TrainingChain, "wg_ns", wg_ns):
        began_s = time.thread_time()
        traces = [step().trace for _ in range(rounds)]
        all_s = time.thread_time() - began_s
    for trace in traces:
        for _, engine, count in trace or ():
            ops[engine] += count.executed_ops
    times_s = spent_s["train_forward"], spent_s["train_backward"] - wg_ns[0] / 1e9, wg_ns[0] / 1e9
    peak = timing.measure_peak()
    shares = {f"{engine}_of_peak": ops[engine] / s / peak for engine, s in zip(_ENGINES, times_s, strict=True)}
    return {**shares, "outside_kernels": 1 - sum(times_s) / all_s, "peak_multiply_adds_per_s": peak}
