"""Puts files with equal content into one group, so that no copy of a training file is scored.

Each copy joins its original, which is the first such file that has a group, or else the first. The other files of the
copy's group stay where they are: one black frame in each session must not make all sessions one group.
"""

from __future__ import annotations

import contextlib
from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from workloads.data.private.file_digest import hash_content, hash_pieces
from workloads.data.private.held_out import Example, GroupName
from workloads.data.private.walk import FileVersion, LeftOut, Reason
from workloads.readers.clip_paths import ClipPath


@dataclass(frozen=True, slots=True)
class Copies:
    """What the copies in a folder change, each by the path of an example.

    Attributes:
        regrouped: the copies and their originals, with their common group.
        originals: the path of each copy's original.
        unscored: the examples of the owner's test splits that are copies of training examples.
    """

    regrouped: dict[str, Example] = field(default_factory=dict)
    originals: dict[str, str] = field(default_factory=dict)
    unscored: dict[str, LeftOut] = field(default_factory=dict)


def find_copies(
    folder: Path,
    every: Sequence[Example],
    versions: Mapping[str, FileVersion],
    frames: Mapping[str, Sequence[str]],
    *,
    divided: bool,
) -> Copies:
    """The copies among a folder's examples. `versions`, `frames` and `divided` are those of its listing."""
    own_sources = [ClipPath.parse(one.path).source if "#" in one.path else one.path for one in every]
    equal_sources = _find_equal_sources(folder, own_sources, versions, frames)
    copies = Copies()
    if not equal_sources:
        return copies
    by_source: dict[str, list[Example]] = defaultdict(list)
    for source, example in zip(own_sources, every, strict=True):
        by_source[source].append(example)
    for sources in equal_sources:
        examples = [example for source in sources for example in by_source[source]]
        if divided:
            copies.unscored.update(_find_trained_copies(examples))
            examples = [example for example in examples if not example.held_out]
        for copy, original in _pair_with_originals(examples):
            unit = GroupName(original.unit)
            copies.regrouped[original.path] = original._replace(unit=unit)
            copies.regrouped[copy.path] = copy._replace(unit=unit, held_out=original.held_out)
            copies.originals[copy.path] = original.path
    return copies


def _find_equal_sources(
    folder: Path, sources: Iterable[str], versions: Mapping[str, FileVersion], frames: Mapping[str, Sequence[str]]
) -> list[list[str]]:
    """Files, or folders of frames, with the same content.

    Pieces of one are read only if another has its size, and all of it only if another has these pieces.
    """
    prefix = f"{folder}/"
    contents: dict[str, Hashable] = {
        source: tuple(versions[file][0] for file in frames[source]) if frames else versions[source][0]
        for source in sources
    }
    for hash_file in (hash_pieces, hash_content):
        suspects = _select_repeated(contents)
        contents = {}
        for source in suspects:
            files = frames[source] if frames else (source,)
            with contextlib.suppress(OSError):  # an unreadable file equals no other
                contents[source] = tuple(hash_file(prefix + file, versions[file]) for file in files)
    by_content: dict[Hashable, list[str]] = defaultdict(list)
    for source in _select_repeated(contents):
        by_content[contents[source]].append(source)
    return list(by_content.values())


def _select_repeated(values: Mapping[str, Hashable]) -> list[str]:
    """The keys whose value another key has too."""
    counts = Counter(values.values())
    if len(counts) == len(values):
        return []
    return [key for key, value in values.items() if counts[value] > 1]


def _find_trained_copies(examples: Sequence[Example]) -> dict[str, LeftOut]:
    """The held-out examples among those of equal files that have the times of a training example."""
    training = {ClipPath.parse(one.path).time_range: one.path for one in reversed(examples) if not one.held_out}
    twins = {one.path: training.get(ClipPath.parse(one.path).time_range) for one in examples if one.held_out}
    return {path: LeftOut(Reason.COPY, f"it is a copy of {twin}") for path, twin in twins.items() if twin}


def _pair_with_originals(examples: Sequence[Example]) -> list[tuple[Example, Example]]:
    """Each example of a copied file, with its original: the range with its times, or else the first one."""
    ranked = sorted(examples, key=lambda example: (not isinstance(example.unit, GroupName), example.path))
    clips = [ClipPath.parse(example.path) for example in ranked]
    first: Mapping[Hashable, Example] = {
        clip.time_range: example for clip, example in zip(clips, ranked, strict=True) if clip.source == clips[0].source
    }
    return [
        (example, first.get(clip.time_range, ranked[0]))
        for clip, example in zip(clips, ranked, strict=True)
        if clip.source != clips[0].source
    ]
