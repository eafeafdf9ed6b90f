"""What `--privacy dp-examples` promises, and the noise that keeps the promise.

A run releases sums of integers. One unit, an example or a group, changes a sum by a vector of length at most
`SENSITIVITY`. Each worker adds discrete Gaussian noise. A release *spends* SENSITIVITY^2 / variance, as a round does in
`accountant`, and spending adds up, also if each noise is chosen after the earlier releases (Smith and Thakurta 2022).

The accountant is for continuous noise, so two corrections are needed:

- A sum of n discrete Gaussians is not one. The logarithms of their probabilities differ by at most
  10 n exp(-pi^2 sigma^2) in each element (Kairouz, Liu and Steinke 2021). `MIN_SIGMA` keeps that below 1e-17000.
- A discrete Gaussian is a continuous one with `ROUNDING_VARIANCE` less, which is then rounded at random (Peikert 2010),
  up to a factor of 1 + 1e-850. So only that smaller variance counts.
"""

from __future__ import annotations

import functools
import math
from dataclasses import dataclass
from typing import Annotated, Any, Final

from neurofed.errors import ConfigError
from neurofed.options import spec
from neurofed.options.compatibility import protects_examples
from neurofed.options.settings import Range, override, require
from neurofed.privacy import accountant
from neurofed.privacy.discrete_gaussian import MAX_SIGMA
from neurofed.v1.control_pb2 import RunSpec

SENSITIVITY: Final = 1 << 18
MIN_SIGMA: Final = 64
ROUNDING_VARIANCE: Final = 100
DEFAULT_DELTA: Final = 1e-5
MIN_EPSILON, MAX_EPSILON = 0.1, 1000.0
_MIN_WORKERS: Final = 3
_MIN_PARTS: Final = 100
"""The smallest sum of statistics spends about as much as one of so many rounds."""


@dataclass(frozen=True)
class ExampleDPSettings:
    """Settings of differential privacy for examples.

    Attributes:
        epsilon: the limit for the whole run. It has no default, so 0 is refused.
        delta: the probability that epsilon does not hold.
        threshold: the fewest workers in a sum; 0 means just above two thirds, which is also the least.
        colluding: how many of these may tell the aggregator their noise.
    """

    epsilon: Annotated[float, Range(0.0, MAX_EPSILON)] = 0.0
    delta: Annotated[float, Range(1e-12, 1e-3)] = DEFAULT_DELTA
    threshold: Annotated[int, Range(0, spec.MAX_WORKERS)] = 0
    colluding: Annotated[int, Range(0, spec.MAX_WORKERS)] = 0


@dataclass(frozen=True, slots=True)
class Guarantee:
    """The promise of a run. The aggregator and each worker compute it from the run's options.

    Attributes:
        epsilon: the limit for the whole run.
        delta: the probability that epsilon does not hold.
        workers: the most workers in a sum.
        threshold: the fewest workers in a sum.
        honest: the number of workers whose noise is enough for epsilon.
    """

    epsilon: float
    delta: float
    workers: int
    threshold: int
    honest: int

    @classmethod
    def from_run(cls, run: RunSpec) -> Guarantee:
        """Raises `ConfigError` if the settings do not fit the run."""
        settings, workers = override(ExampleDPSettings(), spec.settings_of(run, "privacy")), run.workers
        require(
            settings.epsilon >= MIN_EPSILON,
            f"--privacy {run.privacy} needs an epsilon from {MIN_EPSILON:g} to {MAX_EPSILON:g}, got "
            f"{settings.epsilon or 'none'}: add --set privacy.epsilon=3",
        )
        require(workers >= _MIN_WORKERS, f"--privacy {run.privacy} needs {_MIN_WORKERS} workers or more, got {workers}")
        least = 2 * workers // 3 + 1
        threshold = settings.threshold or least
        require(least <= threshold <= workers, f"privacy.threshold: expected {least} to {workers}, got {threshold}")
        if settings.colluding >= threshold:
            raise ConfigError(f"privacy.colluding: expected 0 to {threshold - 1}, got {settings.colluding}")
        return cls(settings.epsilon, settings.delta, workers, threshold, threshold - settings.colluding)

    @property
    def allowance(self) -> float:
        """What the whole run may spend."""
        return compute_allowance(self.epsilon, self.delta)

    def compute_spending(self, sigma: int) -> float:
        """What a release spends if each worker adds noise with this standard deviation. Infinite if it is too small."""
        return SENSITIVITY**2 / (self.honest * sigma**2 - ROUNDING_VARIANCE) if sigma >= MIN_SIGMA else math.inf

    def choose_sigma(self, spending: float) -> int:
        """The least noise of each worker with which a release spends less than this."""
        return max(MIN_SIGMA, int(math.sqrt((SENSITIVITY**2 / spending + ROUNDING_VARIANCE) / self.honest)) + 2)

    def require_rounds(self, rounds: int) -> None:
        """Check that the noise of each sum can be drawn, with a reserve. Raises `ConfigError` if not."""
        require(
            self.choose_sigma(self.allowance / (2 * max(rounds, _MIN_PARTS))) <= MAX_SIGMA,
            f"privacy.epsilon: {self.epsilon:g} needs more noise than a sum can have: raise it, or use fewer --rounds",
        )

    def describe(self, *, groups: bool) -> dict[str, Any]:
        """The promise for JSON. `groups` is whether any worker's folder has groups."""
        unit = "one worker's images of one group, or one image outside the groups," if groups else "one image"
        return {
            "epsilon": self.epsilon,
            "delta": self.delta,
            "unit": "group" if groups else "example",
            "lost_or_colluding": self.workers - self.honest,
            "threshold": self.threshold,
            "meaning": f"{self._describe_bound(unit)} (epsilon {self.epsilon:g}), apart from a chance of "
            f"{self.delta:g} (delta).",
            "condition": f"{self._describe_condition()}. With fewer than {self.threshold} workers, a round ends and "
            "reveals nothing.",
        }

    def _describe_bound(self, unit: str) -> str:
        if self.epsilon > math.log(1e6):
            return f"This promises little: adding or removing {unit} may make a model over a million times as likely"
        factor = math.exp(self.epsilon)
        times = f"{factor:.3g}" if factor < 100 else f"{math.ceil(factor):,}"
        return f"Adding or removing {unit} makes any model at most {times} times as likely"

    def _describe_condition(self) -> str:
        others = self.workers - self.honest
        if not others:
            return f"This holds if none of the {self.workers} workers colludes with the aggregator"
        verb = "is" if others == 1 else "are"
        text = f"This holds while at most {others} of the {self.workers} workers {verb} lost or colluding"
        colluding = self.threshold - self.honest
        return f"{text} with the aggregator" + (f" ({colluding} more than can be lost)" if colluding else "")


def describe_guarantee(run: RunSpec, *, groups: object) -> dict[str, Any] | None:
    """`Guarantee.describe` for any run; None if it promises nothing for examples."""
    return Guarantee.from_run(run).describe(groups=bool(groups)) if protects_examples(run) else None


@functools.cache
def compute_allowance(epsilon: float, delta: float) -> float:
    """The spending that has this epsilon."""
    return accountant.compute_noise(epsilon, 1, delta) ** -2


def compute_spent_epsilon(spent: float, delta: float) -> float:
    """The inverse of `compute_allowance`."""
    return accountant.compute_epsilon(1.0, 0, delta, spent)
