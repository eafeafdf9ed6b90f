"""A recorder that also finds hand-written neurons, whether they are modules, functions or lines of the loop.

It keeps the operations on single values as terms. The terms from a layer's output to spikes become one node, and so do
those that add up a layer's outputs over time. `neuron_fit` then finds out how these nodes behave.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, replace
from typing import Any

import torch
from torch import Tensor, nn
from torch.autograd.function import _SingleLevelFunction
from torch.overrides import TorchFunctionMode

from neuro_engine.interop.formulas import TRIALS, HandWrittenNeurons, Term, list_terms
from neuro_engine.interop.neuron_fit import fit_last_output
from neuro_engine.interop.recorded_graph import TensorOrigin, TimeLayout
from neuro_engine.interop.recorder import Recorder, name_function
from neuro_engine.interop.refusals import source_line

_CASTS = ("double", "float", "to", "type", "type_as")
_THRESHOLDS = ("gt", "ge", "lt", "le", "greater", "greater_equal", "heaviside")
_ON_SINGLE_VALUES = {
    *_CASTS,
    *("clone", "contiguous", "cpu", "data", "detach", "bool", "int", "long"),
    *("add", "iadd", "radd", "sub", "isub", "rsub", "subtract", "neg", "addcmul", "lerp"),
    *("mul", "imul", "rmul", "multiply", "div", "idiv", "rdiv", "truediv", "itruediv", "rtruediv", "true_divide"),
    *(*_THRESHOLDS, "eq", "ne", "sign", "invert", "logical_not"),
    *("where", "masked_fill", "setitem", "clamp", "clamp_min", "clamp_max", "clip", "relu", "hardtanh"),
    *("abs", "atan", "arctan", "erf", "exp", "pow", "reciprocal", "sigmoid", "tanh"),
}
_TOO_EARLY = "they do not depend on the current of their time step: add the current to the membrane first, then fire"
_PATCH_LOCK = threading.RLock()


class ThresholdWatch(TorchFunctionMode):
    """Context manager: `has_seen` tells whether outputs of layers were compared with a threshold, as neurons do."""

    has_seen = False

    def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        """Run a torch function. Within an autograd function, no tensor has a gradient."""
        if name_function(func) in _THRESHOLDS and args and isinstance(x := args[0], Tensor):
            self.has_seen |= x.dim() > 1 and x.is_floating_point() and (x.requires_grad or not torch.is_grad_enabled())
        return func(*args, **(kwargs or {}))


@dataclass(frozen=True, slots=True)
class _Population:
    """Neurons that fire, their node, and the nodes whose outputs add up to their current."""

    neurons: HandWrittenNeurons
    node: str
    sources: tuple[str, ...]


class NeuronRecorder(Recorder):
    """Records a run of a network that may have hand-written neurons.

    Args:
        network: see `Recorder`.
        is_neuron: see `Recorder`.
        forward: runs the network, if a single call of it does not.
        input_time_axis: see `RecordedGraph`.
    """

    def __init__(
        self,
        network: nn.Module,
        is_neuron: Callable[[nn.Module], bool],
        forward: Callable[[Tensor], Any] | None = None,
        input_time_axis: int = 0,
    ) -> None:
        super().__init__(network, is_neuron)
        self._forward, self.input_time_axis = forward or network, input_time_axis
        self._terms: dict[int, tuple[Tensor, Term, int]] = {}  # with the tensor and its version
        self._parameters: dict[object, Term] = {}
        self._populations: dict[str, _Population] = {}  # by their first source
        self._integrated: dict[str, tuple[Term, TensorOrigin]] = {}  # by their first source
        self._in_populations: set[Term] = set()
        self._early_spikes: dict[int, tuple[Tensor, str]] = {}
        self._in_term = False
        generator = torch.Generator().manual_seed(0)
        sizes = 10 ** torch.empty(TRIALS, dtype=torch.float64).uniform_(-2, 3, generator=generator)
        self._sample = (sizes * torch.tensor([1, 1, 1, -1]).repeat(TRIALS // 4)).requires_grad_()

    def run(self, examples: Sequence[Tensor], output: Callable[[Any], Any] | None) -> Any:
        """See `Recorder`. Attributes and buffers in which neurons keep their state get back what they had."""
        with ExitStack() as cleanup, _intercept_autograd_functions(self._apply_function):
            for attributes in (x for part in self._network.modules() for x in (vars(part), part._buffers)):
                cleanup.callback(_restore, attributes, dict(attributes))
            return super().run(examples, output)

    def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        """Record a torch function, and keep it as a term if it works on single values."""
        name = name_function(func)
        if self._paused or self._in_term or name not in _ON_SINGLE_VALUES:
            if name == "stack" and args and not self._paused:
                self._record_membranes(args[0])
            return super().__torch_function__(func, types, args, kwargs)
        term = self._build_term(func, args, kwargs or {})  # before the function may change its arguments
        with self._enter_term():
            result = super().__torch_function__(func, types, args, kwargs)
        written = args[0] if name == "setitem" else result
        if term is not None and isinstance(written, Tensor):
            if name in _CASTS and written.is_floating_point() and term.operands:
                term = Term.of_call(Tensor.double, term.operands[:1], {})
            is_bias = "add" in name and any(x.parameter is not None for x in term.operands) and self._is_valid(written)
            if not is_bias:
                self._keep_term(written, term)
        return result

    def value(self, x: Tensor) -> TensorOrigin:
        """See `RecordedGraph`. Only what a layer or the output takes can be the last value of integrators."""
        if id(x) in self._early_spikes:
            raise ValueError(f"cannot convert the spikes{self._early_spikes[id(x)][1]}; {_TOO_EARLY}")
        if not (self._in_term or self._is_valid(x)) and (term := self._find_term(x)) is not None:
            with self._pause():
                if (origin := self._record_last_output(term)) is not None:
                    return origin
        return super().value(x)

    def _is_valid(self, x: Tensor) -> bool:
        return self.knows(x) and isinstance(self._lookup(x), TensorOrigin)

    @contextmanager
    def _enter_term(self) -> Iterator[None]:
        self._in_term = True
        try:
            yield
        finally:
            self._in_term = False

    def _apply_function(self, kind: Any, apply: Callable[..., Any], args: Any, kwargs: Any) -> Any:
        """Record an autograd function as one term, because its backward method belongs to it."""
        if self._paused or self._in_term:
            return apply(*args, **kwargs)
        with self._pause():
            term = self._build_term(kind.apply, args, kwargs)
        with self._enter_term():
            result = apply(*args, **kwargs)
        if isinstance(result, Tensor):
            with self._pause():
                if not self.knows(args):
                    self._early_spikes[id(result)] = result, source_line()
                elif not self._is_valid(result):
                    advice = "it must give 0 or 1 for each neuron, once in each time step"
                    self.note(result, f"cannot convert the function {kind.__name__}{source_line()}; {advice}")
                if term is not None:
                    self._keep_term(result, term)
        return result

    def _find_term(self, x: Tensor) -> Term | None:
        _, term, version = self._terms.get(id(x), (x, None, 0))
        return term if version == x._version else None

    def _build_term(self, function: Callable[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]) -> Term | None:
        """The term for a call. None if it has only constants, or does not work on the single values of a time step."""
        tensors = [x for x in (*args, *kwargs.values()) if isinstance(x, Tensor)]
        if any(id(x) in self._terms or self.knows(x) or self.parameter_name(x) for x in tensors):
            with suppress(Exception), self._pause():  # an autograd function is the user's code
                arguments, keywords = list(map(self._read, args)), {key: self._read(x) for key, x in kwargs.items()}
                return Term.of_call(function, arguments, keywords)
        return None

    def _read(self, x: Any) -> Any:
        """The term for an argument that is a tensor.

        Raises:
            ValueError: if no neuron can depend on this argument.
        """
        if not isinstance(x, Tensor):
            return x
        if (term := self._find_term(x)) is not None:
            return term
        if self.knows(x):
            if (origin := super().value(x)).time not in (TimeLayout.STEP, TimeLayout.WHOLE):
                raise ValueError("expected one time step")
            return Term(self._sample, origin=origin, is_analog=True)
        first = x.detach().flatten()[0]
        sample, is_uniform = (first.double() if x.is_floating_point() else first).repeat(TRIALS), (x == first).all()
        if self.parameter_name(x) and (x.requires_grad or not is_uniform):
            return self._parameters.setdefault((x.data_ptr(), x.shape), Term(sample, parameter=x))
        if not (is_uniform or x.requires_grad):
            raise ValueError("expected one number")
        return Term(sample if is_uniform else 0 * sample)  # the bias of a recurrent layer, before the first spikes

    def _keep_term(self, x: Tensor, term: Term) -> None:
        self._terms[id(x)] = x, term, x._version
        if term.has_new_spikes:
            try:
                self._record_spikes(x, term)
            except ValueError as error:
                is_early = source_line() in {line for _, line in self._early_spikes.values()}
                self.note(x, f"cannot convert the spikes{source_line()}; {_TOO_EARLY if is_early else error}")
                del self._terms[id(x)]

    def _record_spikes(self, x: Tensor, term: Term) -> None:
        """Add a time step to the neurons that have the term's current. A second threshold for the reset adds none."""
        terms = list_terms(term, self._in_populations)
        inputs = [source.origin for source in terms if source.origin is not None]
        currents = [source.origin for source in terms if source.origin is not None and source.is_analog]
        population = next((self._populations[y.node] for y in currents if y.node in self._populations), None)
        if population is None and currents:
            population = self._add_population(tuple(dict.fromkeys(y.node for y in (*currents, *inputs))))
        if population is None:
            return
        step = len(population.neurons.steps)
        for origin in inputs:
            self._check_input(population, origin, step)
        population.neurons.steps.append(terms)
        term.origin, term.is_analog = TensorOrigin(population.node, TimeLayout.STEP, step), False
        self._in_populations.update(y for y in terms if y.function is not None and y.origin is None)
        self.note(x, term.origin)

    def _add_population(self, sources: tuple[str, ...]) -> _Population:
        neurons = HandWrittenNeurons(sources[0], source_line(), fires=True)
        population = self._populations[sources[0]] = _Population(neurons, self._add_node(neurons, sources), sources)
        return population

    def _add_node(self, neurons: HandWrittenNeurons, sources: tuple[str, ...]) -> str:
        current = self.node("add", "add", sources) if len(sources) > 1 else sources[0]
        return self.node("neurons" if neurons.fires else "integrators", neurons, (current,))

    def _check_input(self, population: _Population, origin: TensorOrigin, step: int) -> None:
        """Neurons may take the currents of their time step, their own spikes, and a linear layer on their last ones."""
        is_now = origin.time is TimeLayout.WHOLE or origin.steps == step
        if origin.node == population.node or (origin.node in population.sources and is_now):
            return
        node, neurons = self.nodes.get(origin.node), population.neurons
        is_recurrent = node is not None and node.inputs == (population.node,) and origin.steps == step - 1
        if node is None or not (
            is_recurrent and type(node.part) is nn.Linear and neurons.recurrent in (None, node.part)
        ):
            raise ValueError(
                f"in time step {step}, they depend on step {origin.steps} of {origin.node or 'the input'}: "
                "use only this step's outputs of earlier layers, and one linear layer on the neurons' own last spikes"
            )
        neurons.recurrent = node.part

    def _list_sources(self, terms: Sequence[Term], steps: int) -> tuple[str, ...]:
        """The nodes whose outputs of all time steps the terms add up. Empty if they are of anything else."""
        inputs = dict.fromkeys(term.origin for term in terms if term.origin is not None)
        sources = tuple(dict.fromkeys(origin.node for origin in inputs))
        complete = {TensorOrigin(source, TimeLayout.STEP, step) for source in sources for step in range(steps)}
        return sources if steps > 1 and complete == set(inputs) and self._in_populations.isdisjoint(terms) else ()

    def _record_membranes(self, membranes: Any) -> None:
        """If a list of tensors has the time steps of integrators, note that for each."""
        if not (isinstance(membranes, tuple | list) and membranes and self.knows(membranes[-1])):
            return
        last, terms = self._lookup(membranes[-1]), [self._find_term(x) for x in membranes]
        if None in terms or (isinstance(last, TensorOrigin) and last.time is not TimeLayout.SUM):
            return
        known, steps = set[Term](), list[list[Term]]()
        for term in filter(None, terms):
            steps.append(list_terms(term, known))
            known.update(steps[-1])
        if all(steps) and (sources := self._list_sources([term for step in steps for term in step], len(steps))):
            neurons = HandWrittenNeurons(sources[0], f" whose membranes are stacked{source_line()}", fires=False)
            neurons.steps = steps
            node = self._add_node(neurons, sources)
            for step, x in enumerate(membranes):
                self.note(x, TensorOrigin(node, TimeLayout.STEP, step))

    def _record_last_output(self, term: Term) -> TensorOrigin | None:
        """What a term holds that is the last membrane of integrators, or the sum or the mean of their membranes."""
        total, *others = term.operands or [term]
        if not others and total is not term and torch.allclose(term.sample * self.steps, total.sample):
            origin = self._record_last_output(total)
            if origin is not None and origin.time is TimeLayout.SUM:
                return replace(origin, time=TimeLayout.MEAN)
            return origin and self.operation(origin, "mul", 1 / self.steps)
        terms = list_terms(term, ())
        if not (sources := self._list_sources(terms, self.steps)):
            return None
        if sources[0] in self._integrated:  # a layer that takes the membranes of each step, or a second question
            first, origin = self._integrated[sources[0]]
            return origin if first is term else None
        neurons = HandWrittenNeurons(sources[0], f" that add up the outputs of {sources[0]}", fires=False)
        neurons.steps = [terms]
        neurons.fitted, is_sum = fit_last_output(neurons, self.steps)
        time = (TimeLayout.SUM, self.steps) if is_sum else (TimeLayout.STEP, self.steps - 1)
        self._integrated[sources[0]] = term, TensorOrigin(self._add_node(neurons, sources), *time)
        return self._integrated[sources[0]][1]


def _restore(attributes: dict[str, Any], before: Mapping[str, Any]) -> None:
    attributes.clear()
    attributes.update(before)


@contextmanager
def _intercept_autograd_functions(handle: Callable[..., Any]) -> Iterator[None]:
    """Context manager: this thread's autograd functions go to `handle`, because no mode of torch sees them.

    Users keep `Spike.apply` in a variable, so this replaces the method that it calls in turn.
    """
    owner = threading.get_ident()

    def apply(kind: Any, *args: Any, **kwargs: Any) -> Any:
        original = super(_SingleLevelFunction, kind).apply
        return handle(kind, original, args, kwargs) if threading.get_ident() == owner else original(*args, **kwargs)

    with _PATCH_LOCK:
        _SingleLevelFunction.apply = classmethod(apply)  # type: ignore[attr-defined]
        try:
            yield
        finally:
            del _SingleLevelFunction.apply  # type: ignore[attr-defined]
