"""The Datasets that the user's `load` makes of a worker's private folder."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from neurofed.errors import ConfigError, ExampleError
from neurofed.system.memory import is_shortage
from workloads.data.private.class_names import hash_class_names
from workloads.data.private.examples import LoadedRow
from workloads.data.private.file_digest import read_file_version
from workloads.data.torch_datasets import has_columns, to_dataset
from workloads.notices import warn_once
from workloads.own_data import Example, OwnData, is_held_out
from workloads.torch_module.class_lists import number_classes
from workloads.torch_module.definition import ModuleDefinition
from workloads.torch_module.overlap import describe_overlap, find_unseen
from workloads.torch_module.survey import SurveyedDataset
from workloads.training.random_state import preserve_random_state


class LoadedFolder(NamedTuple):
    """What `load` has made of a folder.

    Attributes:
        key: changes with the folder's files.
        examples: named after their content.
        rows: the place of each.
        is_divided: whether `load` has chosen the held-out ones.
        unmatched_classes: the classes that its Datasets name, if the workload has no list to match them with.
    """

    key: object
    examples: Sequence[Example]
    rows: Mapping[str, LoadedRow]
    is_divided: bool
    unmatched_classes: tuple[str, ...]

    def to_own_data(self, folder: Path, *, for_test: bool = False) -> OwnData:
        """The examples for a task. `for_test` holds all of them out, unless `load` has divided them."""
        takes_all = for_test and not self.is_divided
        own = OwnData(folder, [one._replace(held_out=True) for one in self.examples] if takes_all else self.examples)
        own.rows, own.is_divided = self.rows, self.is_divided
        own.class_digest = hash_class_names(self.unmatched_classes)
        return own


def load_folder(
    workload: ModuleDefinition, folder: Path, classes: Sequence[str], last: LoadedFolder | None
) -> LoadedFolder:
    """Call the user's function, unless no file has changed since the `last` result.

    An example is named after its content. So it stays held out, or not, when others come and go. A test
    example that is a training example too is left out.

    Raises:
        ConfigError: if the function fails, or returns no Datasets of these classes.
    """
    key = tuple(classes), [(path, read_file_version(path)) for path in _list_files(folder)]
    if last is not None and last.key == key:
        return last
    assert workload.load is not None
    data, datasets, unmatched = workload.data, [], tuple[str, ...]()
    with preserve_random_state(0):  # the function may shuffle or split at random
        for name, part in _name_parts(_call(workload.load, folder)).items():
            matched = number_classes(name, to_dataset(name, part), classes, data.class_names)
            datasets.append(dataset := SurveyedDataset(matched.parts, workload.collate, data.pixel_scale.find_white))
            dataset.has_length_last = dataset.ends_in_length()
            if unmatched and matched.names and hash_class_names(unmatched) != hash_class_names(matched.names):
                raise ExampleError(
                    "the training set and the test set name different classes: pass the names of all as classes=",
                    f"{', '.join(unmatched):.80}, but {', '.join(matched.names):.80}",
                )
            unmatched = unmatched or matched.names
    return LoadedFolder(key, *_name_examples(folder, datasets), len(datasets) > 1, unmatched)


def _list_files(folder: Path) -> list[Path]:
    """All that `load` may read: also hidden files, and those of linked folders. A link back to the top is left out."""
    files, top = list[Path](), folder.resolve()
    seen = {top, *top.parents}
    for parent, children, names in os.walk(folder, followlinks=True):
        new = {Path(parent, child).resolve(): child for child in sorted(children)}
        children[:] = [child for real, child in new.items() if real not in seen]
        seen.update(new)
        files += [path for name in sorted(names) if (path := Path(parent, name)).is_file()]
    return files


def _name_examples(folder: Path, datasets: Sequence[SurveyedDataset]) -> tuple[list[Example], dict[str, LoadedRow]]:
    """The examples of one Dataset, or of a training set and a test set, and their places."""
    surveys = [dataset.all_facts for dataset in datasets]
    kept: list[Sequence[int]] = [range(len(dataset)) for dataset in datasets]
    if is_divided := len(datasets) > 1:
        kept[1] = find_unseen(*surveys)
        if note := describe_overlap(len(kept[1]), len(surveys[1])):
            warn_once(f"{folder.name}: {note}")
    examples, rows, copies = [], {}, Counter[str]()
    for side, (dataset, survey) in enumerate(zip(datasets, surveys, strict=True)):
        for index in kept[side]:
            digest, label = survey[index].digest, survey[index].label
            copies[digest] += 1
            path = f"{digest}-{copies[digest]}"
            held_out = side > 0 if is_divided else is_held_out(digest)
            examples.append(Example(path, "" if label is None else str(label), held_out, digest))
            rows[path] = LoadedRow(dataset, index)
    return examples, rows


def _call(load: Callable[[Path], Any], folder: Path) -> Any:
    try:
        return load(folder)
    except (Exception, SystemExit) as error:  # the user's code may raise anything
        if isinstance(error, MemoryError) or (isinstance(error, Exception) and is_shortage(error)):
            raise
        raise ConfigError(f"load: failed on {folder}: {type(error).__name__}: {error}") from error


def _name_parts(loaded: Any) -> dict[str, Any]:
    is_pair = isinstance(loaded, tuple) and len(loaded) == 2 and not has_columns(loaded)
    return {"load(folder)[0]": loaded[0], "load(folder)[1]": loaded[1]} if is_pair else {"load(folder)": loaded}
