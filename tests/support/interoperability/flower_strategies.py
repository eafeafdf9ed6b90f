"""Flower's strategies in `neurofed.federate`, beside a plain torch loop with the formulas of their papers.

Each client has copies of one example. So its update does not depend on the order of its batches, but on their number.
"""

from __future__ import annotations

import copy
import math
import tempfile
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import torch
from flwr.serverapp import strategy as flower
from torch import Tensor, nn
from torch.nn.functional import cross_entropy
from torch.nn.utils import parameters_to_vector, vector_to_parameters
from torch.utils.data import TensorDataset

import neurofed
from support.results import must

SIZES, BATCH, LR, ROUNDS = (4, 12, 8, 20, 6), 4, 0.1, 3
LIMIT = 1e-4
"""Of the distance from the loop's weights, relative to their change."""
_MU, _ETA, _TAU, _Q = 0.5, 0.05, 1e-3, 2.0
_GENERATOR = torch.Generator().manual_seed(0)
_EXAMPLES = torch.randn(len(SIZES), 6, generator=_GENERATOR)
CLIENTS = [TensorDataset(_EXAMPLES[n].expand(size, -1), torch.full((size,), n % 3)) for n, size in enumerate(SIZES)]
TEST = TensorDataset(torch.randn(23, 6, generator=_GENERATOR), torch.arange(23) % 3)


class LocalResult(NamedTuple):
    """A client's weights as one vector, and its mean training loss."""

    weights: Tensor
    examples: int
    steps: int
    loss: float


Aggregate = Callable[[Tensor, Sequence[LocalResult]], Tensor]


def build_module() -> nn.Module:
    """The same small network in each call."""
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(0)
        return nn.Sequential(nn.Linear(6, 8), nn.Tanh(), nn.Linear(8, 3))


def federate(strategy: object, out: Path, **options: Any) -> neurofed.Run:
    """Train with SGD in fp32, as `train_by_hand` does."""
    settings = {"rounds": ROUNDS, "lr": LR, "batch_size": BATCH, "optimizer": "sgd", "momentum": 0, "precision": "fp32"}
    options = {"progress": False, **({} if "resume" in options else settings), **options}
    return neurofed.federate(build_module(), CLIENTS, TEST, strategy=strategy, out=out, **options)


def train_client(start: Tensor, client: int, lr: float = LR, mu: float = 0.0) -> LocalResult:
    """One epoch of SGD. `mu` is the weight of FedProx's term."""
    module, losses = build_module(), []
    vector_to_parameters(start.clone(), module.parameters())
    optimizer, (inputs, labels) = torch.optim.SGD(module.parameters(), lr), CLIENTS[client].tensors
    for x, y in zip(inputs.split(BATCH), labels.split(BATCH), strict=True):
        optimizer.zero_grad()
        loss = cross_entropy(module(x), y)
        torch.autograd.backward(loss + mu / 2 * (parameters_to_vector(module.parameters()) - start).square().sum())
        optimizer.step()
        losses.append(loss.item() * len(y))
    return LocalResult(flatten(module), len(labels), len(losses), sum(losses) / len(labels))


def flatten(module: nn.Module) -> Tensor:
    """The module's weights as one vector."""
    return parameters_to_vector(module.parameters()).detach()


def train_by_hand(aggregate: Aggregate, mu: float = 0.0) -> Tensor:
    """The weights after all rounds."""
    weights = flatten(build_module())
    for _ in range(ROUNDS):
        weights = aggregate(weights, [train_client(weights, client, mu=mu) for client in range(len(CLIENTS))])
    return weights


def measure_error(run: neurofed.Run, expected: Tensor) -> float:
    """The distance of a run's weights from `expected`, relative to the change of the weights."""
    return float(
        (flatten(run.load_into(build_module())) - expected).norm() / (expected - flatten(build_module())).norm()
    )


def average(_weights: Tensor, results: Sequence[LocalResult]) -> Tensor:
    """Federated averaging."""
    return torch.stack([one.weights * one.examples for one in results]).sum(0) / sum(one.examples for one in results)


class _Adaptive:
    """FedAdam or FedYogi (Reddi et al. 2021). Flower's FedAdam corrects the bias as if it were one round later."""

    def __init__(self, *, yogi: bool) -> None:
        self._yogi, self._calls = yogi, 0
        self._first = self._second = torch.zeros(())

    def __call__(self, weights: Tensor, results: Sequence[LocalResult]) -> Tensor:
        self._calls += 1
        change, later = average(weights, results) - weights, self._calls + 1
        excess = self._second - change**2
        self._first = 0.9 * self._first + 0.1 * change
        self._second = self._second - 0.01 * (change**2 * excess.sign() if self._yogi else excess)
        rate = _ETA if self._yogi else _ETA * math.sqrt(1 - 0.99**later) / (1 - 0.9**later)
        return weights + rate * self._first / (self._second.sqrt() + _TAU)


def _take_median(_weights: Tensor, results: Sequence[LocalResult]) -> Tensor:
    return torch.stack([one.weights for one in results]).quantile(0.5, dim=0)


def _choose_by_krum(_weights: Tensor, results: Sequence[LocalResult]) -> Tensor:
    """With one attacker among five, each update is scored by its two nearest neighbours."""
    rows = torch.stack([one.weights for one in results])
    return rows[torch.cdist(rows, rows).square().sort().values[:, 1:3].sum(1).argmin()]


def _weigh_by_loss(weights: Tensor, results: Sequence[LocalResult]) -> Tensor:
    """q-FedAvg (Li et al. 2020)."""
    pairs = [((weights - one.weights) / LR, one.loss) for one in results]
    curvature = sum(_Q * loss ** (_Q - 1) * float(g.square().sum()) + loss**_Q / LR for g, loss in pairs)
    step: Tensor = torch.stack([loss**_Q * g for g, loss in pairs]).sum(0) / curvature
    return weights - step


_ADAPTIVE: Mapping[str, Any] = {"eta": _ETA, "eta_l": LR, "tau": _TAU}
CASES: Mapping[str, tuple[Mapping[str, Any], Aggregate]] = {
    "FedAvg": ({}, average),
    "FedProx": ({"proximal_mu": _MU}, average),
    "FedAdam": (_ADAPTIVE, _Adaptive(yogi=False)),
    "FedYogi": (_ADAPTIVE, _Adaptive(yogi=True)),
    "FedMedian": ({}, _take_median),
    "Krum": ({"num_malicious_nodes": 1}, _choose_by_krum),
    "QFedAvg": ({"client_learning_rate": LR, "q": _Q}, _weigh_by_loss),
}
"""The arguments of each of Flower's classes, and its formula."""


def compare_strategy(name: str, out: Path) -> dict[str, Any]:
    """The errors of a strategy's weights, and of the test loss that it has aggregated from the clients."""
    arguments, aggregate = CASES[name]
    run = federate(getattr(flower, name)(**arguments), out)
    expected, module = train_by_hand(copy.copy(aggregate), arguments.get("proximal_mu", 0.0)), build_module()
    vector_to_parameters(expected, module.parameters())
    loss = cross_entropy(module(TEST.tensors[0]), TEST.tensors[1]).item()
    errors = {"weight_error": measure_error(run, expected), "loss_error": abs(run.metrics["strategy/loss"] / loss - 1)}
    return {"source": "Flower's strategies", "strategy": name, **errors, "works": max(errors.values()) <= LIMIT}


def measure(_quick: bool) -> tuple[list[dict[str, Any]], list[dict[str, Any]]]:
    """The rows and the target."""
    with tempfile.TemporaryDirectory() as folder:
        rows = [compare_strategy(name, Path(folder)) for name in CASES]
    what = "Flower's FedAvg, FedProx, FedAdam, FedYogi, FedMedian, Krum and QFedAvg that train and evaluate"
    return rows, [must(what, sum(row["works"] for row in rows), ">=", len(CASES))]
