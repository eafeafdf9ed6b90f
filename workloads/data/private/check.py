"""Checks a folder of examples before a worker trains on it: counts what is used, and reports possible problems.

A folder cannot be trained on if its layout is ambiguous, a file with labels is unusable, or no training example is
readable. Neither can one with more than 1000 classes, or with class names that are spellings of one name.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NamedTuple

from neurofed.errors import DataError
from neurofed.options.own_data import MAX_CLASSES, is_class_name
from workloads.data.private.class_names import create_class_matcher, describe_similar_classes, find_missing_values
from workloads.data.private.duplicates import find_equal_files, find_near_duplicates, group_by
from workloads.data.private.folder_files import KINDS
from workloads.data.private.groups import find_leaking_groups
from workloads.data.private.held_out import Example
from workloads.data.private.inspection import Inspection
from workloads.data.private.labels.table_names import LABELS
from workloads.data.private.listing import Layout, Listing
from workloads.data.private.reading_options import advise_option
from workloads.data.private.split_names import ADVICE_WITHOUT_TRAINING, match_splits
from workloads.data.private.walk import LeftOut, Reason

Items = Sequence[tuple[str, ...]]
MIN_UNITS: Final = 10
"""A class with fewer sessions and single files than this may have no example that is held out."""
_NOTABLE_CROP_PERCENT: Final = 10

_DUPLICATE_ADVICE: Final = {
    "held-out near doubles": "the first is held out and looks the same as the second, which is trained on, so the "
    "scores are too good: keep one of each, or put both into one session",
    "doubles in several classes": "keep the one in the right class",
    "doubles": "keep one of each",
}
"""What to do with files that are the same, the most harmful case first."""
_LEFT_OUT_ADVICE: Final = {
    Reason.UNREADABLE: "training leaves these files out: replace them, or delete them",
    Reason.CLOSED: "these folders cannot be opened, so their files are not used: change their permissions",
    Reason.LINK: "these links are not followed: correct them, or delete them",
    Reason.COPY: "these are in a test split and also in training, so they are not scored: keep one of each",
    Reason.NO_CAPTION: "training leaves these files out: add them to the table of captions",
    Reason.NO_PARTNER: "these images are not used: give each a small or a large partner of the same name",
    Reason.PAIR_SIZE: "these images are not used: make the large one of a pair four times as wide and high",
    Reason.NO_LABEL: f"these files are not used: move each into the folder of its class, or list it in {LABELS}",
    Reason.UNLABELLED: f"these files are not used: if the name is a class, {advise_option('keep_unlabelled', True)}",
    Reason.NOT_LISTED: "the published lists use these clips neither for training nor for the test",
    Reason.BESIDE_CLASSES: "these files are not used: move each into the folder of its class",
    Reason.UNUSED_FOLDER: "these are neither trained on nor held out: move the files that you want to use",
    Reason.UNUSED_TABLE: "no label is taken from these tables",
    Reason.UNUSABLE_NAME: "workers do not offer these classes: use at most 100 characters, and no control characters",
    Reason.OTHER_CLASS: "these classes are not in workload.classes, so their files are not used",
    Reason.ARCHIVE: "files in archives are not used: unpack those that have examples",
    Reason.OTHER_FILE: "the workload does not read these files: convert those that are examples",
}
_COUNTED_REASONS: Final = (
    Reason.UNUSED_FOLDER,
    Reason.UNLABELLED,
    Reason.UNUSABLE_NAME,
    Reason.OTHER_CLASS,
    Reason.OTHER_FILE,
    Reason.NOT_LISTED,
)


class SplitSizes(NamedTuple):
    """Number of examples for training, and number of examples that are held out."""

    training: int
    held_out: int


class Finding(NamedTuple):
    """A problem in a folder that its owner should check.

    Attributes:
        advice: what the problem means and what to do.
        items: names of files or classes, each with details.
    """

    advice: str
    items: Items


@dataclass(frozen=True, slots=True)
class FolderReport:
    """The content of a folder.

    Attributes:
        layout: how the folder is read, for the user.
        total: number of examples that a run can use.
        classes: the same for each class; empty if the workload needs no classes.
        left_out: the reason for each file or folder that is not used, by its path.
        findings: problems by name, the most harmful first.
        obstacle: why the folder cannot be used for training; empty if it can.
        groups: the groups, for the user; empty if there are none.
    """

    layout: str = ""
    total: SplitSizes = field(default=SplitSizes(0, 0))
    classes: Mapping[str, SplitSizes] = field(default_factory=dict)
    left_out: Mapping[str, LeftOut] = field(default_factory=dict)
    findings: Mapping[str, Finding] = field(default_factory=dict)
    obstacle: str = ""
    groups: str = ""


def check_folder(
    folder: Path,
    layout: Layout,
    listing: Listing,
    inspections: Sequence[Inspection],
    classes: Collection[str] = (),
    other_kinds: Mapping[str, str] | None = None,
) -> FolderReport:
    """Count the examples, and look for problems that harm training.

    Args:
        folder: the folder of the examples.
        layout: the kind of data that the workload uses.
        listing: as `read_folder` returns it.
        inspections: as `inspect_files` returns them for its examples.
        classes: those of the workload's settings; empty means all.
        other_kinds: for each other kind of data in the folder that can be trained on, the options for that.

    Raises:
        OSError: if a file was deleted in the meantime.
    """
    inspected = {example.path: found for example, found in zip(listing.examples, inspections, strict=True)}
    left_out = {path: LeftOut(Reason.UNREADABLE, found.error) for path, found in inspected.items() if found.error}
    readable = [example for example in listing.examples if example.path not in left_out]
    uncaptioned, no_captions = _find_uncaptioned(folder, listing, readable) if layout.captioned else ({}, "")
    left_out |= uncaptioned | (_find_unused_classes(readable, classes) if layout.by_class else {})
    left_out |= sorted(listing.left_out.items())
    used = [example for example in readable if example.path not in left_out]
    by_class = group_by(used, lambda example: example.label) if layout.by_class else {}
    other_endings = frozenset().union(*(KINDS[kind] for kind in other_kinds or ()))
    of_other_kinds = {LeftOut(Reason.OTHER_FILE, ending) for ending in other_endings}
    by_reason = group_by(
        (item for item in left_out.items() if item[1] not in of_other_kinds), lambda item: item[1].reason
    )
    found = {
        **_find_duplicates(folder, used, inspected),
        "unread labels": Finding("these tables may have the classes", [(doubt,) for doubt in listing.doubts]),
        "doubtful times": Finding(
            "these labels may be given to the wrong frames", [(doubt,) for doubt in listing.time_doubts]
        ),
        "groups on both sides": Finding(
            "these are trained and tested on, which makes the scores too good: put each group into one split",
            [(group,) for group in find_leaking_groups(listing.entries.values())],
        ),
        "pairs of different scenes": Finding(
            "these seem to show different things, so a run leaves them out: check whether their numbers are shifted",
            [(example.path, example.partner) for example in used if inspected[example.path].has_other_scene],
        ),
        "other kinds": Finding(
            "a run trains on one kind of data: for another one, give these options to the check and to the run",
            list((other_kinds or {}).items()),
        ),
        **{
            reason.value: Finding(advice, _summarize_paths(reason, by_reason.get(reason, [])))
            for reason, advice in _LEFT_OUT_ADVICE.items()
        },
        "partly readable": Finding(
            "training uses what it can read of these files: replace them if that is not enough",
            [(example.path, *warnings) for example in used if (warnings := inspected[example.path].warnings)],
        ),
        "cropped": Finding(
            "the network sees only the square in the middle: if the rest matters, set workload.fit=pad or stretch",
            _summarize_crops([inspected[example.path].cropped_percent for example in used]),
        ),
        "unused rows": Finding(
            "these rows of tables give no label or caption: correct them, or delete them", listing.unused_rows
        ),
        "missing values": Finding(
            "these classes look like missing values: empty their cells, or move their files out of the folder",
            [(name,) for name in find_missing_values(by_class)],
        ),
        **_check_classes(by_class),
        "few held out": Finding(
            "the scores of these classes say little: add examples to the test split"
            if listing.divided
            else "the scores of these classes say little: add examples, or divide all into the folders train and test",
            _find_few_held_out(by_class or {"all": used}, divided=listing.divided),
        ),
    }
    return FolderReport(
        listing.description,
        _count_splits(used),
        {label: _count_splits(members) for label, members in sorted(by_class.items())},
        left_out,
        {name: finding for name, finding in found.items() if finding.items},
        no_captions if readable and no_captions else _find_obstacle(layout, used, left_out),
        listing.describe_groups(),
    )


def join_reports(reports: Mapping[str, FolderReport]) -> FolderReport:
    """One report for the folders of several workers, by their names. Each item of a finding begins with its folder."""
    classes: dict[str, list[SplitSizes]] = {}
    findings: dict[str, Finding] = {}
    for name, report in reports.items():
        for label, sizes in report.classes.items():
            classes.setdefault(label, []).append(sizes)
        for title, (advice, items) in report.findings.items():
            earlier = findings[title].items if title in findings else ()
            findings[title] = Finding(advice, [*earlier, *((name, *item) for item in items)])
    return FolderReport(
        f"a folder for each worker ({len(reports)}); any other folder, such as test, needs a check of its own",
        _add_sizes([report.total for report in reports.values()]),
        {label: _add_sizes(sizes) for label, sizes in sorted(classes.items())},
        {f"{name}/{path}": why for name, report in reports.items() for path, why in report.left_out.items()},
        findings,
        next((f"{name}: {report.obstacle}" for name, report in reports.items() if report.obstacle), ""),
    )


def _add_sizes(sizes: Sequence[SplitSizes]) -> SplitSizes:
    return SplitSizes(sum(one.training for one in sizes), sum(one.held_out for one in sizes))


def _count_splits(examples: Sequence[Example]) -> SplitSizes:
    held_out = sum(example.held_out for example in examples)
    return SplitSizes(len(examples) - held_out, held_out)


def _summarize_paths(reason: Reason, paths: Sequence[tuple[str, LeftOut]]) -> Items:
    """Each path with its details, or the number of files of each folder, class or ending."""
    if reason not in _COUNTED_REASONS:
        return [(path, detail) if detail else (path,) for path, (_, detail) in paths]
    counts = Counter(detail or "no ending" for path, (_, detail) in paths if not path.endswith("/"))
    whole = [(path, left_out.detail) for path, left_out in paths if path.endswith("/")]
    if reason == Reason.UNUSABLE_NAME:
        return [(name,) for name in counts]
    return [*((name, f"files: {count}") for name, count in counts.most_common()), *whole]


def _summarize_crops(percents: Sequence[int]) -> Items:
    if not (large := [percent for percent in percents if percent >= _NOTABLE_CROP_PERCENT]):
        return []
    share = f"{min(large)} to {max(large)}" if min(large) < max(large) else str(large[0])
    return [(f"{share} % of the frame is cut off", f"files: {len(large)}")]


def _find_obstacle(layout: Layout, used: Sequence[Example], left_out: Mapping[str, LeftOut]) -> str:
    kinds = " or ".join(layout.kinds)
    if not used:
        return f"there are no readable {kinds}{_explain_no_examples(layout, left_out)}"
    if all(example.held_out for example in used):
        advice = f"add more, or {ADVICE_WITHOUT_TRAINING}"
        return f"all {len(used)} {kinds} are held out, so none is left for training; {advice}"
    return describe_unusable_classes({example.label for example in used})


def describe_unusable_classes(classes: Collection[str]) -> str:
    """Why a run refuses these classes, and what to do. Empty if it does not."""
    if len(classes) > MAX_CLASSES:
        return (
            f"expected at most {MAX_CLASSES} classes, got {len(classes)}: if these are sessions, put them into classes"
        )
    return describe_similar_classes(classes)


def _explain_no_examples(layout: Layout, left_out: Mapping[str, LeftOut]) -> str:
    first = {reason: (path, detail) for path, (reason, detail) in reversed([*left_out.items()])}
    if Reason.UNREADABLE in first:
        return "; {}: {}".format(*first[Reason.UNREADABLE])
    if Reason.OTHER_CLASS in first:
        return " of the classes in workload.classes"
    if first.keys() & {Reason.NO_LABEL, Reason.BESIDE_CLASSES}:
        return f" with a class: make a folder for each class, or a table {LABELS} with the columns file and label"
    if Reason.ARCHIVE in first:
        return f": unpack the archive {first[Reason.ARCHIVE][0]}"
    return " in a folder for each class" if layout.by_class else ""


def _find_unused_classes(examples: Sequence[Example], classes: Collection[str]) -> dict[str, LeftOut]:
    labels, match_class = {example.label for example in examples}, create_class_matcher(classes)
    reason = Reason.OTHER_CLASS if classes else Reason.UNUSABLE_NAME
    unused = {label for label in labels if not (match_class(label) in classes if classes else is_class_name(label))}
    return {example.path: LeftOut(reason, example.label) for example in examples if example.label in unused}


def _check_classes(by_class: Mapping[str, Sequence[Example]]) -> dict[str, Finding]:
    return {
        "only held out": Finding(
            "no example of these classes is trained on here: check their spelling, unless other workers have them",
            [(label,) for label, members in by_class.items() if not _count_splits(members).training],
        ),
        "only one class": Finding(
            "if this folder holds the classes, give its path instead; else other workers must have other classes",
            [(label,) for label in by_class if len(by_class) == 1],
        ),
        "classes named like splits": Finding(
            "these are trained as classes: if they are splits, move the other folders elsewhere",
            [(name,) for name in _find_split_like(by_class)],
        ),
    }


def _find_split_like(by_class: Mapping[str, Sequence[Example]]) -> list[str]:
    """One such name is no reason to ask, unless it alone has folders in it: `train` is also a vehicle."""
    names = list(match_splits(by_class))
    nested = [label for label, members in by_class.items() if all(one.path.count("/") > 1 for one in members)]
    return names if len(names) > 1 or (nested == names and len(by_class) > 1) else []


def _find_uncaptioned(folder: Path, listing: Listing, clips: Sequence[Example]) -> tuple[dict[str, LeftOut], str]:
    """Clips without a caption. If there are no captions at all, the second value is the reason."""
    from workloads.data.captions import split_captions

    try:
        captions = split_captions(folder, listing.captions, clips)
    except DataError as error:
        return {}, str(error).removeprefix(f"{folder}/")
    return {clip.path: LeftOut(Reason.NO_CAPTION) for clip in clips if clip.path not in captions}, ""


def _find_duplicates(folder: Path, used: Sequence[Example], inspected: Mapping[str, Inspection]) -> dict[str, Finding]:
    found = group_by(find_equal_files(folder, used), _classify_duplicates)
    compared = (example for example in used if inspected[example.path].thumbnail)
    near = []
    for alike in group_by(compared, lambda example: len(inspected[example.path].thumbnail)).values():
        sides = [[example for example in alike if example.held_out == held_out] for held_out in (True, False)]
        pairs = find_near_duplicates(*([inspected[example.path].thumbnail for example in side] for side in sides))
        near += [[sides[0][first], sides[1][second]] for first, second in pairs]
    found["held-out near doubles"] = sorted(near)
    return {
        name: Finding(advice, [tuple(example.path for example in group) for group in found.get(name, ())])
        for name, advice in _DUPLICATE_ADVICE.items()
    }


def _classify_duplicates(group: Sequence[Example]) -> str:
    return "doubles in several classes" if len({example.label for example in group}) > 1 else "doubles"


def _find_few_held_out(groups: Mapping[str, Sequence[Example]], *, divided: bool) -> Items:
    units = {name: len({example.unit for example in members}) for name, members in groups.items()}
    return [
        (name, f"sessions and single files: {units[name]}")
        for name, members in groups.items()
        if members and (not _count_splits(members).held_out or (units[name] < MIN_UNITS and not divided))
    ]
