"""Recognises which folders are splits and which are classes, from the paths of the examples alone."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from typing import Final

from neurofed.errors import ConfigError
from workloads.data.private.class_names import normalize_name
from workloads.data.private.manifest import Arrangement, Entry
from workloads.data.private.split_names import TRAIN, is_container, match_splits, parse_split

_MAX_STRAY_FOLDERS: Final = 3
"""If more folders stand beside `train` and `test`, these two may well be classes."""
_STRAY_FRACTION: Final = 0.1
"""Folders with fewer files than this fraction of `train` are hardly classes beside it."""


def create_ambiguity_error(first: str, second: str, advice: str) -> ConfigError:
    """The error for a folder that can be read in two ways."""
    return ConfigError(f"the layout has two readings: either {first}, or {second}; {advice}")


class _Folder:
    """A folder with examples. `path` ends with a slash, and `files` are the paths below it, at any depth."""

    def __init__(self, path: str, files: Sequence[str], subfolders: Mapping[str, Sequence[str]]) -> None:
        self.path, self.files, self._subfolders = path, files, subfolders
        self.name = path[:-1].rpartition("/")[2]

    @cached_property
    def folders(self) -> dict[str, _Folder]:
        """The folders in it that have examples."""
        groups: dict[str, list[str]] = defaultdict(list)
        for file in self.files:
            if "/" in file:
                name, _, rest = file.partition("/")
                groups[name].append(rest)
        return {name: _Folder(f"{self.path}{name}/", files, self._subfolders) for name, files in groups.items()}

    @cached_property
    def splits(self) -> dict[str, str]:
        """The split of each folder in it that is named like one, also of empty ones."""
        return match_splits(sorted({*self.folders, *self._subfolders.get(self.path, ())}))

    @property
    def has_both_splits(self) -> bool:
        return TRAIN in self.splits.values() and len(set(self.splits.values())) > 1

    @property
    def has_classes(self) -> bool:
        """Whether most files are in folders, of which there are several."""
        return len(self.folders) > 1 and 2 * _count_files(self.folders.values()) > len(self.files)

    def select_splits(self, *, train: bool) -> list[_Folder]:
        """The folders with examples that are named like the training split, or like another one."""
        names = [name for name, split in self.splits.items() if (split == TRAIN) == train]
        return [self.folders[name] for name in names if name in self.folders]

    def iter_single_folders(self) -> Iterator[_Folder]:
        """Its only folder, the only folder of that, and so on, as archives unpack."""
        folder = self
        while len(folder.folders) == 1 and 2 * _count_files(folder.folders.values()) > len(folder.files):
            (folder,) = folder.folders.values()
            yield folder

    def unwrap(self, classes: Collection[str] | None = None) -> _Folder:
        """The folder in a split that has its content: `Images` in `train/Images/CLASS`.

        Files directly in such a folder have no class, unless its name is one of `classes`. None means any name.
        """
        content = self
        for folder in self.iter_single_folders():
            is_wrapper = _is_wrapper_name(folder.name) or folder.name == self.name
            if is_wrapper and folder.name not in (classes or ()) and (folder.folders or classes is not None):
                content = folder
        return content


def recognise_layout(
    files: Sequence[str], subfolders: Mapping[str, Sequence[str]], *, by_class: bool, split_tables: bool = False
) -> Arrangement:
    """Give files their splits and classes. Those in no split of a divided folder get no entry.

    Args:
        files: sorted paths of the files that can be examples.
        subfolders: names of the folders in each folder, as in `FolderTree`.
        by_class: whether the workload needs classes.
        split_tables: whether there are tables like `train.csv`.

    Raises:
        ConfigError: if names could be classes as well as splits.
    """
    root = _Folder("", files, subfolders)
    if _is_divided(root, by_class=by_class, split_tables=split_tables):
        return _read_splits_above(root, by_class=by_class)
    if inner := _find_divided_folder(root):
        return _read_splits_above(inner, by_class=by_class)
    split = ""
    if by_class:
        chain = list(root.iter_single_folders())
        if chain and chain[-1].has_classes and _is_wrapper_name(chain[-1].name):
            root, split = chain[-1], next(reversed(match_splits(folder.name for folder in chain).values()), "")
    if _has_splits_below(root, by_class=by_class):
        return _read_splits_below(root, by_class=by_class)
    return Arrangement(root.path + _format_pattern(by_class), _list_entries(root, split, by_class=by_class))


def apply_layout(
    pattern: str, files: Sequence[str], subfolders: Mapping[str, Sequence[str]], *, by_class: bool
) -> Arrangement:
    """As `recognise_layout`, for a stated pattern. Each entry follows from its own path."""
    levels = pattern.split("/")[:-1]
    arrangement = Arrangement(pattern, [])
    if levels[:1] == ["SPLIT"]:
        arrangement.split_folders = {name: split for name in subfolders.get("", ()) if (split := parse_split(name)[0])}
    for path in files:
        *folders, name = path.split("/", len(levels))
        names = dict(zip(levels, folders, strict=False))
        entry = Entry(path, name)
        if "SPLIT" in levels:
            entry.split = parse_split(names.get("SPLIT", ""))[0]
            if not entry.split:
                continue
            arrangement.split_folders[names["SPLIT"]] = entry.split
        if by_class:
            entry.label = normalize_name(names.get("CLASS", ""))
        elif "CLASS" in names:
            entry.name = f"{names['CLASS']}/{name}"
        arrangement.entries.append(entry)
    return arrangement


def _is_wrapper_name(name: str) -> bool:
    return is_container(name) or bool(match_splits([name]))


def _format_pattern(by_class: bool) -> str:
    return "CLASS/FILE" if by_class else "FILE"


def _count_files(folders: Iterable[_Folder]) -> int:
    return sum(len(folder.files) for folder in folders)


def _find_classes(splits: Iterable[_Folder]) -> set[str]:
    return {name for split in splits for name in split.unwrap().folders if not is_container(name)}


def _join(names: Iterable[str]) -> str:
    names = sorted(names)
    return ", ".join(names[:5]) + (" and others" if len(names) > 5 else "")


def _is_divided(folder: _Folder, *, by_class: bool, split_tables: bool) -> bool:
    """Whether the folders that are named like splits are splits. `train` is also a vehicle."""
    train, tests = folder.select_splits(train=True), folder.select_splits(train=False)
    others = [inner for name, inner in folder.folders.items() if name not in folder.splits]
    if not folder.has_both_splits:
        splits = [*train, *tests]
        return by_class and not others and len(splits) > 1 and all(split.unwrap().has_classes for split in splits)
    if not others or not train:
        return not others
    classes, test_classes = _find_classes(train), _find_classes(tests)
    shared = classes & test_classes
    alike = [other for other in others if not classes.isdisjoint(other.folders)]
    if len(alike if shared else others) > _MAX_STRAY_FOLDERS:
        return False
    if not by_class or (shared and not alike) or split_tables:
        return True
    few_strays = _count_files(others) < _STRAY_FRACTION * _count_files(train)
    if shared or any(split.unwrap().has_classes for split in train):
        if not test_classes and not alike and (few_strays or not any(other.folders for other in others)):
            return True
    elif not tests or not (few_strays or len(train) + len(tests) > len(others) + 1):
        return False
    strays = _join(other.name for other in alike or others)
    raise create_ambiguity_error(
        f"{_join(folder.splits)} are splits {f'of the classes {_join(classes)}' if classes else 'without classes'}",
        f"{_join(folder.folders)} are classes",
        f"for the first, move {strays} elsewhere; for the second, give the classes other names than splits have",
    )


def _find_divided_folder(root: _Folder) -> _Folder | None:
    """The one folder further down that has splits with classes, and most of the files."""
    found = []
    for top in root.folders.values():
        folder = next((inner for inner in (top, *top.iter_single_folders()) if inner.has_both_splits), None)
        if folder:
            train, test_classes = folder.select_splits(train=True), _find_classes(folder.select_splits(train=False))
            is_unlabelled = not test_classes and any(split.unwrap().has_classes for split in train)
            if _find_classes(train) & test_classes or (is_unlabelled and len(root.folders) == 1):
                found.append(folder)
    return found[0] if len(found) == 1 and 2 * len(found[0].files) > len(root.files) else None


def _read_splits_above(folder: _Folder, *, by_class: bool) -> Arrangement:
    classes = {name for split in folder.select_splits(train=True) for name in split.unwrap().folders}
    arrangement = Arrangement(f"{folder.path}SPLIT/{_format_pattern(by_class)}", [])
    seen: dict[str, _Folder] = {}
    for name, split in folder.splits.items():
        if content := folder.folders.get(name):
            twin = seen.setdefault(name.lower(), content)
            if twin is not content and twin.files == content.files:
                continue  # some archives have both `Train` and `train`, with the same files
            if by_class:
                content = content.unwrap(None if split == TRAIN else classes)
            arrangement.entries += _list_entries(content, split, by_class=by_class)
        arrangement.split_folders[folder.path + name] = split
    return arrangement


def _has_splits_below(root: _Folder, *, by_class: bool) -> bool:
    folders = root.folders.values()
    divided = [folder for folder in folders if folder.has_both_splits]
    train_files = sum(_count_files(folder.select_splits(train=True)) for folder in folders)
    if not divided:
        return by_class and len(folders) > 1 and train_files == _count_files(folders)
    inside = train_files + sum(_count_files(folder.select_splits(train=False)) for folder in folders)
    is_most = 2 * inside > _count_files(folders)
    if not by_class:
        return is_most
    for folder in divided:
        if shared := _find_classes(folder.select_splits(train=True)) & _find_classes(folder.select_splits(train=False)):
            raise create_ambiguity_error(
                f"{_join(root.folders)} are classes",
                f"{_join(shared)} are classes",
                f"for the first, arrange the files as SPLIT/CLASS/FILE; for the second, use the folder {folder.name}",
            )
    if not is_most:
        names = _join(divided[0].path + name for name in divided[0].splits)
        raise create_ambiguity_error(
            f"{names} are splits",
            "they are sessions like the other files of the classes",
            "for the first, divide all classes in this way; for the second, rename these folders",
        )
    return True


def _read_splits_below(root: _Folder, *, by_class: bool) -> Arrangement:
    arrangement = Arrangement(f"{root.path}{'CLASS' if by_class else 'FOLDER'}/SPLIT/FILE", [])
    for folder in root.folders.values():
        label = normalize_name(folder.name) if by_class else ""
        for name, split in folder.splits.items():
            arrangement.split_folders[name] = split
            if name in folder.folders:
                for file in folder.folders[name].files:
                    inner = file if by_class else f"{folder.name}/{file}"
                    arrangement.entries.append(Entry(f"{folder.path}{name}/{file}", inner, split, label))
    return arrangement


def _list_entries(folder: _Folder, split: str, *, by_class: bool) -> list[Entry]:
    if not by_class:
        return [Entry(folder.path + file, file, split) for file in folder.files]
    labels = {name: normalize_name(name) for name in folder.folders}
    entries = []
    for file in folder.files:
        top, _, name = file.partition("/")
        entries.append(Entry(folder.path + file, name or file, split, labels[top] if name else ""))
    return entries
