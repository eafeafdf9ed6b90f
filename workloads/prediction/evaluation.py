"""Scores a trained model on a folder, for `neurofed evaluate`. It reads the files as a prediction does."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from pathlib import Path

import torch
from torch import Tensor

from neurofed.errors import ConfigError
from neurofed.scoring.evaluation import CIDER, Comparison, FolderEvaluation, ScoredFile
from neurofed.scoring.scores import MIN_CLASS_EXAMPLES, Scores, ScoreWarning, Tally
from neurofed.units import format_quantity
from workloads import registry
from workloads.base import predict_classes
from workloads.class_sizes import parse_class_sizes
from workloads.data.clip_length import measure_median_length_s
from workloads.data.private.class_names import create_class_matcher
from workloads.data.private.listing import Listing, read_folder
from workloads.data.private.walk import Reason
from workloads.own_data import KINDS, Example, Layout, describe_read_error
from workloads.prediction import UNKNOWN_ABOVE, FileInput
from workloads.prediction.action_evaluation import group_ranges, score_actions
from workloads.prediction.model_file import TrainedModel
from workloads.prediction.predictor import Predictor
from workloads.prediction.scan import FileScan
from workloads.readers.clip_paths import ClipPath
from workloads.traits import describe_settings

ShowProgress = Callable[[int], AbstractContextManager[Callable[[], object]]]
"""Takes the number of files. Its context gives a function to call after each file."""
_BATCH_VALUES = 600_000
"""A batch ends at this number of input values, which limits the memory: 49 images of 32x32 pixels in 4 time steps."""
_NAMES_SHOWN = 3
_MIN_UNLIKE_FILES, _MIN_UNLIKE_FRACTION = 5, 0.2
"""So many unknown files are no chance: of files like the training data, about one in twenty is marked."""


def evaluate_folder(
    model: TrainedModel, predictor: Predictor, folder: Path, progress: ShowProgress
) -> FolderEvaluation:
    """Score a model on the test split of a folder, or on all its examples if it is not divided.

    Raises:
        ConfigError: if the folder has no examples for this model, or the model has no scores.
        DataError: if none of the examples can be read.
    """
    reading = predictor.input_spec
    if not isinstance(reading, FileInput) and reading.compare is None:
        raise ConfigError(f"a model of {model.workload!r} has no scores; give the `FileAnswer` of its task a `compare`")
    kinds = tuple(kind for kind, endings in KINDS.items() if not endings.isdisjoint(reading.endings))
    if predictor.writes_videos:
        kinds += ("clips",)
    usual = registry.find_layout(model.settings)
    listing = _read_listing(folder, Layout(kinds, isinstance(reading, FileInput), bool(usual and usual.captioned)))
    examples, unknown = listing.test_examples(), list[Example]()
    if isinstance(reading, FileInput):
        examples, unknown = _match_classes(folder, examples, reading.classes)
    scores = comparison = None
    mistakes: Sequence[ScoredFile] = ()
    unknown_scores: Mapping[str, float] = {}
    actions = None
    whole_videos = len(group_ranges(examples)) if predictor.finds_actions else 0
    with progress(len(examples) + whole_videos) as advance, torch.no_grad():
        scan = FileScan(folder, examples, advance)
        if isinstance(reading, FileInput):
            scores, mistakes, unknown_scores = _classify(predictor.network, reading, scan)
            if whole_videos:
                actions = score_actions(predictor, scan, listing.examples)
        elif reading.compare:
            comparison = reading.compare(predictor.network, scan)
            mistakes = comparison.files
    unlike = sorted((p for p, s in unknown_scores.items() if s > UNKNOWN_ABOVE), key=lambda p: -unknown_scores[p])
    unused = {path: f"{why}: {detail}" if detail else str(why) for path, (why, detail) in _list_unused(listing).items()}
    return FolderEvaluation(
        folder=folder,
        workload=model.workload,
        run=model.run,
        round_number=model.round_number,
        selected=model.selected,
        layout=_describe_layout(listing),
        scored=_describe_scored(listing, sum(example.path not in scan.failed for example in examples)),
        scores=scores,
        comparison=comparison,
        mistakes=mistakes,
        unknown=unlike if unknown_scores else None,
        actions=actions,
        left_out=unused | {e.path: f"the model has no class {e.label!r}" for e in unknown} | scan.failed,
        warnings=[
            *(scores.find_warnings(balances=_balances_classes(model.settings)) if scores else ()),
            *(_warn_of_comparison(comparison) if comparison else ()),
            *_warn_of_unlike(len(unlike), len(unknown_scores)),
            *_warn_of_loose_clips(predictor, folder, examples),
            *_warn_of_left_out(listing, unknown, scan.failed),
        ],
    )


def _warn_of_loose_clips(predictor: Predictor, folder: Path, examples: Sequence[Example]) -> list[ScoreWarning]:
    if not predictor.finds_actions:
        return []
    clip_s = measure_median_length_s(folder / example.path for example in examples)
    advice = predictor.advise_on_length(clip_s or 0.0)
    return [ScoreWarning("long-clips", advice)] if advice else []


def _read_listing(folder: Path, layout: Layout) -> Listing:
    try:
        listing = read_folder(folder, layout)
    except OSError as error:
        raise ConfigError(f"cannot read the folder {folder}: {describe_read_error(folder, error)}") from None
    if not listing.test_examples():
        what = " or ".join(layout.kinds) or "files"
        advice = "put them into a folder for each class" if layout.by_class else "give a folder with some"
        if listing.examples:
            what, advice = f"{what} in its test split", "add some, or give the folder of another split"
        others = "".join(f"; {line}" for line in listing.describe_left_out())
        if layout.by_class:
            what = f"labelled {what}"
        raise ConfigError(f"{folder} has no {what}: {advice}{others}")
    return listing


def _match_classes(
    folder: Path, examples: Sequence[Example], classes: Sequence[str]
) -> tuple[list[Example], list[Example]]:
    """The examples of the model's classes, with its spelling, and all others."""
    match_class, names = create_class_matcher(classes), frozenset(classes)
    spelt = [example._replace(label=match_class(example.label)) for example in examples]
    known = [example for example in spelt if example.label in names]
    if not known:
        found = _list_names(map(repr, sorted({example.label for example in examples})))
        raise ConfigError(
            f"{folder} has the classes {found}, but the model has {_list_names(map(repr, classes))}: "
            "rename them, or give the folder that contains the model's classes"
        )
    return known, [example for example in spelt if example.label not in names]


def _classify(
    network: torch.nn.Module, reading: FileInput, scan: FileScan
) -> tuple[Scores | None, list[ScoredFile], dict[str, float]]:
    """The scores; the wrong answers, the most confident first; and each file's `unknown_score`, if it has one."""
    unknown_scores: dict[str, float] = {}
    tally, mistakes, index = Tally(), [], {name: i for i, name in enumerate(reading.classes)}
    for batch in _iter_batches(scan.map(lambda _, path: reading.read(path))):
        examples, inputs = zip(*batch, strict=True)
        outputs, distances = reading.apply(network, _concatenate(inputs))
        unknown_scores |= {e.path: score for e, score in zip(examples, distances, strict=True) if score is not None}
        labels = [index[example.label] for example in examples]
        predicted = predict_classes(outputs, torch.tensor(labels)).tolist()
        confidences = outputs.softmax(1).amax(1).nan_to_num().tolist()
        tally.add(labels, predicted, [e.group for e in examples])
        mistakes += [
            ScoredFile(example.path, confidence, answer=reading.classes[guess], expected=example.label)
            for example, guess, confidence in zip(examples, predicted, confidences, strict=True)
            if guess != index[example.label]
        ]
    return tally.compute_scores(reading.classes), sorted(mistakes, key=lambda mistake: -mistake.score), unknown_scores


def _iter_batches(items: Iterable[tuple[Example, Tensor]]) -> Iterator[list[tuple[Example, Tensor]]]:
    """Inputs of one shape."""
    batch: list[tuple[Example, Tensor]] = []
    for example, inputs in items:
        if batch and (inputs.shape != batch[0][1].shape or len(batch) * inputs.numel() >= _BATCH_VALUES):
            yield batch
            batch = []
        batch.append((example, inputs))
    if batch:
        yield batch


def _concatenate(inputs: Sequence[Tensor]) -> Tensor:
    """A batch (T, B, ...). An image that is the same at all time steps stays so: the engines then compute it once."""
    if any(one.stride(0) for one in inputs):
        return torch.cat(list(inputs), 1)
    images = torch.cat([one[0] for one in inputs])
    return images.expand(len(inputs[0]), *images.shape)


def _list_unused(listing: Listing) -> dict[str, tuple[Reason, str]]:
    return {path: why for path, why in sorted(listing.left_out.items()) if why.reason != Reason.SYSTEM}


def _balances_classes(settings: object) -> bool:
    traits = describe_settings(settings)
    return traits.balance_classes or bool(parse_class_sizes(traits.class_sizes or ""))


def _describe_layout(listing: Listing) -> str:
    layout = listing.description.partition("; held out")[0]
    groups = {listing.entries[example.path].group for example in listing.test_examples()} - {""}
    return f"{layout}; groups: {len(groups)}" if groups else layout


def _describe_scored(listing: Listing, count: int) -> str:
    has_clips = any(ClipPath.parse(example.path).source != example.path for example in listing.examples)
    noun = "clip" if has_clips else "file"
    files = format_quantity(count, "pair" if listing.examples[0].partner else noun)
    if not listing.divided:
        return f"{files} of the whole folder. If the model was trained on some of them, the scores are too high."
    examples = listing.test_examples()
    splits = [split for split in listing.splits if any(e.path.startswith(f"{split}/") for e in examples)]
    training = len(listing.examples) - len(examples)
    rest = f" The {training} for training are not scored." if training else ""
    if listing.validation:
        rest += f" Neither are the {len(listing.validation)} for validation."
    return f"{files} of the test split{f' ({_list_names(splits)})' if splits else ''}.{rest}"


def _warn_of_comparison(comparison: Comparison) -> Iterator[ScoreWarning]:
    c = comparison
    if len(c.files) < MIN_CLASS_EXAMPLES:
        text = f"There are too few test files for a reliable mean: {len(c.files)}."
        if c.metric == CIDER:
            text += (
                " So few favour the constant caption, which is one of their own, and with one file every CIDEr-D is 0."
                f" Give at least {MIN_CLASS_EXAMPLES}."
            )
        yield ScoreWarning("few-examples", text)
    if c.score <= c.baseline:
        scores = f"{c.title} is {c.format(c.score)}, against {c.format(c.baseline)}"
        yield ScoreWarning("baseline", f"The model is no better than {c.baseline_title}: {scores}.")
    if c.shipped is not None and round(c.score, 2) < round(c.shipped, 2):
        scores = f"{c.title} is {c.format(c.score)}, against {c.format(c.shipped)}"
        yield ScoreWarning("worse-than-start", f"On these files, the {c.shipped_name} model is better: {scores}.")


def _warn_of_unlike(unlike: int, scored: int) -> Iterator[ScoreWarning]:
    if unlike >= max(_MIN_UNLIKE_FILES, _MIN_UNLIKE_FRACTION * scored):
        text = f"{unlike} of {scored} files are unlike the training data: train on files like these too."
        yield ScoreWarning("unlike-training-data", text)


def _warn_of_left_out(
    listing: Listing, unknown: Sequence[Example], failed: Mapping[str, str]
) -> Iterator[ScoreWarning]:
    if unknown:
        counts = Counter(example.label for example in unknown)
        names = _list_names(f"{name!r} ({count})" for name, count in counts.most_common())
        files = format_quantity(len(unknown), "file")
        text = f"The scores leave out {files} of classes that the model does not have: {names}."
        yield ScoreWarning("unknown-classes", text)
    if failed:
        names = _list_names(f"{path} ({reason})" for path, reason in failed.items())
        yield ScoreWarning("unreadable", f"The scores leave out files that cannot be used ({len(failed)}): {names}.")
    others = [f"{place}: {reason}" for place, reason in listing.unused_rows]
    rows = [f"rows of tables ({len(others)}): {_list_names(others)}"] if others else []
    if lines := [*listing.describe_left_out(), *rows, *listing.doubts]:
        yield ScoreWarning("unused-files", f"Not used: {'; '.join(lines)}.")


def _list_names(names: Iterable[str]) -> str:
    names = list(names)
    return ", ".join(names[:_NAMES_SHOWN]) + (f" and {more} more" if (more := len(names) - _NAMES_SHOWN) > 0 else "")
