"""Makes the batches that a user's module takes."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn
from torch.utils._pytree import tree_leaves, tree_map_only

from neuro_engine.interop.arguments import Arguments, Inputs
from neuro_engine.interop.module_call import list_forward_parameters
from neuro_engine.layers import Masked
from neurofed.errors import ConfigError
from workloads.data.pil_inputs import ColourImage, GreyImage
from workloads.data.torch_datasets import Collate, Pair, split_batch, stack_inputs
from workloads.torch_module.targets import TargetReader

_LENGTHS = ("lengths", "length", "lens", "seq_lens", "seq_lengths")
"""Arguments of a forward method that get the lengths of sequences."""
_PROBE_SIZES = (7, 11)


@dataclass(frozen=True, slots=True)
class Collator:
    """Turns examples into inputs with the batch first, and targets.

    Attributes:
        function: the user's collate function, if there is one.
        steps: number of time steps for which the first input is repeated; 0 means none.
        parameters: the names of the forward method's arguments.
        whole_numbers: for the first input and for the others, whether whole numbers stay so.
        padding: the value that pads sequences.
        lengths: the argument that gets the lengths of the sequences; empty if there is none.
        is_time_first: whether `function` puts the time steps before the batch.
        grey_as_rgb: whether grey images get three equal channels.
        targets: makes the targets.
        optional_lengths: an argument with a default that gets the lengths of a padded batch; empty if there is none.
        unreached_lengths: such an argument that cannot get them, as in a converted module.
    """

    function: Collate | None = None
    steps: int = 0
    parameters: tuple[str, ...] = ()
    whole_numbers: tuple[bool, bool] = (False, True)
    padding: float = 0.0
    lengths: str = ""
    is_time_first: bool = False
    grey_as_rgb: bool = False
    targets: TargetReader = TargetReader()  # noqa: RUF009 (it is frozen)
    optional_lengths: str = ""
    unreached_lengths: str = ""

    def __call__(self, examples: Sequence[Pair]) -> tuple[Inputs, Tensor]:
        """The inputs and the targets of a batch. Raises `ConfigError` if the examples do not fit together."""
        inputs = [self.fit_channels(x) for x, _ in examples]
        if self.function is None:
            return self._repeat(self._stack(inputs)), self.targets.stack([target for _, target in examples])
        values, targets = split_batch(self.function(inputs))
        if len(targets) != len(examples):
            raise ConfigError(f"collate: expected targets ({len(examples)}, ...), got {tuple(targets.shape)}")
        if self.targets.as_numbers:
            targets = self.targets.stack(list(targets.numpy(force=True)))
        return self._repeat(self._swap_time(self._wrap(values, len(examples)))), targets

    def take_batch(self, values: Any) -> Inputs:
        """The inputs of a batch that a DataLoader has made, with or without the user's collate function."""
        first = next(x for x in tree_leaves(values) if isinstance(x, Tensor))
        if values is first and self.grey_as_rgb and first.dim() == 4 and first.shape[1] == 1:
            values = first.expand(-1, 3, -1, -1)
        if values is first and self.lengths:
            lengths = torch.full(first.shape[:1], first.shape[1])
            values = {self.parameters[0]: self._wrap(first, 0), self.lengths: lengths}
        return self._repeat(self._swap_time(self._wrap(values, first.shape[self.is_time_first])))

    def fit_channels(self, inputs: Any) -> Any:
        """The inputs of an example, with as many channels in grey images as the module takes."""
        if not self.grey_as_rgb:
            return inputs
        if isinstance(inputs, np.ndarray) and inputs.ndim == 3 and len(inputs) == 1:
            inputs = inputs.view(GreyImage)  # a cache of files keeps only the values
        return tree_map_only(GreyImage, lambda x: np.asarray(x).repeat(3, 0), inputs)

    def restore(self, inputs: Inputs) -> Any:
        """Inputs as a DataLoader gives them: a tensor, or a tuple or dictionary of several."""
        inputs = self._swap_time(inputs)
        if isinstance(inputs, Tensor):
            return inputs.clone(memory_format=torch.contiguous_format)  # `steps` repeats without a copy
        values = inputs.map(Tensor.contiguous).values
        return values[0] if isinstance(values, tuple) and len(values) == 1 else values

    def undo_batch(self, inputs: Inputs) -> Any:
        """The inverse of `take_batch`."""
        if self.steps and isinstance(inputs, Tensor):
            inputs = inputs[:, 0]
        elif self.steps and isinstance(inputs, Arguments):
            first = inputs.first
            inputs = inputs.map(lambda x: x[:, 0] if x is first else x)
        return self.restore(inputs)

    def _wrap(self, values: Any, examples: int) -> Inputs:
        if isinstance(values, Tensor):
            return values.float() if values.is_floating_point() or not self.whole_numbers[0] else values
        if isinstance(values, Mapping):
            values = dict(values) if self._takes_keywords(values) else tuple(values.values())
        elif type(values) is not tuple:  # a list, or a PackedSequence
            values = (values,)
        return Arguments(values, examples).map(lambda x: x.float() if x.is_floating_point() else x)

    def _takes_keywords(self, values: Mapping[str, Any]) -> bool:
        return not self.parameters or values.keys() <= set(self.parameters)

    def _stack(self, inputs: Sequence[Any]) -> Inputs:
        first = inputs[0]
        if isinstance(first, dict):  # single values, such as a speaker's number, only if the module names them
            names = [name for name, x in first.items() if x.ndim or name in self.parameters] or list(first)
        else:
            names = list(range(len(first))) if isinstance(first, tuple) else []
        columns = [[x[name] for x in inputs] for name in names] or [list(inputs)]
        tensors = [
            stack_inputs(column, whole_numbers=self.whole_numbers[n > 0], padding=0.0 if n else self.padding)
            for n, column in enumerate(columns)
        ]
        is_padded = self.optional_lengths and len(set(map(len, columns[0]))) > 1
        if len(tensors) == 1 and (self.lengths or is_padded):
            lengths = torch.tensor([len(x) for x in columns[0]])
            argument = self.lengths or self.optional_lengths
            return Arguments({self.parameters[0]: tensors[0], argument: lengths}, len(inputs))
        if len(tensors) == 1:
            return tensors[0]
        return self._wrap(dict(zip(names, tensors, strict=True)) if type(first) is dict else (*tensors,), len(inputs))

    def _swap_time(self, inputs: Inputs) -> Inputs:
        if not self.is_time_first:
            return inputs
        swap = partial(torch.transpose, dim0=0, dim1=1)
        return swap(inputs) if isinstance(inputs, Tensor) else inputs.map_sequences(swap)

    def _repeat(self, inputs: Inputs) -> Inputs:
        if isinstance(inputs, Tensor):
            return repeat_steps(inputs, self.steps)
        return inputs.map(lambda x: repeat_steps(x, self.steps) if x is inputs.first else x)


def list_collators(
    module: nn.Module, sample: Sequence[Pair], function: Collate | None, steps: int, targets: TargetReader
) -> list[Collator]:
    """The ways in which a module may take examples, the most likely one first.

    Whole numbers may be pixels and event counts, which layers take as float32, or tokens and lengths.
    """
    parameters = list_forward_parameters(module)
    base = Collator(function, steps, tuple(parameter.name for parameter in parameters), targets=targets)
    if function is not None:
        base = replace(base, is_time_first=_puts_time_first(replace(base, steps=0), sample))
    elif any(isinstance(part, Masked) for part in module.modules()):
        base = replace(base, padding=math.nan)
    elif not steps and np.ndim(_get_first(sample[0][0])):
        is_needed = [p.name for p in parameters[1:] if p.default is p.empty or have_different_lengths(sample)]
        base = replace(base, lengths=next((name for name in is_needed if name in _LENGTHS), ""))
        if not base.lengths and isinstance(sample[0][0], np.ndarray):
            base = replace(base, optional_lengths=next((p.name for p in parameters[1:] if p.name in _LENGTHS), ""))
    has_grey = [any(isinstance(x, GreyImage) for x in tree_leaves(inputs)) for inputs, _ in sample]
    if function is None and any(isinstance(_get_first(inputs), ColourImage) for inputs, _ in sample):
        base = replace(base, grey_as_rgb=not all(has_grey))
    has_embedding = any(isinstance(part, nn.Embedding | nn.EmbeddingBag) for part in module.modules())
    kinds = [(has_embedding, True), (not has_embedding, True), (False, False)]
    collators = [replace(base, whole_numbers=kind) for kind in kinds]
    by_types = {_list_types(collator(sample[:2])[0]): collator for collator in reversed(collators)}
    distinct = [collator for collator in collators if collator in by_types.values()]
    if all(has_grey):
        distinct += [replace(collator, grey_as_rgb=True) for collator in distinct]
    return distinct


def have_different_lengths(examples: Sequence[Pair]) -> bool:
    """Whether the first inputs of examples differ in axis 0."""
    return len({np.shape(_get_first(x))[:1] for x, _ in examples}) > 1


def _get_first(inputs: Any) -> Any:
    if isinstance(inputs, dict):
        parts = list(inputs.values())
    elif isinstance(inputs, tuple):
        parts = list(inputs)
    else:
        parts = [inputs]
    return next((x for x in parts if x.ndim), parts[0])


def _list_types(inputs: Inputs) -> tuple[object, ...]:
    values = (inputs,) if isinstance(inputs, Tensor) else inputs.values
    return tuple(getattr(x, "dtype", None) for x in (values.values() if isinstance(values, dict) else values))


def _puts_time_first(collator: Collator, sample: Sequence[Pair]) -> bool:
    for size in _PROBE_SIZES:
        inputs, _ = collator([sample[n % len(sample)] for n in range(size)])
        first = inputs if isinstance(inputs, Tensor) else inputs.first
        if not isinstance(first, Tensor) or first.shape[1:2] != (size,):
            return False
    return True


def repeat_steps(examples: Tensor, steps: int) -> Tensor:
    """Examples (B, ...) as sequences (B, steps, ...) that share their memory. With 0 steps they stay as they are."""
    return examples[:, None].expand(-1, steps, *examples.shape[1:]) if steps else examples
