"""One prediction of a spiking network, as `predict` and `--serve` make it: in fp16, with the chip's cost."""

from __future__ import annotations

import copy
import itertools
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path

import numpy as np
import torch
from support.results import Row
from torch import Tensor

from benchmarks.inference.peer_command import Runner
from benchmarks.inference.runtimes import OURS, compare, export_graph, open_peers
from benchmarks.support.snn import timing
from benchmarks.support.snn.cases import build_case, draw_case
from benchmarks.support.snn.twin import build_twin
from neuro_engine.chip import Chip
from neuro_engine.layers.norms import BatchNorm
from neuro_engine.models import prepare_input, pretrained
from neuro_engine.models.pretrained.calibration_images import make_calibration_images
from neuro_engine.models.pretrained.relu_resnet import load_relu_network
from neuro_engine.network import SpikingNetwork
from neurofed.options.spec import DEFAULT_CHIP
from workloads.prediction.cost_table import CostTable
from workloads.prediction.counted_network import CountedNetwork

RESNET, RELU_RESNET, RANDOM = "pretrained ResNet-18", "ResNet-18 beside its ReLU source", "random"
TARGETS = {
    "conv3": 1.5,
    "traffic-signs": 1.2,
    **dict.fromkeys(("VGG-like", RESNET, "MLP", "recurrent", "two recurrent layers", "LeNet", "depthwise"), 1.0),
}
"""Least speed over the strongest peer."""
RANDOM_NETWORKS = 20
MAX_TWIN_ERROR, MAX_FEATURE_ERROR = 0.01, 0.15
"""A peer keeps the quality up to this relative error: of a twin's outputs, and of the ReLU network's mean features."""
_EXAMPLES, _ROUNDS, _RESNET_SIZE = 8, 7, 128


def measure_all(level: str, work: Path, *, quick: bool) -> Iterator[tuple[str, list[Row]]]:
    """The name and the rows of each network."""
    for name in ("conv3",) if quick else TARGETS:
        yield name, measure_twin(level, *load_case(name), work)
    if not quick:
        yield RELU_RESNET, measure_relu_source(level, work)
    for seed in range(1 if quick else RANDOM_NETWORKS):
        yield f"{RANDOM} {seed}", measure_twin(level, *draw_network(seed), work)


@torch.no_grad()
def measure_twin(level: str, network: SpikingNetwork, inputs: Tensor, work: Path) -> list[Row]:
    """The rows of a network, on the last of its inputs (T, B, ...). The first ones have calibrated it."""
    examples = [x if inputs.stride(0) == 0 else x.contiguous() for x in inputs[:, -_EXAMPLES:].split(1, 1)]
    twin = build_twin(network.eval(), examples[0], frozen=True).eval()
    peers = open_peers(level, export_graph(twin, examples[0], work / "twin.onnx"), examples[0].shape)
    exact = copy.deepcopy(network)
    exact.set_precision("fp32")
    feeds = [x.contiguous().numpy() for x in examples]
    return _compare(network, examples, peers, feeds, [exact(x).numpy() for x in examples], MAX_TWIN_ERROR)


class _MeanFeatures(torch.nn.Module):
    def forward(self, maps: Tensor) -> Tensor:
        return maps.mean((2, 3))


@torch.no_grad()
def measure_relu_source(level: str, work: Path) -> list[Row]:
    """The rows of the ResNet-18. Its peers run the network from which it was converted."""
    network, images = load_case(RESNET)
    source = torch.nn.Sequential(load_relu_network(pretrained.DEFAULT_BACKBONE), _MeanFeatures()).eval()
    examples = list(images.split(1, 1))
    feeds = [x[0].contiguous().numpy() for x in examples]
    graph = export_graph(source, examples[0][0], work / "relu.onnx")
    peers = open_peers(level, graph, feeds[0].shape, feeds)
    return _compare(network.eval(), examples, peers, feeds, [source(x[0]).numpy() for x in examples], MAX_FEATURE_ERROR)


def _compare(
    network: SpikingNetwork,
    examples: Sequence[Tensor],
    peers: Mapping[str, Runner],
    feeds: Sequence[np.ndarray],
    wanted: Sequence[np.ndarray],
    max_error: float,
) -> list[Row]:
    network.set_precision("fp16")
    counted, costs, ours = CountedNetwork(network), CostTable(Chip.load(DEFAULT_CHIP)), itertools.cycle(examples)
    calls: dict[str, Callable[[], object]] = {
        OURS: lambda: costs.look_up(counted.run(SpikingNetwork.__call__, next(ours))[1])
    }
    qualities = {}
    for name, run in peers.items():
        errors = np.stack([run(x) - expected for x, expected in zip(feeds, wanted, strict=True)])
        qualities[name] = {"output_error": float(np.linalg.norm(errors) / np.linalg.norm(np.stack(wanted)))}
        calls[name] = map(run, itertools.cycle(feeds)).__next__
    timings = timing.time_in_turns(calls, rounds=_ROUNDS, passes=len(examples))
    return compare(timings, qualities, lambda row: row["output_error"] <= max_error)


def load_case(name: str) -> tuple[SpikingNetwork, Tensor]:
    """A network and its inputs."""
    if name != RESNET:
        case = build_case(name)
        return case.network, case.inputs
    backbone = pretrained.load_backbone(pretrained.convert_backbone(pretrained.DEFAULT_BACKBONE))
    images = prepare_input(make_calibration_images(_EXAMPLES, _RESNET_SIZE), backbone.info.input)
    return backbone.network(), images.contiguous()[None]


@torch.no_grad()
def draw_network(seed: int) -> tuple[SpikingNetwork, Tensor]:
    """A random network and its inputs. Its batch norms have their statistics, or it would be silent in evaluation."""
    case = draw_case(seed)
    for module in case.network.modules():
        if isinstance(module, BatchNorm):
            module.momentum = 1.0
    case.network.train()(case.inputs[:, :_EXAMPLES])
    return case.network, case.inputs
