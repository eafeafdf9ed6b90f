"""A worker's privacy budget: what runs have spent on each of its data sets, and its owner's limit."""

from __future__ import annotations

import logging
import math
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from neurofed.errors import ConfigError, DataError, PrivateError, StorageError
from neurofed.options.compatibility import EXAMPLE_PRIVACY
from neurofed.options.own_data import require_data_name
from neurofed.privacy.guarantee import (
    DEFAULT_DELTA,
    MAX_EPSILON,
    MIN_EPSILON,
    Guarantee,
    compute_allowance,
    compute_spent_epsilon,
)
from neurofed.privacy.spending import SpendingRecord
from neurofed.units import format_quantity
from worker.task import uses_private_data

BUDGET: Final = "privacy-budget"
"""Entry in a node's configuration: its owner's limit of epsilon for each data name. A task cannot change it."""
_FOLDER, _SUFFIX = "_privacy", ".safetensors"
"""No run can have this name. The state of a run is deleted when another run takes its name."""
_LOG = logging.getLogger(__name__)


def read_limit(node: Mapping[str, Any]) -> float | None:
    """The limit in a node's configuration; None if it has none. Raises `ConfigError` if it is no epsilon."""
    limit = node.get(BUDGET)
    if limit is None or (type(limit) in (int, float) and MIN_EPSILON <= limit <= MAX_EPSILON):
        return limit
    raise ConfigError(f"{BUDGET}: expected a number from {MIN_EPSILON:g} to {MAX_EPSILON:g}, got {limit!r}")


def allow_plain_task(config: Mapping[str, Any], node: Mapping[str, Any]) -> None:
    """Check that a task may read examples without noise.

    Raises:
        PrivateError: if the run or the owner has ruled it out.
    """
    if config.get("privacy") == EXAMPLE_PRIVACY:
        raise PrivateError(f"under --privacy {EXAMPLE_PRIVACY}, only noisy sums leave this worker")
    if read_limit(node) is not None and uses_private_data(config):
        raise PrivateError(f"this worker has a privacy budget, so runs on its data need --privacy {EXAMPLE_PRIVACY}")


def list_budgets(state_dir: Path) -> list[Budget]:
    """The budgets of the data that have a record, without their limit."""
    return [Budget(state_dir, path.stem) for path in sorted((state_dir / _FOLDER).glob(f"[!.]*{_SUFFIX}"))]


def log_budgets(state_dir: Path, names: Iterable[str], limit: float | None) -> None:
    """Tell the owner of a worker that starts what has been spent. Raises `ConfigError` if a limit cannot be kept."""
    if limit is not None:
        compute_allowance(limit, DEFAULT_DELTA)  # it needs an extra
    for budget in (Budget(state_dir, name, limit) for name in names):
        if limit is not None or budget.record.path.exists():
            _LOG.info("%s", budget.describe())


@dataclass(frozen=True, slots=True)
class Budget:
    """The budget of one data name. Its epsilons are at `DEFAULT_DELTA`.

    Attributes:
        state_dir: the worker's state folder.
        data: name of the data.
        limit: the most epsilon of all runs together; None for no limit.
    """

    state_dir: Path
    data: str
    limit: float | None = None

    @property
    def record(self) -> SpendingRecord:
        """What has been spent."""
        return SpendingRecord(self.state_dir / _FOLDER / f"{require_data_name(self.data)}{_SUFFIX}")

    def summarize(self) -> dict[str, Any]:
        """What has been spent, for JSON. Raises `DataError` if the record is damaged."""
        runs = self.record.read()
        epsilon = compute_spent_epsilon(math.fsum(runs.values()), DEFAULT_DELTA) if runs else 0.0
        return {"data": self.data, "epsilon": epsilon, "delta": DEFAULT_DELTA, "runs": len(runs)}

    def describe(self) -> str:
        """A line for the owner."""
        try:
            spent = self.summarize()
        except (ConfigError, DataError) as error:
            return f"data {self.data}: {error}"
        limit = "" if self.limit is None else f" of {self.limit:g}"
        runs = f"{format_quantity(spent['runs'], 'run')} with --privacy {EXAMPLE_PRIVACY}"
        return (
            f"data {self.data}: epsilon {spent['epsilon']:.3g}{limit} is spent, at delta {DEFAULT_DELTA:g}, by {runs}"
        )

    def admit(self, run: str, guarantee: Guarantee) -> None:
        """Check that a whole run fits into the budget. `run` must differ between runs. Errors are those of `spend`."""
        with self._hide_record():
            self._require_room(self.record.read(), run, guarantee)

    def spend(self, run: str, guarantee: Guarantee, sigma: int) -> None:
        """Record a release with this noise. It is on the disk on return, and counts even if it is never sent.

        Raises:
            PrivateError: if it would exceed the run's epsilon, the run would exceed the limit, or the record fails.
        """
        with self._hide_record(), self.record.update() as runs:
            self._require_room(runs, run, guarantee)
            runs[run] = runs.get(run, 0.0) + guarantee.compute_spending(sigma)
            if not runs[run] <= guarantee.allowance:
                raise PrivateError(f"this sum would exceed the run's epsilon of {guarantee.epsilon:g}: start a new run")

    def _require_room(self, runs: Mapping[str, float], run: str, guarantee: Guarantee) -> None:
        total = math.fsum([guarantee.allowance, *(spent for other, spent in runs.items() if other != run)])
        if self.limit is not None and total > compute_allowance(self.limit, DEFAULT_DELTA):
            epsilon = compute_spent_epsilon(total, DEFAULT_DELTA)
            raise PrivateError(
                f"the run would bring the data {self.data!r} to epsilon {epsilon:.3g}, but this worker's privacy "
                f"budget is {self.limit:g}: lower privacy.epsilon, or ask its owner"
            )

    @contextmanager
    def _hide_record(self) -> Iterator[None]:
        """Context manager: the aggregator learns that the record has failed, and only the log has its path."""
        try:
            yield
        except PrivateError:
            raise
        except (DataError, StorageError) as error:
            _LOG.error("%s", error)
            raise PrivateError("this worker's record of spent privacy is damaged or unwritable: see its log") from None
