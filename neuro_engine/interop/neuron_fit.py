"""Finds the LIF neurons that behave as hand-written ones do.

Chosen currents show the threshold, the leaks, the reset and the adaptation, and the gradient of a spike shows the
surrogate. A guess counts only if it gives the same outputs and gradients for random currents and parameters.

Neurons are recognised by their behaviour and not by their code, because there are too many ways to write one equation.
The random trials reach currents and parameters that the user's examples never have.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import pairwise, product
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn

from neuro_engine.interop.convert_layers import build_neuron_layer
from neuro_engine.interop.convert_neurons import ConvertedNeurons
from neuro_engine.interop.formulas import TRIALS, HandWrittenNeurons, Term
from neuro_engine.interop.weight_links import link_weights
from neuro_engine.neuron import LIF, integrate
from neuro_engine.surrogate import Surrogate, atan, straight_through

_BUMPS = ("rectangle", "triangle", "atan", "fast_sigmoid", "sigmoid", "erf")
_DECIMALS = 10
"""Removes the error of a measurement, and keeps enough that no spike of the conversion's check changes."""
_NOISE = 1e-7
"""Of a measured leak. What the first time step computes from the initial zeros is rounded to float32."""
_FIRING_CURRENT = 1.37
"""In thresholds. No usual soft reset subtracts exactly that, so a hard one can be told from it."""
_TOLERANCE = 1e-3
"""Relative error of a trial's gradient. The user's surrogate may compute in float32."""
_UNEQUAL_TRIALS = 2
"""Rounding may change a spike in that many."""


class _Role(NamedTuple):
    """A network's tensor is `sign` times this one of `ConvertedNeurons`. Trials draw it from `low` to `high`."""

    key: str
    sign: float
    low: float
    high: float


_THRESHOLD = _Role("threshold", 1.0, -0.5, 3.0)
_LOGITS = _Role("leak_logit", 1.0, -6.0, 6.0), _Role("leak_logit", -1.0, -6.0, 6.0)
_TAU = _Role("leak_tau", 1.0, -1.0, 3.5)
"""Its limits are powers of ten."""
_LEAKS = *_LOGITS, _Role("raw_leak", 1.0, -0.3, 1.3), _TAU
_Roles = Mapping[_Role, Term]


def convert_written_neurons(written: nn.Module) -> ConvertedNeurons | None:
    """Convert a node of hand-written neurons. Returns None for other modules.

    Raises:
        ValueError: if no LIF neurons behave as they do.
    """
    if not isinstance(written, HandWrittenNeurons):
        return None
    if written.fitted is not None:
        return written.fitted
    with torch.enable_grad():
        measured = (
            _measure_firing(written) if written.fires else _measure_integrators(written.respond, len(written.steps))
        )
        return _choose_guess(written, list(measured), len(written.steps), lambda outputs: outputs)


def fit_last_output(written: HandWrittenNeurons, steps: int) -> tuple[ConvertedNeurons, bool]:
    """Neurons that never fire, for one output after all time steps. True if it is their sum, False if their last value.

    Raises:
        ValueError: if there are none.
    """

    def respond(currents: Tensor) -> Tensor:
        padded = torch.cat([currents.new_zeros(steps, TRIALS), currents])
        return torch.cat([written.respond(padded[t + 1 : t + 1 + steps]) for t in range(len(currents))])

    with torch.enable_grad():
        measured = list(_measure_integrators(respond, steps))
        if sums := [replace(x, leak=x.synapse_leak, synapse_leak=0.0) for x in measured if x.leak == 1]:
            return _choose_guess(written, sums, steps, lambda outputs: outputs.sum(0, keepdim=True)), True
        return _choose_guess(written, measured, steps, lambda outputs: outputs[-1:]), False


def _choose_guess(
    written: HandWrittenNeurons, measured: Sequence[LIF], steps: int, reduce: Callable[[Tensor], Tensor]
) -> ConvertedNeurons:
    """The first neurons that behave as the written ones. `reduce` makes their outputs from those of all steps."""
    bump = _measure_surrogate(written, measured[0].threshold) if written.fires and measured else atan()
    if bump is None:
        raise ValueError(
            f"cannot convert the surrogate gradient of the spikes{written.line}; use a rectangle, a triangle, "
            "a Gaussian, or the gradient of an arctangent, a sigmoid or a fast sigmoid"
        )
    for plain in measured:
        for roles in _assign_roles(written.list_parameters(), plain.leak):
            trials = _Trials(written, roles, steps, plain.threshold)
            for neuron in _list_variants(plain, roles, fires=written.fires):
                gain = neuron.threshold / plain.threshold
                guess = ConvertedNeurons(neuron, _stretch(bump, gain), fires=written.fires)
                if trials.fit(guess, reduce):
                    tensors: dict[str, Any] = {role.key: _link_parameter(x, role) for role, x in roles.items()}
                    return replace(guess, recurrent=written.recurrent, **tensors)
    if written.list_parameters():
        leaks = "`w.sigmoid()`, `beta.clamp(0, 1)` or `exp(-1 / tau)`"
        advice = f"learn only their threshold and one leak, as {leaks}, and reset them to 0 or by a fixed amount"
    else:
        advice = "write `mem = leak * mem + current`" + written.fires * ", and reset it to 0 or by a fixed amount"
    raise ValueError(f"cannot convert the neurons{written.line}; the kernels have none that behave so: {advice}")


def _find_edge(is_beyond: Callable[[Tensor], Tensor], low: float = -20.0) -> float:
    """The value from which on a condition holds, between sinh(low) and sinh(20). NaN if there is none."""
    high = 20.0
    for _ in range(7):
        grid = torch.linspace(low, high, TRIALS, dtype=torch.float64)
        if not (first := int(is_beyond(grid.sinh()).int().argmax())):
            return math.sinh(high) if high - low < 1e-9 else math.nan
        low, high = float(grid[first - 1]), float(grid[first])
    return math.sinh(high)


def _solve_leaks(echoes: Sequence[float]) -> Iterator[LIF]:
    """The leaks of membrane and current, in both orders, from what is left of a current after one and two steps."""
    total = echoes[0] if echoes else 0.0
    square = 4 * echoes[1] - 3 * total**2 if len(echoes) > 1 else total**2
    fast = (total - (math.sqrt(square) if square > 1e-9 else 0.0)) / 2
    fast = 0.0 if abs(fast) < _NOISE else round(fast, _DECIMALS)
    slow = 1.0 if abs(total - fast - 1) < _NOISE else round(total - fast, _DECIMALS) + 0.0
    if 0 <= fast <= slow <= 1:
        yield LIF(slow, reset="none", synapse_leak=fast)
    if 0 < fast < slow <= 1:
        yield LIF(fast, reset="none", synapse_leak=slow)


def _measure_integrators(respond: Callable[[Tensor], Tensor], steps: int) -> Iterator[LIF]:
    impulse = torch.zeros(min(3, steps), TRIALS, dtype=torch.float64)
    impulse[0] = 1
    gain, *echoes = respond(impulse)[:, 0].tolist()
    if gain > 0:
        for neuron in _solve_leaks([echo / gain for echo in echoes]):
            yield replace(neuron, gain=round(gain, _DECIMALS))


def _measure_firing(written: HandWrittenNeurons) -> Iterator[LIF]:
    """The first neuron, in units for which its gain is 1."""

    def find_current(*before: float) -> float:
        """The least current that causes a spike after these."""
        return _find_edge(lambda x: written.respond(torch.stack([*(x * 0 + y for y in before), x]))[-1] > 0.5)

    later = len(written.steps) - 1
    threshold = find_current(*[0.0] * min(1, later))
    if not threshold > 0:
        return
    echoes = [(find_current(-1000 * threshold, *[0.0] * k) / threshold - 1) / 1000 for k in range(min(2, later))]
    starts = [[_FIRING_CURRENT * threshold, *[-8 * threshold] * k] for k in range(min(3, later))]
    sequences = [torch.tensor([*start, find_current(*start)], dtype=torch.float64) for start in starts]
    for neuron in _solve_leaks(echoes):
        losses = [float(integrate(currents, neuron)[-1]) - threshold for currents in sequences]
        with suppress(ValueError, ZeroDivisionError):  # numbers that no LIF neuron has
            yield _add_reset(replace(neuron, threshold=round(threshold, _DECIMALS)), losses)


def _add_reset(neuron: LIF, losses: Sequence[float]) -> LIF:
    """The loss k steps after a spike is drop leak^k + adaptation adaptation_leak^(k-1)."""
    rests = [after - neuron.leak * before for before, after in pairwise(losses)]
    if len(rests) > 1 and abs(rests[0]) > _NOISE * neuron.threshold:
        decay = rests[1] / rests[0]
        rise = rests[0] / (decay - neuron.leak)
        neuron = replace(neuron, adaptation=round(rise, _DECIMALS), adaptation_leak=round(decay, _DECIMALS))
    drop = (losses[0] - neuron.adaptation) / neuron.leak if losses and neuron.leak else 0.0
    if _is_close(drop, _FIRING_CURRENT * neuron.threshold):
        return replace(neuron, reset="hard")
    return (
        neuron
        if abs(drop) < 1e-6 * neuron.threshold
        else replace(neuron, reset="soft", reset_by=round(drop, _DECIMALS))
    )


def _measure_surrogate(written: HandWrittenNeurons, threshold: float) -> Surrogate | None:
    """The surrogate by the current. Its height and its width at half of that height fix each family's parameters."""
    silence = torch.zeros(min(1, len(written.steps) - 1), TRIALS, dtype=torch.float64)

    def measure_slope(excess: Tensor) -> Tensor:
        current = (threshold + excess).requires_grad_()
        return torch.autograd.grad(written.respond(torch.stack([*silence, current]))[-1].sum(), current)[0]

    height = float(measure_slope(torch.full((TRIALS,), 1e-9 * threshold, dtype=torch.float64))[0])
    if not height > 0:
        return None
    width = _find_edge(lambda x: measure_slope(x + 1e-9 * (x == 0)) < height / 2, 0.0)
    if math.isnan(width):
        return straight_through(height)
    excess = torch.linspace(-6, 6, TRIALS, dtype=torch.float64) * width
    slopes, bumps = measure_slope(excess), [_build_bump(name, width, height) for name in _BUMPS]
    return next((x for x in bumps if torch.allclose(x.derivative(excess), slopes, atol=_TOLERANCE * height)), None)


def _build_bump(name: str, width: float, height: float) -> Surrogate:
    unit = Surrogate(name, 1.0)
    peak = _find_peak(unit)
    return _stretch(unit, width / _find_edge(lambda x: unit.derivative(x) < peak / 2, 0.0), height)


def _stretch(surrogate: Surrogate, times: float, height: float | None = None) -> Surrogate:
    """A surrogate that is several times as wide. By default its area stays, as with another unit of the membrane."""
    height = height or _find_peak(surrogate) / times
    scale = surrogate.scale * times if surrogate.name == "triangle" else surrogate.scale / times
    wider = Surrogate(surrogate.name, float(f"{scale:.{_DECIMALS if surrogate.name == 'rectangle' else 7}g}"))
    return replace(wider, factor=float(f"{height / _find_peak(wider):.6g}"))


def _find_peak(surrogate: Surrogate) -> float:
    return float(surrogate.derivative(torch.zeros((), dtype=torch.float64)))


def _is_close(a: float, b: float) -> bool:
    return math.isclose(a, b, rel_tol=1e-6)


def _assign_roles(parameters: Sequence[Term], leak: float) -> Iterator[_Roles]:
    """The ways in which the network's tensors can be the leak and the threshold."""

    def list_roles(value: Tensor) -> list[_Role]:
        leaks = value.sigmoid(), (-value).sigmoid(), value.clamp(0, 1), torch.exp(-1 / value)
        return [*(role for role, x in zip(_LEAKS, leaks, strict=True) if _is_close(float(x), leak)), _THRESHOLD]

    for roles in product(*(list_roles(term.sample.detach()[0]) for term in parameters[:3])):
        if len({role is _THRESHOLD for role in roles}) == len(parameters):
            yield dict(zip(roles, parameters, strict=True))


def _list_variants(plain: LIF, roles: _Roles, *, fires: bool) -> Iterator[LIF]:
    """The neurons that have the measured outputs, and differ only in their gradients or with other parameters."""
    learns_leak, learns_threshold = any(role in roles for role in _LEAKS), _THRESHOLD in roles
    flags = (False, True)
    for decay_input, after_leak, detach in product(
        flags[: 1 + learns_leak], flags[: 1 + bool(roles)], flags[not fires :]
    ):
        input_share = 1 - plain.leak if decay_input else 1.0
        unit = input_share if fires else 1.0
        if learns_threshold:
            unit = float(roles[_THRESHOLD].sample.detach()[0]) / plain.threshold
        threshold, drop = unit * plain.threshold, unit * plain.drop * (plain.leak if after_leak else 1.0)
        drops = [None] * _is_close(drop, threshold) + [drop] if plain.reset == "soft" else [None]
        for reset_by in drops if unit > 0 and input_share else ():
            with suppress(ValueError):  # options that do not go together
                yield replace(
                    plain,
                    gain=plain.gain * unit / input_share,
                    threshold=threshold,
                    adaptation=unit * plain.adaptation,
                    reset_by=reset_by,
                    detach_reset=detach,
                    learn_leak=learns_leak,
                    decay_input=decay_input,
                    reset_after_leak=after_leak,
                    learn_threshold=learns_threshold,
                )


def _link_parameter(term: Term, role: _Role) -> nn.Parameter:
    assert term.parameter is not None
    values = term.parameter.detach()
    while values.dim() and len(values) == 1:
        values = values[0]
    parameter = nn.Parameter(role.sign * values, term.parameter.requires_grad)
    link_weights(parameter, term.parameter, None if role.sign > 0 else torch.neg)
    return parameter


class _Trials:
    """Random currents of up to 100 thresholds and random parameters, and what the written neurons make of them."""

    def __init__(self, written: HandWrittenNeurons, roles: _Roles, steps: int, threshold: float) -> None:
        self._generator = torch.Generator().manual_seed(0)
        sizes = threshold * 10 ** self._draw(-1, 2)
        self._currents = (sizes * (self._draw(-1, 1, steps) + self._draw(-0.3, 0.7))).requires_grad_()
        self._parameters = {role: self._draw_parameter(role, term).requires_grad_() for role, term in roles.items()}
        given = {roles[role]: role.sign * x for role, x in self._parameters.items()}
        self._outputs = written.respond(self._currents, given)
        self._errors = self._draw(-1, 1, len(self._outputs)) * 10 ** self._draw(-2, 2)
        self._gradients = self._differentiate(self._outputs, list(self._parameters.values()))
        self._floor = 1e-6 * self._errors.norm(dim=0) / threshold

    def _draw(self, low: float, high: float, *steps: int) -> Tensor:
        return torch.empty(*steps, TRIALS, dtype=torch.float64).uniform_(low, high, generator=self._generator)

    def _draw_parameter(self, role: _Role, term: Term) -> Tensor:
        """A fixed tensor has only its present values."""
        if term.parameter is None or term.parameter.requires_grad:
            drawn = self._draw(role.low, role.high)
            return 10**drawn if role is _TAU else drawn
        values = role.sign * term.parameter.flatten().double()
        return values[torch.randint(len(values), (TRIALS,), generator=self._generator)]

    def _differentiate(self, outputs: Tensor, parameters: Sequence[Tensor]) -> list[Tensor]:
        found = torch.autograd.grad(outputs, [self._currents, *parameters], self._errors, materialize_grads=True)
        return [gradient.view(-1, TRIALS) for gradient in found]

    def fit(self, guess: ConvertedNeurons, reduce: Callable[[Tensor], Tensor]) -> bool:
        """Whether the neurons have the outputs and the gradients of the written ones."""
        tensors: dict[str, Any] = {role.key: nn.Parameter(x.detach()) for role, x in self._parameters.items()}
        layer = build_neuron_layer(replace(guess, **tensors)).double()
        outputs = reduce(layer(self._currents[:, None])[:, 0])
        equal = torch.isclose(outputs, self._outputs, rtol=1e-6, atol=1e-5).all(0)
        gradients = self._differentiate(outputs, [layer.get_parameter(key) for key in tensors])
        for ours, theirs in zip(gradients, self._gradients, strict=True):
            equal &= (ours - theirs).norm(dim=0) <= _TOLERANCE * theirs.norm(dim=0) + self._floor
        return int(equal.sum()) >= TRIALS - _UNEQUAL_TRIALS
