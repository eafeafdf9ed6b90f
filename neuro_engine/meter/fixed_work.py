"""Whether a module does the same operations on all inputs of one shape, so that a few steps stand for the others."""

from __future__ import annotations

import random
from collections.abc import Iterable
from typing import Any

import numpy as np
import torch
from torch import nn
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves
from torch.utils.weak import WeakIdKeyDictionary

from neuro_engine.interop.arguments import Inputs, to_arguments
from neuro_engine.interop.module_copy import find_tensors
from neuro_engine.meter.listing import is_compiled, list_modules

_READS_VALUES = frozenset((torch.Tag.data_dependent_output, torch.Tag.dynamic_output_shape))


def has_fixed_work(module: nn.Module, inputs: Inputs) -> bool:
    """Call a module once. False if a value that can change reaches Python or a shape, where it may steer the work.

    Such values come from the inputs, the trained parameters, or random numbers. A compiled module gives False too: the
    meter runs it without its compiled code, so counted steps would round otherwise than the others.
    """
    if any(map(is_compiled, list_modules(module).values())):
        return False
    trained = [parameter for parameter in module.parameters() if parameter.requires_grad]
    reads, generators = _ValueReads([*find_tensors(to_arguments(inputs).values), *trained]), _read_generators()
    with reads:
        module(inputs)
    return not reads.has_read and generators == _read_generators()


def _read_generators() -> tuple[object, ...]:
    _, words, position, *_ = np.random.get_state()
    return random.getstate(), np.asarray(words).tobytes(), position


class _ValueReads(TorchDispatchMode):
    """Context manager: follows the values of some tensors, and random numbers, through all operations."""

    def __init__(self, tensors: Iterable[torch.Tensor]) -> None:
        super().__init__()  # type: ignore[no-untyped-call]
        self.has_read = False
        self._changing = WeakIdKeyDictionary()
        self._mark(tensors)

    @classmethod
    def _should_skip_dynamo(cls) -> bool:
        return False  # else the first operation imports torch's compiler, which takes seconds

    def __torch_dispatch__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        output = func(*args, **(kwargs or {}))
        given = (x for x in tree_leaves((args, kwargs)) if isinstance(x, torch.Tensor))
        if torch.Tag.nondeterministic_seeded in func.tags or any(map(self._can_change, given)):
            self.has_read |= not _READS_VALUES.isdisjoint(func.tags)
            self._mark(find_tensors(output))
        return output

    def _mark(self, tensors: Iterable[torch.Tensor]) -> None:
        for x in tensors:
            self._changing[_find_base(x)] = None

    def _can_change(self, x: torch.Tensor) -> bool:
        return x in self._changing or _find_base(x) in self._changing


def _find_base(x: torch.Tensor) -> torch.Tensor:
    """What is written into a view changes its base."""
    return x if x._base is None else x._base
