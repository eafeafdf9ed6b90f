"""Trees of aggregators from 5 boards to 10^6 devices: the duration of a round, computed and simulated.

Measured here: how fast an aggregator adds models, and sums of models. Chosen: the model, the links, the training time
of a device, and the fan-in. A level with fan-in f, model S, update U, device link b and aggregator link N adds this
time:

    max(f S/N, S/b) + max(U/N, U/b) + (f - 1) U/N + U/A

The children share the aggregator's link, so all have the model after the first term. The first update has arrived after
the second. The updates of the others wait at the aggregator's link, and the last one is added at rate A. The simulation
sends the updates through links that serve one after the other, with varying training times.
Sums of models have 12 bytes per parameter, models and updates 4 (`server/aggregation/tree.py`).
"""

from __future__ import annotations

import statistics
import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
import numpy.typing as npt
from support.results import finish, must, parse_arguments

from server.aggregation.base import Rule, Update
from server.aggregation.fedavg import FEDAVG
from server.aggregation.tree import PARTIAL, TREE

Times = npt.NDArray[np.float64]
PARAMETERS = 1_626_666
FAN_IN = 100
TRAIN_S = 10.0
_FLOAT_BYTES, _SUM_BYTES = 4, 12


@dataclass(frozen=True, slots=True)
class Links:
    """Rates in bytes per second: of a device's link, of an aggregator's link, and of adding models and sums."""

    device: float
    aggregator: float
    add_models: float
    add_sums: float


@dataclass(frozen=True, slots=True)
class Level:
    """Aggregators with `fan_in` children each. Each child sends `up` bytes, at most at `child_rate`."""

    fan_in: int
    up: float
    child_rate: float
    add_rate: float


def levels_of(devices: int, parameters: int, fan_in: int, links: Links) -> list[Level]:
    """The levels of a tree for this number of devices, from the bottom. Only the top level may have fewer children."""
    levels: list[Level] = []
    below = devices
    while below > 1 or not levels:
        children = min(fan_in, below)
        bottom = not levels
        up = parameters * (_FLOAT_BYTES if bottom else _SUM_BYTES)
        rate, add = (links.device, links.add_models) if bottom else (links.aggregator, links.add_sums)
        levels.append(Level(children, up, rate, add))
        below = -(-below // fan_in)
    return levels


def compute_round_s(levels: Sequence[Level], model_bytes: float, aggregator_rate: float, train_s: float) -> float:
    """Duration of a round: the training time of the devices plus the time that each level adds."""
    total_s = train_s
    for level in levels:
        slowest = min(aggregator_rate, level.child_rate)
        queue_s = (level.fan_in - 1) * level.up / aggregator_rate
        down_s = max(level.fan_in * model_bytes / aggregator_rate, model_bytes / level.child_rate)
        total_s += down_s + level.up / slowest + queue_s + level.up / level.add_rate
    return total_s


def simulate_round_s(
    levels: Sequence[Level], model_bytes: float, aggregator_rate: float, train_s: float, spread: float, seed: int = 0
) -> float:
    """Duration of a round, simulated link by link.

    Args:
        levels: the levels, from the bottom.
        model_bytes: size of the model that is sent down.
        aggregator_rate: rate of an aggregator's link.
        train_s: median training time of a device.
        spread: standard deviation of its logarithm; 0 if all devices are equally fast.
        seed: seed of the training times.
    """
    rng = np.random.default_rng(seed)

    def done(at: int, begins: Times) -> Times:
        """When aggregators that have the model at `begins` have their complete sums. Level 0 is above the devices."""
        if at < 0:
            return begins + train_s * np.exp(spread * rng.standard_normal(len(begins)))
        level = levels[at]
        down_s = model_bytes / min(aggregator_rate / level.fan_in, level.child_rate)
        received = begins[:, None] + np.full(level.fan_in, down_s)
        ready = np.sort(done(at - 1, received.reshape(-1)).reshape(received.shape), axis=1)
        service_s = level.up / aggregator_rate
        late_s = max(0.0, level.up / level.child_rate - service_s)
        ends = np.zeros(len(begins))
        for child in range(level.fan_in):
            ends = np.maximum(ends, ready[:, child] + late_s) + service_s
        return ends + level.up / level.add_rate

    (total_s,) = done(len(levels) - 1, np.zeros(1))
    return float(total_s)


def add_rate(rule: Rule[Any], update: Update, model: dict[str, Any], repeats: int) -> float:
    """Bytes of updates that a rule adds per second of CPU time; the median."""
    size, rates = sum(array.nbytes for array in update.model.values()), []
    state = rule.add(rule.init(model, repeats + 1), update)
    for _ in range(repeats):
        began_s = time.process_time()
        state = rule.add(state, update)
        rates.append(size / (time.process_time() - began_s))
    return statistics.median(rates)


def main() -> None:
    """Run the benchmark."""
    options = parse_arguments(__doc__)
    model = {"w": np.random.default_rng(0).standard_normal(PARAMETERS).astype(np.float32)}
    update = Update(model, 10)
    total = Update(PARTIAL.finish(PARTIAL.add(PARTIAL.init(model, 1), update)), 10)
    repeats = 9 if options.quick else 41
    links = Links(12.5e6, 125e6, add_rate(FEDAVG, update, model, repeats), add_rate(TREE, total, model, repeats))
    rows: list[dict[str, Any]] = [
        {"row": "models added, bytes/s, measured", "value": links.add_models},
        {"row": "sums added, bytes/s, measured", "value": links.add_sums},
    ]
    differences, model_bytes = [], PARAMETERS * _FLOAT_BYTES
    for devices in (5, 100, 1000, 10_000, 100_000, 1_000_000):
        flat = [Level(devices, float(model_bytes), links.device, links.add_models)]
        levels = levels_of(devices, PARAMETERS, FAN_IN, links)
        expected_s = compute_round_s(levels, model_bytes, links.aggregator, TRAIN_S)
        found_s = simulate_round_s(levels, model_bytes, links.aggregator, TRAIN_S, 0.0)
        differences.append(abs(found_s / expected_s - 1.0))
        rows.append(
            {
                "devices": devices,
                "fan_ins": "x".join(str(level.fan_in) for level in levels),
                "arithmetic_s_modelled": expected_s,
                "simulated_s_modelled": found_s,
                "simulated_uneven_s_modelled": simulate_round_s(levels, model_bytes, links.aggregator, TRAIN_S, 0.5),
                "flat_s_modelled": compute_round_s(flat, model_bytes, links.aggregator, TRAIN_S),
                "top_up_mb_modelled": levels[-1].fan_in * levels[-1].up / 1e6,
                "flat_top_up_mb_modelled": devices * model_bytes / 1e6,
            }
        )
    musts = [must("largest difference of simulation and arithmetic", max(differences), "<=", 0.01)]
    finish("tree", options, (0,), rows, musts)


if __name__ == "__main__":
    main()
