"""Selects the workers of a round.

    uniform      a random fraction of the workers
    data-size    the same, but a worker's probability is proportional to its number of examples
    energy       the workers that have used the least energy, as modelled, within a budget
    utility      workers with a high loss on many examples and a fast chip, after Oort (Lai et al. 2021)

The selection depends only on the seed, the round, the connected workers and their earlier reports. Checkpoints contain
the reports, so a resumed run selects the same workers. The order in which updates arrive has no effect.

Workers report their own losses. `utility` limits the highest ones, but a worker that lies is still selected more often.

Unlike Oort, `utility` uses the mean loss, and does not adapt the length of a round. `energy` does not count lost tasks.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Annotated, Any

import numpy as np
import numpy.typing as npt

from neurofed import metrics
from neurofed.errors import NotEnoughWorkersError, UnknownNameError, nearest
from neurofed.options.settings import Range, override
from server.aggregation import NoSettings

Vector = npt.NDArray[np.float64]

_UTILITY_CUTOFF = 0.95
"""A constant of Oort. If k workers are needed, all with at least 0.95 times the k-th highest utility can be drawn."""
_CLIP_PERCENTILE = 95
"""A constant of Oort. Values of examples * loss above this percentile are lowered to it."""

_MAX_REPORTED = 1e30
"""Limit for reported numbers. It is larger than any real one, and computing with it does not overflow."""


@dataclass(frozen=True, slots=True)
class WorkerStats:
    """What a worker has reported.

    Attributes:
        round_number: the round of its last update.
        loss: the mean training loss in that round.
        chip_s: the time of that round's task on the chip, in seconds. Modelled.
        energy_j: the energy of that task, in joules. Modelled.
        spent_j: the energy of all its tasks so far, in joules. Modelled.
    """

    round_number: int = 0
    loss: float = 0.0
    chip_s: float = 0.0
    energy_j: float = 0.0
    spent_j: float = 0.0


@dataclass(frozen=True, slots=True)
class Candidate:
    """A worker that can be selected.

    Attributes:
        name: its name.
        examples: its number of examples.
        stats: what it has reported, or None if it has not sent an update yet.
    """

    name: str
    examples: int
    stats: WorkerStats | None = None


SelectFunction = Callable[[Sequence[Candidate], int, int, np.random.Generator], Sequence[str]]
"""A way to select workers. Returns their names.

The arguments are the candidates sorted by name, the largest number of workers, the round, and a random generator.
"""


@dataclass(frozen=True)
class SelectionSettings:
    """Settings of all selections.

    Attributes:
        fraction: the fraction of the connected workers that is selected. The number of workers is rounded up.
    """

    fraction: Annotated[float, Range(0.0, 1.0)] = 0.5


@dataclass(frozen=True)
class EnergySettings(SelectionSettings):
    """Settings of `energy`.

    Attributes:
        budget_j: the energy that a worker can use in the whole run, in joules. 0 means no limit.
    """

    budget_j: Annotated[float, Range(0.0)] = 0.0


@dataclass(frozen=True)
class UtilitySettings(SelectionSettings):
    """Settings of `utility`. The defaults are Oort's.

    Attributes:
        alpha: the exponent of the penalty for slow workers. 0 means no penalty.
        round_s: a worker is slow if its task takes longer than this on the chip, in seconds. 0 means the median of the
            workers.
        exploration: in the first round, the fraction of the selected workers that have not sent an update yet.
        decay: after each round, `exploration` is multiplied by this.
        least_exploration: the lower limit of `exploration` in later rounds.
    """

    alpha: Annotated[float, Range(0.0)] = 2.0
    round_s: Annotated[float, Range(0.0)] = 0.0
    exploration: Annotated[float, Range(0.0, 1.0)] = 0.9
    decay: Annotated[float, Range(0.0, 1.0)] = 0.98
    least_exploration: Annotated[float, Range(0.0, 1.0)] = 0.2


def select_uniformly(candidates: Sequence[Candidate], count: int, _round: int, rng: np.random.Generator) -> list[str]:
    """Select workers at random, all with the same probability."""
    return _draw_weighted(candidates, np.ones(len(candidates)), count, rng)


def select_by_data_size(
    candidates: Sequence[Candidate], count: int, _round: int, rng: np.random.Generator
) -> list[str]:
    """Select workers at random, with probabilities proportional to their numbers of examples."""
    return _draw_weighted(candidates, np.array([c.examples for c in candidates], np.float64), count, rng)


def select_by_energy(
    settings: EnergySettings, candidates: Sequence[Candidate], count: int, round_number: int, rng: np.random.Generator
) -> list[str]:
    """Select the workers that have used the least energy.

    A worker is left out if another task like its last one would exceed the budget.

    Raises:
        NotEnoughWorkersError: if all workers are left out.
    """
    shuffled = [candidates[i] for i in rng.permutation(len(candidates))]
    spent = {c.name: c.stats.spent_j if c.stats else 0.0 for c in shuffled}
    after = {c.name: spent[c.name] + (c.stats.energy_j if c.stats else 0.0) for c in shuffled}
    within_budget = [name for name in spent if not settings.budget_j or after[name] <= settings.budget_j]
    if not within_budget:
        raise NotEnoughWorkersError(
            f"round {round_number}: none of the {len(candidates)} workers can do another task within the budget of "
            f"{settings.budget_j:g} J. The model so far is kept; raise selection.budget_j to train longer"
        )
    return sorted(within_budget, key=spent.__getitem__)[:count]


def select_by_utility(
    settings: UtilitySettings, candidates: Sequence[Candidate], count: int, round_number: int, rng: np.random.Generator
) -> list[str]:
    """Select some new workers at random, and fill up with known workers of high utility.

    The known workers are drawn at random, with probabilities proportional to their utility.
    """
    exploration = max(settings.least_exploration, settings.exploration * settings.decay ** (round_number - 1))
    known = [c for c in candidates if c.stats]
    new = [c for c in candidates if not c.stats]
    explored = min(len(new), max(round(exploration * count), count - len(known)))
    chosen = select_uniformly(new, explored, round_number, rng)
    remaining = min(len(known), count - explored)
    if remaining > 0:
        scores = compute_utilities(settings, known, round_number)
        threshold = _UTILITY_CUTOFF * np.sort(scores)[-remaining]
        best = [(c, score) for c, score in zip(known, scores, strict=True) if score >= threshold]
        chosen += _draw_weighted([c for c, _ in best], np.array([score for _, score in best]), remaining, rng)
    return chosen


def compute_utilities(settings: UtilitySettings, known: Sequence[Candidate], round_number: int) -> Vector:
    """Oort's utility of each worker: an estimate of how useful its next update is.

    It is (examples * loss + sqrt(0.1 ln R / L)) * (T / t)^alpha, where

        examples * loss    is scaled so that the largest value is 1
        R                  is this round
        L                  is the round of the worker's last update
        t                  is the time of its last task on the chip
        T                  is the time limit for a fast worker; for workers within it, the last factor is 1

    Oort uses the root mean square of the losses of single examples. Here it is the mean loss, because workers report
    only that.

    Args:
        settings: alpha and T.
        known: the workers that have sent an update.
        round_number: R, from 1.
    """
    stats = [c.stats or WorkerStats() for c in known]
    utility = np.array([c.examples * max(s.loss, 0.0) for c, s in zip(known, stats, strict=True)], np.float64)
    utility = np.minimum(utility, np.percentile(utility, _CLIP_PERCENTILE))
    utility /= utility.max() or 1.0
    utility += np.sqrt(0.1 * math.log(round_number) / np.array([max(s.round_number, 1) for s in stats]))
    times = np.array([s.chip_s for s in stats])
    limit = settings.round_s or float(np.median(times))
    slowness = np.divide(limit, times, out=np.ones(len(times)), where=times > limit)
    return np.asarray(utility * slowness**settings.alpha, np.float64)


def _draw_weighted(candidates: Sequence[Candidate], weights: Vector, count: int, rng: np.random.Generator) -> list[str]:
    """Draw `count` candidates without replacement, with probabilities proportional to their weights."""
    count = min(count, len(candidates))
    if not count:
        return []
    floor = (weights.max() or 1.0) * 1e-9  # a weight of 0 could leave fewer than `count` candidates
    weights = np.maximum(weights, floor)
    return [candidates[i].name for i in rng.choice(len(candidates), count, replace=False, p=weights / weights.sum())]


@dataclass(frozen=True, slots=True)
class Selection:
    """A way to select workers, with its settings."""

    name: str
    fraction: float
    pick: SelectFunction


_SELECTIONS: Mapping[str, tuple[Callable[[Any], SelectFunction], SelectionSettings]] = {
    "uniform": (lambda _: select_uniformly, SelectionSettings()),
    "data-size": (lambda _: select_by_data_size, SelectionSettings()),
    "energy": (lambda s: lambda *arguments: select_by_energy(s, *arguments), EnergySettings()),
    "utility": (lambda s: lambda *arguments: select_by_utility(s, *arguments), UtilitySettings()),
}
ALL = "all"
DEFAULTS: Mapping[str, SelectionSettings] = {name: defaults for name, (_, defaults) in _SELECTIONS.items()}
"""The default settings of each way to select workers."""


def find_selection(name: str, settings: Mapping[str, object] | None = None) -> Selection | None:
    """Find a way to select workers by its name. Returns None for `all`.

    Raises:
        UnknownNameError: if the name is unknown.
        UnknownSettingError: if a setting is unknown.
        ConfigError: if a value has the wrong type or is out of range.
    """
    if name == ALL:
        override(NoSettings(), settings or {})
        return None
    if name not in _SELECTIONS:
        raise UnknownNameError(f"no selection {name!r}: {nearest(name, [ALL, *_SELECTIONS])}")
    make, defaults = _SELECTIONS[name]
    chosen = override(defaults, settings or {})
    return Selection(name, chosen.fraction, make(chosen))


class WorkerSelector:
    """Selects the workers of each round of a run.

    Args:
        selection: the way to select workers.
        seed: the seed of the run.
        sizes: the number of examples of each partition. In a run on private data, that of each worker by name.
        min_workers: the smallest number of workers to select, whatever the fraction. A round needs as many updates.

    Attributes:
        stats: what each worker has reported, by name. A resumed run restores it from its checkpoint.
    """

    def __init__(
        self, selection: Selection, seed: int, sizes: Sequence[int] | Mapping[str, int], min_workers: int = 0
    ) -> None:
        self._selection = selection
        self._seed = seed
        self._sizes = sizes
        self.min_workers = min_workers
        self.stats: dict[str, WorkerStats] = {}
        self._chosen: tuple[int, frozenset[str]] = (0, frozenset())

    def choose(self, round_number: int, partitions: Mapping[str, int]) -> frozenset[str]:
        """Select the workers of a round. Later calls for the same round return the same workers.

        Args:
            round_number: the round, from 1.
            partitions: the workers that can be selected, with the partition of each.
        """
        if self._chosen[0] == round_number:
            return self._chosen[1]
        sizes = {name: self._count_examples(name, partition) for name, partition in partitions.items()}
        candidates = [Candidate(name, sizes[name], self.stats.get(name)) for name in sorted(sizes)]
        count = max(1, self.min_workers, math.ceil(self._selection.fraction * len(candidates) - 1e-9))
        rng = np.random.default_rng([self._seed, round_number])
        picked = self._selection.pick(candidates, min(count, len(candidates)), round_number, rng) if candidates else ()
        self._chosen = round_number, frozenset(picked)
        return self._chosen[1]

    def _count_examples(self, name: str, partition: int) -> int:
        """The number of examples of a worker. If it is not known, the mean of the other workers is used."""
        if not isinstance(self._sizes, Mapping):
            return self._sizes[partition]
        return self._sizes.get(name, 0) or round(sum(self._sizes.values()) / max(1, len(self._sizes))) or 1

    def record_update(self, round_number: int, name: str, worker_metrics: Mapping[str, Any]) -> None:
        """Record what a worker has reported with an accepted update. Missing and invalid numbers count as 0."""
        keys = (metrics.LOSS, metrics.CHIP_S, metrics.ENERGY_J)
        recurring = metrics.subtract_backbone(worker_metrics)
        loss, chip_s, energy_j = (_sanitize_metric(recurring.get(key)) for key in keys)
        spent_j = self.stats.get(name, WorkerStats()).spent_j + _sanitize_metric(worker_metrics.get(metrics.ENERGY_J))
        self.stats[name] = WorkerStats(round_number, loss, chip_s, energy_j, spent_j)

    @property
    def state(self) -> dict[str, dict[str, Any]]:
        """The workers' reports, for the checkpoint. JSON-serialisable."""
        return {name: asdict(stats) for name, stats in sorted(self.stats.items())}

    def restore(self, state: Mapping[str, Mapping[str, Any]]) -> None:
        """Load the state from a checkpoint."""
        self.stats = {name: WorkerStats(**stats) for name, stats in state.items()}


def _sanitize_metric(value: object) -> float:
    return (
        min(max(float(value), 0.0), _MAX_REPORTED) if isinstance(value, int | float) and math.isfinite(value) else 0.0
    )
