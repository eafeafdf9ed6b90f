"""Matches the classes of Datasets by name. An image folder numbers only the classes that it has."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import numpy as np
import torch
from torch.utils.data import ConcatDataset, Subset

from neurofed.errors import ConfigError, ExampleError
from workloads.data.private.class_names import are_class_numbers
from workloads.data.torch_datasets import find_class_numbers, find_target_key, is_class, spread_indices
from workloads.torch_module.targets import read_label
from workloads.training.random_state import preserve_random_state

_SAMPLED_EXAMPLES = 32
_CLASSES_SHOWN = 10


class MatchedClasses(NamedTuple):
    """Datasets by their names in messages, the class of each output if that is known, and a note for the user.

    `conflict` says why no run may train on them as classes.
    """

    parts: Mapping[str, Any]
    names: tuple[str, ...] = ()
    note: str = ""
    conflict: str = ""


class _Source(NamedTuple):
    """A Dataset that is not made of others by torch, the part that contains it, and the number of each class."""

    part: str
    dataset: Any
    numbers: Mapping[str, int]


def match_classes(parts: Mapping[str, Any]) -> MatchedClasses:
    """Give equally named classes the same number in all parts. If that is not safe, the result has a conflict."""
    sources = _list_sources(parts)
    if _find_renumbered_class(sources) or _find_renamed_number(sources):
        sources = [source if _uses_its_numbers(source) else source._replace(numbers={}) for source in sources]
    renumbered = _find_renumbered_class(sources)
    if renumbered and all(map(_can_renumber, sources)):
        names = _find_complete_list(sources) or tuple(sorted({name for source in sources for name in source.numbers}))
        shown = ", ".join(names[:_CLASSES_SHOWN])
        if len(names) > _CLASSES_SHOWN:
            shown += ", ... (see run.task().classes)"
        note = f"{renumbered}, so classes are matched by name: the {len(names)} outputs are {shown}"
        return MatchedClasses({key: _renumber(key, part, names) for key, part in parts.items()}, names, note)
    if conflict := renumbered or _find_renamed_number(sources):
        return MatchedClasses(parts, conflict=conflict)
    return MatchedClasses(parts, _find_complete_list(sources) if sources[0].numbers else ())


def number_classes(part: str, dataset: Any, names: Sequence[str], test_names: Sequence[str]) -> MatchedClasses:
    """A site's Dataset, whose targets are indices into the run's classes.

    Args:
        part: its name in messages.
        dataset: as `load` has returned it.
        names: the setting `classes`.
        test_names: the classes that `test` names. They count if the setting has only numbers.

    Returns:
        Also the Dataset's classes, if no list could confirm their numbers.

    Raises:
        ExampleError: if it names classes, and their numbers may mean other classes at another site.
    """
    sources = [source for source in _list_sources({part: dataset}) if source.numbers and _uses_its_numbers(source)]
    found = {name for source in sources for name in source.numbers}
    are_numbers = are_class_numbers(names)
    if are_numbers and found <= set(test_names) and len(names) in (0, len(test_names)):
        names = test_names
    common = {name: number for number, name in enumerate(names)}
    if all(source.numbers.items() <= common.items() for source in sources):
        return MatchedClasses({part: dataset})
    if found <= common.keys() and all(map(_can_renumber, _list_sources({part: dataset}))):
        return MatchedClasses({part: _renumber(part, dataset, names)})
    # Sites that have the same classes agree on their numbers if each has sorted them
    ordered = {name: number for number, name in enumerate(sorted(found, key=str.casefold))}
    is_complete = len(found) == len(names) != len(test_names)  # other sites would follow the list of `test`
    if are_numbers and is_complete and all(source.numbers == ordered for source in sources):
        return MatchedClasses({part: dataset}, tuple(ordered))
    raise ExampleError(
        "the Dataset names classes whose numbers may differ at other sites: pass the names of all classes as "
        "classes=, in the order of the outputs",
        f"{part} has {', '.join(sorted(found)[:_CLASSES_SHOWN])}",
    )


def _list_sources(parts: Mapping[str, Any]) -> list[_Source]:
    sources: dict[int, _Source] = {}
    for name, part in parts.items():
        for dataset in _unwrap(part):
            if id(dataset) not in sources:
                sources[id(dataset)] = _Source(name, dataset, find_class_numbers(dataset))
    return list(sources.values())


def _unwrap(dataset: Any) -> Iterator[Any]:
    if type(dataset) is Subset and not hasattr(dataset, "classes"):
        yield from _unwrap(dataset.dataset)
    elif type(dataset) is ConcatDataset:
        for inner in dataset.datasets:
            yield from _unwrap(inner)
    else:
        yield dataset


def _find_renumbered_class(sources: Sequence[_Source]) -> str:
    """Describe a class that has two numbers. Empty if there is none."""
    seen: dict[str, tuple[int, str]] = {}
    for source in sources:
        for name, number in source.numbers.items():
            first, part = seen.setdefault(name, (number, source.part))
            if first != number:
                return f"the class {name!r} is number {first} in {part} and number {number} in {source.part}"
    return ""


def _find_renamed_number(sources: Sequence[_Source]) -> str:
    """Describe a number that has two names, which may be translations. Empty if there is none."""
    seen: dict[int, tuple[str, str]] = {}
    for source in sources:
        for name, number in source.numbers.items():
            first, part = seen.setdefault(number, (name, source.part))
            if first not in source.numbers:
                return f"class {number} is {first!r} in {part} and {name!r} in {source.part}"
    return ""


def _find_complete_list(sources: Sequence[_Source]) -> tuple[str, ...]:
    """The classes of the first source that numbers all of them from 0."""
    count = len({name for source in sources for name in source.numbers})
    for source in sources:
        if sorted(source.numbers.values()) == list(range(count)):
            return tuple(sorted(source.numbers, key=source.numbers.__getitem__))
    return ()


def _sample_targets(source: _Source, count: int) -> list[Any]:
    with preserve_random_state(0):
        examples = (source.dataset[index] for index in spread_indices(len(source.dataset), count))
        try:
            return [_find_sure_target(example, source.part) for example in examples]
        except ConfigError:  # only the user's collate function can read these examples
            return [None]


def _find_sure_target(example: Any, part: str) -> Any:
    """None for (input, number, number): the last one may be a length or an index."""
    key = find_target_key(example, part)
    if not isinstance(example, Mapping) and any(map(is_class, example[1:-1])):
        return None
    return example[key]


def _uses_its_numbers(source: _Source) -> bool:
    """A client's `classes` may only list what it has, while its targets are the numbers of the whole data set."""
    numbers = set(source.numbers.values())
    targets = _sample_targets(source, _SAMPLED_EXAMPLES)
    labels = [_read_number(target) for target in targets]
    has_texts = any(isinstance(target, str) for target in targets)
    return not has_texts and all(label in numbers or label < 0 for label in labels if label is not None)


def _read_number(target: Any) -> int | None:
    """The class in a target of any form but a text. None if there is none."""
    label = read_label(target) if np.asarray(target).dtype.kind in "biuf" else None
    return label if isinstance(label, int) else None


def _can_renumber(source: _Source) -> bool:
    """A wrapper of the user's may have mapped the targets already, and several folders may be one class."""
    if not source.numbers or find_class_numbers(source.dataset, unwrap=False) != source.numbers:
        return False
    has_merged_classes = len(set(source.numbers.values())) < len(source.numbers)
    return not has_merged_classes and None not in map(_read_number, _sample_targets(source, _SAMPLED_EXAMPLES))


def _renumber(part: str, dataset: Any, names: Sequence[str]) -> Any:
    if type(dataset) is Subset and not hasattr(dataset, "classes"):
        return Subset(_renumber(part, dataset.dataset, names), dataset.indices)
    if type(dataset) is ConcatDataset:
        return ConcatDataset([_renumber(part, inner, names) for inner in dataset.datasets])
    return _RenumberedDataset(part, dataset, names)


def _replace_class(target: Any, number: int, class_count: int) -> Any:
    """A target of the same form with another class."""
    if isinstance(target, int | np.integer):
        return number
    values = np.asarray(target)
    new = np.full_like(values, number) if values.size == 1 else (np.arange(class_count) == number).astype(values.dtype)
    return torch.from_numpy(new) if torch.is_tensor(target) else new


class _RenumberedDataset:
    """A Dataset whose targets are indices into `names`."""

    def __init__(self, part: str, dataset: Any, names: Sequence[str]) -> None:
        self._part = part
        self._dataset = dataset
        self._class_count = len(names)
        common = {name: number for number, name in enumerate(names)}
        self._numbers = {own: common[name] for name, own in find_class_numbers(dataset).items()}

    def __len__(self) -> int:
        return len(self._dataset)

    def __getitem__(self, index: int) -> Any:
        example = self._dataset[index]
        key = find_target_key(example, self._part)
        target, own = example[key], _read_number(example[key])
        if own is None or own < 0:  # the check of the examples decides on it
            return example
        if own not in self._numbers:
            raise ExampleError("a target has no name: add it to the Dataset's classes", f"{self._part} has {own}")
        target = _replace_class(target, self._numbers[own], self._class_count)
        if isinstance(example, Mapping):
            return {**example, key: target}
        return (*example[:-1], target)
