"""Scores a model on all examples of the worker that it has not seen, and compares the worker's labels with it.

The states of runs do not change, and the model answers no predictions.
"""

from __future__ import annotations

import copy
import csv
import io
import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

import xxhash

from neurofed.options.compatibility import is_masked
from neurofed.scoring.best import choose_score
from neurofed.scoring.exchanged import find_exchanged
from neurofed.scoring.paired import compute_mean_interval
from neurofed.scoring.scores import Confusion, Evaluation
from neurofed.storage.files import make_private_folder, write_atomically
from neurofed.transport import site_records
from neurofed.transport.site_records import ModelOrigin, parse_origins
from neurofed.v1.control_pb2 import RunSpec
from worker.data.own_data import OwnFolder
from worker.data.split_history import Contents
from worker.data.unseen import find_exposure
from worker.handlers.classes import require_agreed_classes
from worker.privacy.disclosure import disclose_scores, tells_classes, tells_counts, trusts_aggregator
from worker.privacy.told_sets import MIN_EXAMPLES, ToldSets
from worker.state import StateStore
from worker.sums.example_digests import hash_contents
from worker.task import RoundState, TaskConfig
from worker.trainer import Arrays, Trainer
from worker.training.comparison import pair_scores
from workloads.own_data import Example, OwnData

_FOLDER: Final = "_sites"
"""In the worker's state folder. No run can have this name."""
_COMPARISON: Final = "comparison"
_LOG = logging.getLogger(__name__)

Score = Callable[[Sequence[Example]], Evaluation]


class _Examples(NamedTuple):
    """The examples of a request.

    Attributes:
        every: all that may be scored.
        unseen: those of them that no model of the comparison has seen.
        trained: those that the task's model is known to be trained on.
        holds_back: whether some are left out, so that no single label shows.
    """

    every: list[Example]
    unseen: list[Example]
    trained: list[Example]
    holds_back: bool


def score_site(
    trainer: Trainer, model: Arrays, folder: OwnFolder, task: TaskConfig, state: RoundState, node: Mapping[str, Any]
) -> dict[str, Any]:
    """The entries of the reply, see `neurofed.transport.site_records`."""
    origins = [
        one._replace(run_id=one.run_id or state.run_id) for one in parse_origins(task.record.get(site_records.ORIGINS))
    ]
    store = StateStore(state.folder / _FOLDER)
    own = folder.load_all(trainer.layout)
    require_agreed_classes(own, task.record, node)
    if trainer.layout.by_class and not own.rows and trainer.task.classes:
        own.keep_classes(trainer.task.classes)
    examples = _choose_examples(own, origins, state.folder, task, trusts=trusts_aggregator(node))
    is_private = trainer.run.privacy not in ("", "none")  # then nothing about training examples may leave in the clear
    if not examples.unseen and (is_private or not examples.every):
        kind = "that the model has not seen, and its run has --privacy" if is_private else "for this model"
        return {site_records.CAUSE: f"it has fewer than {MIN_EXAMPLES} examples {kind}"}

    scored = examples.unseen or examples.every
    scores = _score(trainer, model, own, scored)
    reply: dict[str, Any] = {
        **disclose_scores(trainer.run, scores, len(scored), by_class=tells_counts(node, scores, trainer.task.classes)),
        site_records.AGREEMENT: not examples.unseen,
        site_records.HOLDS_BACK: examples.holds_back and not is_masked(trainer.run),
    }
    by_main_score = RunSpec(privacy=trainer.run.privacy)  # whatever each model's run has compared
    interval = compute_mean_interval(scores.by_example.get(choose_score(by_main_score, scores), ()))
    if interval and not is_masked(trainer.run):
        reply[site_records.INTERVAL] = list(interval)
    if len(origins) > 1:
        if not task.compared_model:
            store.forget(_COMPARISON)
        reply |= pair_scores(by_main_score, _divide(own, scored), scores, task.compared_model or 0, store, _COMPARISON)
    if site_records.COUNTS_OPERATIONS in task.record and (counted := trainer.count_predictions()):
        reply[site_records.PREDICTIONS] = counted.SerializeToString()
    if (confusion := _get_confusion(scores)) and not is_private:
        list_file = store.folder / f"wrong-labels-{task.data}-{state.run_id}.csv"
        if pair := _check_labels(trainer, model, own, examples, confusion, list_file):
            reply[site_records.EXCHANGED] = list(pair) if tells_classes(node) else []
    return reply


def _check_labels(
    trainer: Trainer, model: Arrays, own: OwnData, examples: _Examples, of_scored: Confusion, list_file: Path
) -> tuple[int, int] | None:
    """Two classes that seem exchanged among all examples. The model has just given `of_scored`."""
    scored = {example.path for example in examples.unseen or examples.every}
    rest, parts = [example for example in examples.every if example.path not in scored], [of_scored]
    if examples.trained:
        trainer.use_own_data(_divide(own, examples.every[:1], examples.trained))
        if of_others := trainer.leave_own_data_out():
            model, rest, parts = of_others, examples.every, []
    score = partial(_score, trainer, model, own)
    if rest and (of_rest := _get_confusion(score(rest))):
        parts.append(of_rest)
    list_file.unlink(missing_ok=True)
    pair = find_exchanged(sum(parts[1:], parts[0])) if parts else None
    if pair:
        _write_wrong_labels(list_file, own, examples.every, score, of_scored.classes, pair)
    return pair


def _score(trainer: Trainer, model: Arrays, own: OwnData, examples: Sequence[Example]) -> Evaluation:
    trainer.use_own_data(_divide(own, examples))
    return trainer.evaluate(model)


def _choose_examples(
    own: OwnData, origins: Sequence[ModelOrigin], states: Path, task: TaskConfig, *, trusts: bool
) -> _Examples:
    examples = [*own.train, *own.test] if own.rows else sorted([*own.train, *own.test])
    contents = _hash_rows(examples) if own.rows else hash_contents(own.folder, examples)
    exposures = [find_exposure(own, contents, StateStore(states), task.data, origin) for origin in origins]
    unseen_paths = set.intersection(*(exposure.unseen for exposure in exposures))
    trained_paths = exposures[min(task.compared_model or 0, len(origins) - 1)].trained
    trained = [example for example in examples if example.path in trained_paths]
    if trusts:
        return _Examples(examples, [example for example in examples if example.path in unseen_paths], trained, False)
    make_private_folder(states)
    told = ToldSets(StateStore(states / _FOLDER), task.data)
    every = told.admit(examples, contents)
    unseen = [example for example in every if example.path in unseen_paths]
    admitted = told.admit(unseen, contents)
    return _Examples(every, admitted, trained, len(every) < len(examples) or 0 < len(admitted) < len(unseen))


def _hash_rows(examples: Sequence[Example]) -> Contents:
    """The path of an example of `load` names its content."""
    return {example.path: xxhash.xxh3_64_intdigest(example.path.encode()) for example in examples}


def _divide(own: OwnData, test: Sequence[Example], train: Sequence[Example] = ()) -> OwnData:
    part = copy.copy(own)
    part.train = [example._replace(held_out=False) for example in train]
    part.test = [example._replace(held_out=True) for example in test]
    return part


def _get_confusion(scores: Evaluation) -> Confusion | None:
    return scores.scores.confusion if scores.scores else None


def _write_wrong_labels(
    path: Path, own: OwnData, examples: Sequence[Example], score: Score, classes: Sequence[str], pair: tuple[int, int]
) -> None:
    """The list is for the worker's owner, and never leaves the worker."""
    table = csv.writer(text := io.StringIO(), lineterminator="\n")
    table.writerow(("example", "label", "answer"))
    for label, answer in (pair, pair[::-1]):
        of_class = [one for one in examples if one.label == (str(label) if own.rows else classes[label])]
        for example in _find_mistakes(of_class, score, (label, answer)):
            place = f"load(folder) index {own.rows[example.path].index}" if own.rows else own.folder / example.path
            table.writerow((place, classes[label], classes[answer]))
    write_atomically(path, text.getvalue().encode(errors="surrogateescape"))
    _LOG.warning("the classes %r and %r seem exchanged: %s lists the examples", *(classes[i] for i in pair), path)


def _find_mistakes(examples: Sequence[Example], score: Score, cell: tuple[int, int]) -> Iterator[Example]:
    """The examples in one cell of the confusion matrix. A workload only counts them, so mixed parts are halved."""
    confusion = _get_confusion(score(examples)) if examples else None
    count = confusion.cells.get(cell, 0) if confusion else 0
    if count >= len(examples):
        yield from examples
    elif count:
        for half in (examples[: len(examples) // 2], examples[len(examples) // 2 :]):
            yield from _find_mistakes(half, score, cell)
