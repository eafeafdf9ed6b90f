"""Compares real examples with their description, before they are used."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from operator import attrgetter

import torch

from neuro_engine.interop.module_copy import preserve_hook_lists
from neurofed.errors import ExampleError
from neurofed.system.memory import is_shortage
from workloads.torch_module.example_spec import ExampleSpec
from workloads.torch_module.survey import ExampleFacts, Examples, Shape, list_distinct
from workloads.training.random_state import preserve_random_state

_MAX_PEAK_FACTOR = 100
"""Pixels that were not divided by 255 exceed it. Standardised inputs do not."""


class ExampleChecker:
    """Raises `ExampleError` for examples that would fail in a run, or give a wrong result.

    Args:
        spec: the description.
        batch_size: of training. Examples of different shapes never meet in batches of one.
    """

    def __init__(self, spec: ExampleSpec, batch_size: int) -> None:
        self._spec = spec
        self._batch_size = batch_size
        self._accepted = {(spec.shapes, spec.shapes)}
        """The shapes of the pairs of examples that the module has taken."""

    def check(self, examples: Examples, *, trains: bool) -> None:
        """Check all examples, which train or are only scored. Each is read only once in a process."""
        if not (facts := examples.survey()):
            return
        for one in list_distinct(facts, attrgetter("has_nan", "has_infinity", "label", "target_shape")):
            self._check_values(one)
            self._check_target(one)
        if all(one.shapes == self._spec.shapes for one in facts):
            facts = facts[:1]  # it stands for all in the checks of shapes
        self._check_axes(facts)
        self._check_lengths(facts)
        for pair in self._choose_pairs(facts):
            shapes = facts[pair[0]].shapes, facts[pair[1]].shapes
            if shapes not in self._accepted:
                self._try_module(examples, pair)
                self._accepted.add(shapes)
        self._prove_conversion(examples, facts, trains=trains)

    def _check_values(self, facts: ExampleFacts) -> None:
        if facts.has_infinity or (facts.has_nan and not math.isnan(self._spec.collator.padding)):
            raise ExampleError(
                "an input has a value that is not finite: remove the example, or replace the value",
                f"{facts.name} has {'infinity' if facts.has_infinity else 'NaN'}",
            )

    def _check_target(self, facts: ExampleFacts) -> None:
        spec, reader = self._spec, self._spec.collator.targets
        if spec.target_shape is not None and len(facts.target_shape) != len(spec.target_shape):
            raise ExampleError(
                f"a target has another shape than those of test=, {spec.target_shape}: give all targets one form",
                f"{facts.name} has a target of the shape {facts.target_shape}",
            )
        is_label = reader.as_numbers or isinstance(facts.label, str) or (spec.classes and facts.label is not None)
        if not is_label:
            return
        outputs = len(spec.classes)
        if outputs and facts.label is not None and math.prod(facts.target_shape) not in (1, outputs):
            raise ExampleError(
                f"a one-hot target does not have {outputs} values: give it one for each output",
                f"{facts.name} has a target of the shape {facts.target_shape}",
            )
        found = f"a target of the shape {facts.target_shape}" if facts.label is None else f"the class {facts.label!r}"
        number = reader.find_number(facts.label, f"{facts.name} has {found}")
        if outputs and not 0 <= number < outputs:
            raise ExampleError(
                f"a label is out of range: number the classes from 0 to {outputs - 1}, for the {outputs} outputs",
                f"{facts.name} has {found}",
            )

    def _check_axes(self, facts: Sequence[ExampleFacts]) -> None:
        """A module that flattens its input would run on swapped axes. Images of both orientations are no mistake."""
        for group in _group(facts, lambda one: one.source):
            first = group[0]
            is_swapped = any(map(are_swapped, first.shapes, self._spec.shapes))
            if is_swapped and all(one.shapes == first.shapes for one in group):
                raise ExampleError(
                    f"the axes of the inputs are swapped: transpose them to the shape {_format(self._spec.shapes)}",
                    f"{first.name} has the shape {_format(first.shapes)}",
                )

    def _check_lengths(self, facts: Sequence[ExampleFacts]) -> None:
        argument = self._spec.collator.unreached_lengths
        if argument and len({one.shapes[0][:1] for one in facts}) > 1:
            raise ExampleError(
                f"the sequences differ in length, but the argument `{argument}` would not get their lengths: pass "
                "sequences of different lengths as test=, or remove the argument's default"
            )

    def _choose_pairs(self, facts: Sequence[ExampleFacts]) -> list[tuple[int, int]]:
        """The shapes that batches will have. A batch is padded to its longest sequence, so it is rarely short."""
        order = sorted(range(len(facts)), key=lambda index: facts[index].shapes)
        median, longest = order[len(order) // 2], order[-1]
        pairs = [(median, median), (longest, longest)]
        if self._batch_size > 1 and not self._spec.collator.function:
            by_tail = {tuple(shape[1:] for shape in one.shapes): index for index, one in enumerate(facts)}
            pairs += [(longest, index) for index in list(by_tail.values())[:2] if len(by_tail) > 1]
        return pairs

    def _prove_conversion(self, examples: Examples, facts: Sequence[ExampleFacts], *, trains: bool) -> None:
        """Compare a converted network with its module, on the shortest and the longest sequence."""
        adapted = self._spec.adapted
        if adapted.proof is None:
            return
        for choose in (min, max):
            index = choose(range(len(facts)), key=lambda index: facts[index].shapes)
            with preserve_random_state(0):
                inputs = self._spec.collate(examples.read([index])).inputs
            if difference := adapted.find_difference(inputs, trains=trains):
                raise ExampleError(
                    f"at another length than that of the conversion, {difference}: train with the setting "
                    f"own_forward=True, or give each input the shape {_format(self._spec.shapes)}",
                    f"{facts[index].name} has the shape {_format(facts[index].shapes)}",
                )

    def _try_module(self, examples: Examples, pair: tuple[int, int]) -> None:
        spec = self._spec
        network = spec.adapted.build_network().eval()
        cause = f"the inputs differ in shape from what the module takes: give each the shape {_format(spec.shapes)}"
        found = ", and ".join(
            dict.fromkeys(f"{x.name} has the shape {_format(x.shapes)}" for x in examples.survey(pair))
        )
        try:
            with preserve_random_state(0), preserve_hook_lists(network), torch.no_grad():
                scores = network(spec.collate(examples.read(pair)).inputs)
        except Exception as error:  # the user's code may raise anything
            if isinstance(error, MemoryError) or is_shortage(error):
                raise
            raise ExampleError(cause, f"{found}: {error}") from error
        if spec.classes and scores.shape != (len(pair), len(spec.classes)):
            raise ExampleError(cause, found)


def describe_other_scale(spec: ExampleSpec, facts: Sequence[ExampleFacts]) -> str:
    """A warning if a Dataset's inputs are far larger than described; else empty.

    They are not refused, because the examples of the description may be made up.
    """
    largest = max(facts, key=lambda one: one.peak, default=None)
    if largest is None or spec.collator.whole_numbers[0] or not 0 < _MAX_PEAK_FACTOR * spec.peak < largest.peak:
        return ""
    return (
        f"the inputs of {largest.source} reach {largest.peak:.3g}, but those on which the module was tried reach only "
        f"{spec.peak:.3g}: make sure that all Datasets have one scale"
    )


def _group(facts: Sequence[ExampleFacts], key: Callable[[ExampleFacts], str]) -> list[list[ExampleFacts]]:
    groups: dict[str, list[ExampleFacts]] = {}
    for one in facts:
        groups.setdefault(key(one), []).append(one)
    return list(groups.values())


def are_swapped(shape: Shape, expected: Shape) -> bool:
    """Whether a shape has the expected sizes in another order."""
    sizes, expected_sizes = ([size for size in one if size != 1] for one in (shape, expected))
    return sizes != expected_sizes and sorted(sizes) == sorted(expected_sizes)


def _format(shapes: Sequence[Shape]) -> str:
    return " and ".join(map(str, shapes))
