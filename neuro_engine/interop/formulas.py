"""The operations on single values that a forward method runs between its layers, stored so that they can run again.

They run again in float64 on vectors (N,), whose elements are independent trials of one neuron.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import torch
from torch import Tensor, nn

from neuro_engine.built_in import mark_engine_module
from neuro_engine.interop.convert_neurons import ConvertedNeurons
from neuro_engine.interop.recorded_graph import TensorOrigin, TimeLayout

TRIALS = 256


@dataclass(eq=False, slots=True)
class Term:
    """A tensor of a recorded run. One without a function, an origin and a parameter is a constant.

    Attributes:
        sample: its values (N,) for arbitrary currents. They show spikes, even if the example causes none.
        function: computes it from the arguments.
        arguments: terms, and values of Python.
        keywords: like the arguments.
        origin: the layer whose output it is, if it is a current or spikes.
        parameter: the network's own tensor that it is, if that is learned or differs between the neurons.
        is_analog: whether it depends on a current, other than through spikes.
    """

    sample: Tensor
    function: Callable[..., Any] | None = None
    arguments: Sequence[Any] = ()
    keywords: Mapping[str, Any] = field(default_factory=dict)
    origin: TensorOrigin | None = None
    parameter: Tensor | None = None
    is_analog: bool = False

    @classmethod
    def of_call(cls, function: Callable[..., Any], arguments: Sequence[Any], keywords: Mapping[str, Any]) -> Term:
        """The result of a function. It raises whatever the function raises for the samples."""
        term = cls(torch.empty(0), function, arguments, keywords)
        with torch.enable_grad():
            sample = term.compute(lambda operand: operand.sample)
        term.sample = sample.detach().requires_grad_(sample.requires_grad).expand(TRIALS)
        term.is_analog = any(operand.is_analog for operand in term.operands)
        return term

    @property
    def operands(self) -> list[Term]:
        """The terms that it is computed from."""
        return [x for x in (*self.arguments, *self.keywords.values()) if isinstance(x, Term)]

    @property
    def has_new_spikes(self) -> bool:
        """Whether it turns analog values into zeros and ones, which have a gradient."""
        if not (self.is_analog and self.sample.requires_grad):
            return False
        zeros, ones = (int(((self.sample - level).abs() < 1e-9).sum()) for level in (0, 1))
        return zeros + ones == TRIALS and 0 < ones < TRIALS

    def compute(self, read: Callable[[Term], Tensor]) -> Tensor:
        """Its values for those of its operands. The function gets copies, because it may work in place."""
        assert self.function is not None
        arguments = [read(x).clone() if isinstance(x, Term) else x for x in self.arguments]
        keywords = {key: read(x) if isinstance(x, Term) else x for key, x in self.keywords.items()}
        result = self.function(*arguments, **keywords)
        values: Tensor = arguments[0] if result is None else result  # an assignment to an index returns nothing
        return values.double() if values.is_floating_point() else values


def list_terms(last: Term, known: Container[Term]) -> list[Term]:
    """A term and what it is computed from, each after its operands. The list begins at currents, spikes and `known`."""
    ordered: dict[Term, None] = {}
    waiting = [last]
    while waiting:
        term = waiting[-1]
        is_start = term is not last and (term.origin is not None or term in known)
        if missing := [x for x in term.operands if x not in ordered and not is_start]:
            waiting += missing
        else:
            ordered[waiting.pop()] = None
    return [term for term in ordered if term not in known]


@mark_engine_module
class HandWrittenNeurons(nn.Module):
    """The terms from a layer's current to the outputs of its neurons.

    Args:
        source: the node whose output is the current. Other currents are taken as 0: they must simply be added to it.
        line: where the outputs are computed, for messages.
        fires: whether the outputs are spikes. Otherwise they are membranes.

    Attributes:
        steps: for each output, the terms that no earlier one has needed. The output is the last of them.
        recurrent: the linear layer from the spikes of the step before, or None.
        fitted: the converted neurons, if the recorder has needed them already.
    """

    def __init__(self, source: str, line: str, *, fires: bool) -> None:
        super().__init__()
        self.source, self.line, self.fires = source, line, fires
        self.steps: list[list[Term]] = []
        self.recurrent: nn.Module | None = None
        self.fitted: ConvertedNeurons | None = None

    def extra_repr(self) -> str:
        """Its identity, because the recorder takes modules without weights that print alike for one layer."""
        return hex(id(self))

    def list_parameters(self) -> list[Term]:
        """The terms that are tensors of the network."""
        return list(dict.fromkeys(x for x in self._list_operands() if x.parameter is not None))

    def _list_operands(self) -> Iterator[Term]:
        return (x for terms in self.steps for term in terms for x in term.operands)

    def respond(self, currents: Tensor, parameters: Mapping[Term, Tensor] | None = None) -> Tensor:
        """The outputs (T, N) for the currents (T, N) of the first time steps.

        Args:
            currents: in float64.
            parameters: values (N,) for the terms of `list_parameters`. By default all have those of the first neuron.
        """
        values, outputs = dict(parameters or {}), list[Tensor]()

        def read(term: Term) -> Tensor:
            if term in values or term.origin is None:
                return values.get(term, term.sample.detach())
            step = term.origin.steps if term.origin.time is TimeLayout.STEP else len(outputs)
            return currents[step] if term.origin.node == self.source else torch.zeros_like(currents[0])

        for terms in self.steps[: len(currents)]:
            for term in terms:
                if term.function is not None and (term.origin is None or term is terms[-1]):
                    values[term] = term.compute(read)
            outputs.append(read(terms[-1]))
        return torch.stack(outputs)
