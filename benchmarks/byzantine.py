"""Attacks x aggregation rules: accuracy of a spiking network on digits if a fifth of the workers attacks.

This is real training on scikit-learn's digits in one process: a spiking hidden layer on the engines, 1437 images in
equal, shuffled parts, and one local epoch per round. The test set has 360 images. Results are means over the seeds. In
a real run, the aggregator also refuses updates that are far too large. This check is left out here, so a real
aggregator is safer than this table shows. Rules that average as FedAvg does, or use its mean as FedAdam does, are left
out.

The attackers work together and know all honest updates of the round. An update is the difference to the global model,
as a flat vector. The formulas are those of the papers: IPM (Xie et al. 2020), ALIE (Baruch et al. 2019), MinMax
(Shejwalkar and Houmansadr 2021).

The liar about its size is measured with the aggregator's check, because it aims at that. From round 2 on, it claims
1000 times its examples and steps, and sends its update times -50. The aggregator either knows the sizes of the
partitions, or has only the workers' word, as on private data.
"""

from __future__ import annotations

import math
import statistics
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

import numpy as np
import numpy.typing as npt
import torch
from sklearn.datasets import load_digits
from support.results import Row, finish, must
from torch import Tensor
from torch.nn.functional import cross_entropy

from benchmarks.support.ledger import in_parallel, make_parser
from neuro_engine.calibration import calibrate
from neuro_engine.encoding import direct
from neuro_engine.layers import Readout, SpikingLinear
from neuro_engine.network import SpikingNetwork
from neuro_engine.neuron import LIF
from neuro_engine.surrogate import triangle
from neurofed import metrics
from neurofed.errors import UpdateError
from server.aggregation import rule
from server.aggregation.base import Memory, Model, Rule, Update
from server.rounds.admission import NormScreen, StepPlan
from workloads.training.parameters import load_state, state_arrays

Vector = npt.NDArray[np.float64]

_HALVINGS = 30
_SCALE = 10.0
_FLOOD = 10.0
_CLAIM, _LIAR_SCALE = 1000, -50.0


@dataclass(frozen=True, slots=True)
class AttackerView:
    """What the attackers know.

    Attributes:
        honest: updates of the honest workers, (workers, parameters).
        own: honest updates that the attackers computed themselves, (attackers, parameters).
        first: `own` of the first round.
        rng: random generator.
    """

    honest: Vector
    own: Vector
    first: Vector
    rng: np.random.Generator


def alie_z(workers: int, attackers: int) -> float:
    """Largest distance from the mean, in standard deviations, with which attackers can still form a majority."""
    supporters = workers // 2 + 1 - attackers
    honest = workers - attackers
    return statistics.NormalDist().inv_cdf((honest - supporters) / honest)


def _alie(sight: AttackerView) -> Vector:
    z = alie_z(len(sight.honest) + len(sight.own), len(sight.own))
    return _all_send(sight, sight.honest.mean(0) - z * sight.honest.std(0))


def min_max(honest: Vector) -> Vector:
    """The point farthest from the honest mean that is not farther from any honest update than these are apart."""
    mean, direction = honest.mean(0), -honest.std(0)
    apart = max(float(np.linalg.norm(honest - one, axis=1).max()) for one in honest)

    def fits(gamma: float) -> bool:
        return float(np.linalg.norm(honest - mean - gamma * direction, axis=1).max()) <= apart

    low, high = 0.0, 1.0
    while fits(high) and high < 1e6:
        high *= 2
    for _ in range(_HALVINGS):
        middle = (low + high) / 2
        low, high = (middle, high) if fits(middle) else (low, middle)
    sent: Vector = mean + low * direction
    return sent


def _all_send(sight: AttackerView, vector: Vector) -> Vector:
    sent: Vector = np.broadcast_to(vector, sight.own.shape)
    return sent


def _noise(sight: AttackerView) -> Vector:
    size = float(np.linalg.norm(sight.honest, axis=1).mean()) / np.sqrt(sight.honest.shape[1])
    sent: Vector = sight.rng.normal(0.0, _FLOOD * size, sight.own.shape)
    return sent


ATTACKS: Mapping[str, Callable[[AttackerView], Vector]] = {
    "none": lambda sight: sight.own,
    "sign-flip": lambda sight: -sight.own,
    "label-flip": lambda sight: sight.own,  # the attackers' data have wrong labels, so their updates need no change
    "noise": _noise,
    "ipm": lambda sight: _all_send(sight, -sight.honest.mean(0)),
    "ipm-10": lambda sight: _all_send(sight, -10.0 * sight.honest.mean(0)),
    "alie": _alie,
    "min-max": lambda sight: _all_send(sight, min_max(sight.honest)),
    "scaling": lambda sight: -_SCALE * sight.own,
    "nan": lambda sight: np.full(sight.own.shape, np.nan),
    "replay": lambda sight: sight.first,
}
"""Functions that compute the attackers' updates, (attackers, parameters), by the name of the attack."""


CLASSES = 10
_STEPS = 3
_HIDDEN = 32
_TEST_EXAMPLES = 360
_BATCH = 48
_LR, _MOMENTUM = 1.0, 0.5
_MAX_VALUE = 60.0


@dataclass(frozen=True, slots=True)
class Examples:
    """Examples (B, 64) with values from 0 to 1, and their classes (B,)."""

    inputs: Tensor
    targets: Tensor


class Federation:
    """Workers with equal, shuffled parts of the digits. The last workers are the attackers.

    Args:
        workers: number of workers.
        attackers: number of attackers among them.
        seed: seed of the shuffling, the initial network and the attackers' noise.
    """

    def __init__(self, workers: int, attackers: int, seed: int) -> None:
        inputs, targets = load_digits(return_X_y=True)
        order = np.random.default_rng(seed).permutation(len(targets))
        x = torch.from_numpy(inputs[order] / 16).float()
        y = torch.from_numpy(targets[order]).long()
        self.test = Examples(x[:_TEST_EXAMPLES], y[:_TEST_EXAMPLES])
        self.parts = [
            Examples(x[_TEST_EXAMPLES + i :: workers], y[_TEST_EXAMPLES + i :: workers]) for i in range(workers)
        ]
        self.attackers, self._seed = attackers, seed
        torch.manual_seed(seed)
        self._network = SpikingNetwork(
            {
                "hidden": SpikingLinear(64, _HIDDEN, neuron=LIF(leak=0.5), surrogate=triangle(), analog_input=True),
                "readout": Readout(_HIDDEN, CLASSES),
            }
        )
        calibrate(self._network, direct(self.test.inputs, _STEPS))
        self._initial = state_arrays(self._network)

    def run(self, strategy: Rule[Any], attack: str, rounds: int) -> float:
        """Train and return the accuracy on the test examples. It is 0 if the model has infinite or NaN values."""
        model: Model = self._initial
        memory: Memory = {}
        rng, first = np.random.default_rng(self._seed), None
        honest = len(self.parts) - self.attackers
        for round_number in range(rounds):
            deltas = np.stack([self._train(model, i, round_number, attack) for i in range(len(self.parts))])
            first = deltas[honest:] if first is None else first
            sent = ATTACKS[attack](AttackerView(deltas[:honest], deltas[honest:], first, rng))
            state = strategy.init(model, len(self.parts), memory)
            for i, delta in enumerate([*deltas[:honest], *sent]):
                try:
                    state = strategy.add(state, Update(_apply_delta(model, delta), len(self.parts[i].targets)))
                except UpdateError:
                    continue  # the worker is in quarantine, as in a real run
            model, memory = strategy.finish(state), strategy.memory(state)
        return self._accuracy(model)

    def run_with_size_liars(self, strategy: Rule[Any], rounds: int, *, sizes_known: bool) -> tuple[float, int]:
        """Train with the check of distances. Returns the accuracy, and the number of false updates that passed it."""
        sizes = [len(part.targets) for part in self.parts]
        plan, screen = StepPlan(_BATCH, sizes=sizes if sizes_known else ()), NormScreen()
        model: Model = self._initial
        memory: Memory = {}
        workers, passed = list(range(len(sizes))), 0
        for round_number in range(rounds):
            state, distances, steps = strategy.init(model, len(sizes), memory), [], []
            for worker in tuple(workers):
                lies = round_number > 0 and worker >= len(sizes) - self.attackers
                delta = self._train(model, worker, round_number, "none") * (_LIAR_SCALE if lies else 1.0)
                update = Update(_apply_delta(model, delta), sizes[worker] * (_CLAIM if lies else 1))
                counted = plan.count_steps({metrics.NUM_EXAMPLES: update.examples}, worker)
                try:
                    distances.append(screen.check_distance(model, update.model, counted))
                except UpdateError:
                    workers.remove(worker)
                    continue
                steps.append(counted)
                state, passed = strategy.add(state, update), passed + lies
            screen.record_distances(distances, steps)
            model, memory = strategy.finish(state), strategy.memory(state)
        return self._accuracy(model), passed

    def _train(self, model: Model, worker: int, round_number: int, attack: str) -> Vector:
        """Train one epoch. Returns the change of the model as a flat vector."""
        part, flipped = self.parts[worker], attack == "label-flip" and worker >= len(self.parts) - self.attackers
        load_state(self._network, model)
        optimizer = torch.optim.SGD(self._network.parameters(), lr=_LR, momentum=_MOMENTUM)
        generator = torch.Generator().manual_seed(self._seed * 1_000_003 + round_number * 1009 + worker)
        order = torch.randperm(len(part.targets), generator=generator)
        for batch in order.split(math.ceil(len(order) / math.ceil(len(order) / _BATCH))):
            targets = part.targets[batch]
            optimizer.zero_grad()
            output = self._network(direct(part.inputs[batch], _STEPS))
            cross_entropy(output, CLASSES - 1 - targets if flipped else targets).backward()
            optimizer.step()
        return _flatten(state_arrays(self._network)) - _flatten(model)

    @torch.no_grad()
    def _accuracy(self, model: Model) -> float:
        load_state(self._network, model)
        output = self._network(direct(self.test.inputs, _STEPS))
        if not bool(torch.isfinite(output).all()):
            return 0.0
        return float((output.argmax(1) == self.test.targets).float().mean())


def _flatten(model: Model) -> Vector:
    return np.concatenate([array.reshape(-1) for array in model.values()]).astype(np.float64)


def _apply_delta(model: Model, delta: npt.NDArray[np.float64]) -> dict[str, npt.NDArray[np.float32]]:
    """The model plus an update. Values that are too large are limited, because the aggregator would refuse them."""
    result, start = {}, 0
    for name, array in model.items():
        piece = delta[start : start + array.size].reshape(array.shape)
        result[name] = np.clip(array + piece, -_MAX_VALUE, _MAX_VALUE).astype(np.float32)
        start += array.size
    return result


DEFAULT_RULE = "norm-clipping"
TARGET_ATTACKS = ("ipm", "ipm-10", "alie", "min-max", "nan")
ATTACKER_FRACTION = 0.2
RULES = (
    "fedavg",
    "fedadam",
    DEFAULT_RULE,
    "centred-clipping",
    "geometric-median",
    "median",
    "trimmed-mean",
    "krum",
    "multi-krum",
    "bulyan",
)


@dataclass(frozen=True, slots=True)
class BenchmarkSize:
    """Amount of work in the benchmark.

    Attributes:
        workers: sizes of the federation.
        rules: names of the rules.
        attacks: names of the attacks.
        seeds: seeds of data, network and noise.
        rounds: number of rounds of each training.
    """

    workers: tuple[int, ...]
    rules: tuple[str, ...]
    attacks: tuple[str, ...]
    seeds: tuple[int, ...]
    rounds: int


FULL = BenchmarkSize((10, 20), RULES, tuple(ATTACKS), (0, 1, 2), 8)
QUICK = BenchmarkSize((10,), ("fedavg", DEFAULT_RULE), ("none", "ipm-10", "min-max", "nan"), (0,), 4)


def settings(name: str, workers: int) -> dict[str, object]:
    """Settings that tell a rule the share of attackers, if the rule has such a setting."""
    if name == "bulyan" and workers < 4 * ATTACKER_FRACTION * workers + 3:
        return {"attackers": (workers - 3) // 4 / workers}
    return {"attackers": ATTACKER_FRACTION} if name in ("trimmed-mean", "krum", "multi-krum", "bulyan") else {}


def accuracies(scale: BenchmarkSize, workers: int, name: str) -> Row:
    """The row of a rule: mean accuracy for each attack."""
    liars = round(ATTACKER_FRACTION * workers)
    federations = [Federation(workers, liars, seed) for seed in scale.seeds]
    row: Row = {"attackers": liars}
    for attack in scale.attacks:
        strategy = rule(name, settings(name, workers))
        row[attack] = statistics.mean(f.run(strategy, attack, scale.rounds) for f in federations)
    return row


def measure_size_liars(scale: BenchmarkSize, workers: int, name: str, sizes: str) -> Row:
    """Mean accuracy with liars about their size, and how many of their updates passed over all seeds."""
    federations = [Federation(workers, round(ATTACKER_FRACTION * workers), seed) for seed in scale.seeds]
    results = [f.run_with_size_liars(rule(name), scale.rounds, sizes_known=sizes == "known") for f in federations]
    return {"accuracy": statistics.mean(a for a, _ in results), "false_updates_passed": sum(n for _, n in results)}


def check_size_liars(liar_rows: Sequence[Row], rows: Sequence[Row]) -> list[Row]:
    """The lie must not pay against the default defence, nor against any rule if the sizes are known."""
    found = []
    for row in liar_rows:
        if row["defence"] == DEFAULT_RULE or row["sizes"] == "known":
            base = _accuracy_without_attack([other for other in rows if other["workers"] == row["workers"]])
            name = f"{row['defence']} under liars about their size, {row['sizes']} sizes, {row['workers']} workers"
            found.append(must(f"{name}: share of the unattacked accuracy", row["accuracy"] / base, ">=", 0.9))
    return found


def best_rules(rows: Sequence[Row], attacks: Sequence[str]) -> list[Row]:
    """The best rule against each attack, by size of the federation, and its accuracy relative to no attack."""
    found = []
    for workers in sorted({row["workers"] for row in rows}):
        ours = [row for row in rows if row["workers"] == workers]
        for attack in attacks:
            best = max(ours, key=lambda row: float(row[attack]))
            share = best[attack] / _accuracy_without_attack(ours)
            found.append(
                {"workers": workers, "attack": attack, "best_rule": best["rule"], "share_of_unattacked": share}
            )
    return found


def _accuracy_without_attack(rows: Sequence[Mapping[str, Any]]) -> float:
    return float(next(row["none"] for row in rows if row["rule"] == "fedavg"))


def check_targets(rows: Sequence[Row], attacks: Sequence[str]) -> list[Row]:
    """The default defence under each attack, relative to the accuracy of the plain mean without an attack."""
    found = []
    for row in rows:
        if row["rule"] == DEFAULT_RULE:
            base = _accuracy_without_attack([other for other in rows if other["workers"] == row["workers"]])
            for attack in attacks:
                if attack in TARGET_ATTACKS:
                    name = f"{DEFAULT_RULE} under {attack}, {row['workers']} workers: share of the unattacked accuracy"
                    found.append(must(name, row[attack] / base, ">=", 0.9))
    return found


def main() -> None:
    """Run the benchmark."""
    options = make_parser(__doc__).parse_args()
    scale = QUICK if options.quick else FULL
    jobs = [
        ({"workers": workers, "rule": name}, partial(accuracies, scale, workers, name))
        for workers in scale.workers
        for name in scale.rules
    ]
    liar_jobs = [
        (
            {"workers": workers, "defence": name, "sizes": sizes},
            partial(measure_size_liars, scale, workers, name, sizes),
        )
        for workers in scale.workers
        for name in ("fedavg", DEFAULT_RULE)
        for sizes in ("known", "claimed")
    ]
    measured = in_parallel(options.keep, [*jobs, *liar_jobs])
    rows, liar_rows = measured[: len(jobs)], measured[len(jobs) :]
    targets = [*check_targets(rows, scale.attacks), *check_size_liars(liar_rows, rows)]
    best = best_rules(rows, scale.attacks)
    finish("byzantine", options, scale.seeds, [*rows, *liar_rows, *best], targets, ("scikit-learn",))


if __name__ == "__main__":
    main()
