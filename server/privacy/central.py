"""Differential privacy of the model, for each worker as a whole. It does not protect against the aggregator.

It is a wrapper for an aggregation rule that uses the mean (DP-FedAvg: McMahan et al. 2018):

    d_i = w_i - w                            the change by worker i
    S   = sum of d_i min(1, C / |d_i|)       the sum of changes, each clipped to the norm C
    m   = w + (S + N(0, z^2 C^2)) / n        the mean of n workers, with noise
    rule                                     gets m, as the model of a single worker

The rule sees only m. So its result and its state, such as FedAdam's moments, are as private as m.

All workers have the same weight. With weights by number of examples, the largest worker would add up to C times its
weight, which would need more noise. The number of examples is also private, and cannot be verified.

S is a sum of integers: d is rounded to multiples of 2^-40, as in `server.aggregation.exact`. The noise is rounded to
the same multiples before it is added, so the low bits of the sum reveal nothing. (Mironov 2012 showed such a leak for
noise in floating point.) Rounding increases the norm of d by at most 2^-41 sqrt(parameters), and C is reduced by this
amount.

Adaptive clipping (Andrew et al. 2021) adapts C to a quantile of the norms |d_i| after each round:

    b = (sum of [|d_i| <= C] - n/2 + N(0, s^2)) / n + 1/2        the fraction of unclipped updates, with noise
    C = C exp(-rate (b - quantile))

The sum gets the noise (z^-2 - (2 s)^-2)^(-1/2), so that sum and fraction together correspond to noise z (their theorem
1).

Long updates are clipped, not refused, because that check would depend on the other workers.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import partial
from typing import Annotated, Any

import numpy as np
import numpy.typing as npt

from neurofed import metrics
from neurofed.errors import ConfigError, UpdateError
from neurofed.options.compatibility import MEAN_RULES
from neurofed.options.settings import Range
from neurofed.privacy import accountant
from neurofed.transport.buffers import Buffer
from neurofed.transport.tensors import select_float_tensors
from server.aggregation.base import NOTHING, Memory, Model, Rule, Update, pieces, require_fit
from server.aggregation.exact import FRACTION_BITS
from server.privacy.noise import NoiseStream
from server.rounds.rule_memory import ROUNDS_KEY

CLIP_KEY = "privacy/clip"
"""State besides the rule's own state."""
MAX_CLIP, MIN_CLIP = 64.0, 1e-6
_MAX_NOISE_SAMPLE = 10.0
"""Largest magnitude of a number of `NoiseStream`."""
_NORM_MARGIN = 1e-9
"""Upper limit of the rounding error of a norm in 64 bits."""

Sums = dict[str, npt.NDArray[np.int64]]


@dataclass(frozen=True)
class DPSettings:
    """Settings of differential privacy.

    Attributes:
        clip: C, the norm to which changes of the model are clipped.
        noise: z, the standard deviation of the noise divided by C; 0 takes the smallest value for `epsilon`.
        epsilon: limit for the whole run; 0 means no limit.
        delta: probability that epsilon does not hold; must be below 1 / (number of workers).
    """

    clip: Annotated[float, Range(MIN_CLIP, MAX_CLIP)] = 1.0
    noise: Annotated[float, Range(0.0, accountant.MAX_NOISE)] = 0.0
    epsilon: Annotated[float, Range(0.0, 1e6)] = 0.0
    delta: Annotated[float, Range(1e-15, 0.5)] = 1e-5


@dataclass(frozen=True)
class AdaptiveDPSettings(DPSettings):
    """Settings of differential privacy with adaptive clipping. `clip` is the first clipping norm.

    Attributes:
        quantile: target fraction of unclipped updates.
        rate: learning rate of the clipping norm.
        count_noise: s, the standard deviation of the noise of the count; 0 means a twentieth of the workers, as in the
            paper, or z if that is larger.
    """

    quantile: Annotated[float, Range(0.0, 1.0)] = 0.5
    rate: Annotated[float, Range(0.0, 10.0)] = 0.2
    count_noise: Annotated[float, Range(0.0)] = 0.0


def calibrate_noise(settings: DPSettings, rounds: int, workers: int, spent: float = 0.0) -> DPSettings:
    """Compute the noise of a run before it starts.

    Args:
        settings: the user's settings.
        rounds: number of rounds of the whole run.
        workers: number of workers.
        spent: what earlier runs have spent, see `accountant`.

    Raises:
        ConfigError: if noise and epsilon are missing, if the rounds exceed epsilon, if delta is too large, or if the
            package is not installed.
    """
    if settings.delta * workers >= 1:
        raise ConfigError(
            f"privacy.delta: expected less than 1 / (number of workers) = {1 / workers:.3g}, got {settings.delta:g}: "
            "a larger value would allow to reveal one worker completely"
        )
    if not settings.noise and not settings.epsilon:
        raise ConfigError("set privacy.noise or privacy.epsilon, for example with --set privacy.epsilon=8")
    if 0 < settings.noise < accountant.MIN_NOISE:
        raise ConfigError(f"privacy.noise: expected 0, or at least {accountant.MIN_NOISE:g}, got {settings.noise:g}")
    if not settings.noise:
        noise = accountant.compute_noise(settings.epsilon, rounds, settings.delta, spent)
        settings = replace(settings, noise=noise)
    cost = accountant.compute_epsilon(settings.noise, rounds, settings.delta, spent)  # also needs the package
    if settings.epsilon and cost > settings.epsilon:
        max_rounds = accountant.compute_max_rounds(settings.noise, settings.epsilon, settings.delta, spent)
        min_noise = accountant.compute_noise(settings.epsilon, rounds, settings.delta, spent)
        fewer = f"use at most {max_rounds} rounds, or " if max_rounds else ""
        raise ConfigError(
            f"privacy.epsilon: {rounds} rounds with noise {settings.noise:g} spend {cost:.3g} at delta "
            f"{settings.delta:g}, more than {settings.epsilon:g}: {fewer}set privacy.noise to {min_noise:.4g}"
        )
    if isinstance(settings, AdaptiveDPSettings):
        split_noise(settings, workers)
    return settings


def split_noise(settings: DPSettings, workers: int) -> tuple[float, float]:
    """Standard deviations of the noise of the sum, in units of the clipping norm, and of the count (0 without a count).

    Raises:
        ConfigError: if the noise of the count is too small.
    """
    if not isinstance(settings, AdaptiveDPSettings):
        return settings.noise, 0.0
    count = settings.count_noise or max(workers / 20, settings.noise)
    if 2 * count <= settings.noise:
        raise ConfigError(
            f"privacy.count_noise: expected more than {settings.noise / 2:.3g}, half of privacy.noise, got {count:g}"
        )
    return (settings.noise**-2 - (2 * count) ** -2) ** -0.5, count


@dataclass(slots=True)
class DPRoundState:
    """State of a round.

    Attributes:
        model: the global model.
        workers: largest number of updates.
        clip: C.
        rounds: number of earlier rounds.
        memory: the rule's state.
        sums: sums of clipped changes, in fixed point.
        count: number of added updates.
        unclipped: number of unclipped updates.
    """

    model: Model
    workers: int
    clip: float
    rounds: int
    memory: Memory
    sums: Sums
    count: int = 0
    unclipped: int = 0


def add_privacy(rule: Rule[Any], settings: DPSettings, key: bytes, spent: float = 0.0) -> Rule[DPRoundState]:
    """Add differential privacy to an aggregation rule.

    Args:
        rule: one of `MEAN_RULES`.
        settings: the result of `calibrate_noise`.
        key: key of the noise, see `noise.load_or_create_key`.
        spent: what earlier runs have spent, see `accountant`.

    Raises:
        ConfigError: if the rule does not use only the mean.
    """
    if rule.name not in MEAN_RULES:
        raise ConfigError(
            f"differential privacy protects only the mean, but the strategy {rule.name!r} needs single updates: "
            f"choose one of {', '.join(MEAN_RULES)}"
        )
    return Rule(
        rule.name,
        partial(_init, settings),
        _add,
        partial(_finish, rule, settings, key),
        _get_memory,
        client=rule.client,
        numbers=partial(_compute_metrics, settings, spent),
        bounded=True,
    )


def _init(settings: DPSettings, model: Model, workers: int, memory: Memory = NOTHING) -> DPRoundState:
    clip = float(memory.get(CLIP_KEY, np.float64(settings.clip)))
    sum_noise, _ = split_noise(settings, workers)
    if (workers + _MAX_NOISE_SAMPLE * sum_noise) * clip >= 2.0 ** (63 - FRACTION_BITS):
        raise ConfigError(f"privacy.clip: with {clip:g}, the sum of {workers} workers overflows 64 bits: lower it")
    inner = {name: array for name, array in memory.items() if name not in (ROUNDS_KEY, CLIP_KEY)}
    # In alphabetical order, because noise and norms depend on the order, which differs in a checkpoint.
    sums = {name: np.zeros(array.size, np.int64) for name, array in sorted(select_float_tensors(model).items())}
    return DPRoundState(model, workers, clip, int(memory.get(ROUNDS_KEY, 0)), inner, sums)


def _add(state: DPRoundState, update: Update) -> DPRoundState:
    require_fit(update, state.model, state.workers)
    if state.count == state.workers:
        raise UpdateError(f"too many updates: the round takes at most {state.workers}")
    norm = math.sqrt(sum(float(np.vdot(d, d)) for _, _, d in _iterate_differences(state, update)))
    if not math.isfinite(norm):
        raise UpdateError("the update contains NaN or infinity")
    size = sum(array.size for array in state.sums.values())
    limit = state.clip * (1 - _NORM_MARGIN) - math.sqrt(size) * 2.0 ** -(FRACTION_BITS + 1)
    unit = 2.0**FRACTION_BITS * min(1.0, limit / max(norm, limit))
    for name, piece, difference in _iterate_differences(state, update):
        state.sums[name][piece] += np.rint(difference * unit).astype(np.int64)
    state.count += 1
    state.unclipped += norm <= state.clip
    return state


def _iterate_differences(state: DPRoundState, update: Update) -> Iterator[tuple[str, slice, npt.NDArray[np.float64]]]:
    """The difference between an update and the global model, in pieces."""
    with np.errstate(all="ignore"):  # NaN makes the norm NaN
        for name in state.sums:
            new, old = update.model[name].reshape(-1), state.model[name].reshape(-1)
            for piece in pieces(new.size):
                yield name, piece, new[piece].astype(np.float64) - old[piece].astype(np.float64)


def _finish(rule: Rule[Any], settings: DPSettings, key: bytes, state: DPRoundState) -> Model:
    if not state.count:
        raise UpdateError("the mean needs at least one update")
    sum_noise, count_noise = split_noise(settings, state.workers)
    noise = NoiseStream(key, _iterate_noise_inputs(state, sum_noise))
    deviation = sum_noise * state.clip * 2.0**FRACTION_BITS
    noisy = dict(state.model)
    for name, sums in state.sums.items():
        tensor = state.model[name]
        flat, old = np.empty(tensor.size, tensor.dtype), tensor.reshape(-1)
        for piece in pieces(tensor.size):
            total = sums[piece] + np.rint(deviation * noise.normal(sums[piece].size)).astype(np.int64)
            flat[piece] = old[piece].astype(np.float64) + total * (2.0**-FRACTION_BITS / state.count)
        noisy[name] = flat.reshape(tensor.shape)
    if isinstance(settings, AdaptiveDPSettings):
        unclipped_fraction = (state.unclipped + count_noise * float(noise.normal(1)[0])) / state.count
        clip = state.clip * math.exp(-settings.rate * (min(max(unclipped_fraction, 0.0), 1.0) - settings.quantile))
        state.clip = min(max(clip, MIN_CLIP), MAX_CLIP)
    state.rounds += 1
    return _apply_rule(rule, state, noisy)


def _apply_rule(rule: Rule[Any], state: DPRoundState, noisy: Model) -> Model:
    """Apply the rule to the noisy mean, as the model of a single worker."""
    inner = rule.init(state.model, 1, state.memory)
    try:
        inner = rule.add(inner, Update(noisy, 1))
    except UpdateError as error:
        raise UpdateError(f"the noise makes the model invalid ({error}): lower privacy.noise or privacy.clip") from None
    model = rule.finish(inner)
    state.memory = rule.memory(inner)
    return model


def _iterate_noise_inputs(state: DPRoundState, sum_noise: float) -> Iterator[Buffer]:
    """All values that the noise is added to."""
    yield np.array([state.rounds, state.count, state.unclipped], "<i8").tobytes()
    yield np.array([state.clip, sum_noise], "<f8").tobytes()
    for name, sums in state.sums.items():
        yield name.encode()
        yield sums.data


def _get_memory(state: DPRoundState) -> Memory:
    privacy_memory = {ROUNDS_KEY: np.array(state.rounds, np.int64), CLIP_KEY: np.array(state.clip, np.float64)}
    return {**state.memory, **privacy_memory}


def _compute_metrics(settings: DPSettings, spent: float, state: DPRoundState) -> dict[str, float]:
    epsilon = accountant.compute_epsilon(settings.noise, state.rounds, settings.delta, spent)
    return {metrics.EPSILON: epsilon, metrics.DELTA: settings.delta, metrics.CLIP: state.clip}
