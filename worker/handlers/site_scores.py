"""Scores a model on all examples of the worker that it has not seen, and compares the worker's labels with it.

The states of runs do not change, and the model answers no predictions.
"""

from __future__ import annotations

import copy
import csv
import io
import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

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
from worker.data.unseen import list_unseen
from worker.handlers.classes import require_agreed_classes
from worker.privacy.disclosure import disclose_scores, tells_classes, tells_counts, trusts_aggregator
from worker.privacy.told_sets import MIN_EXAMPLES, ToldSets
from worker.state import StateStore
from worker.sums.example_digests import hash_contents
from worker.task import RoundState, TaskConfig
from worker.trainer import Trainer
from worker.training.comparison import pair_scores
from workloads.own_data import Example, OwnData

_FOLDER: Final = "_sites"
"""In the worker's state folder. No run can have this name."""
_COMPARISON: Final = "comparison"
_LOG = logging.getLogger(__name__)

Score = Callable[[Sequence[Example]], Evaluation]


def score_site(
    trainer: Trainer,
    evaluate: Callable[[], Evaluation],
    folder: OwnFolder,
    task: TaskConfig,
    state: RoundState,
    node: Mapping[str, Any],
) -> dict[str, Any]:
    """The entries of the reply, see `neurofed.transport.site_records`. `evaluate` scores the trainer's test data."""
    origins = [
        one._replace(run_id=one.run_id or state.run_id) for one in parse_origins(task.record.get(site_records.ORIGINS))
    ]
    store = StateStore(state.folder / _FOLDER)
    own = folder.load_all(trainer.layout)
    require_agreed_classes(own, task.record, node)
    if trainer.layout.by_class and not own.rows and trainer.task.classes:
        own.keep_classes(trainer.task.classes)
    every, unseen, holds_back = _choose_examples(own, origins, state.folder, task.data, trusts=trusts_aggregator(node))
    is_private = trainer.run.privacy not in ("", "none")  # then nothing about training examples may leave in the clear
    if not unseen and (is_private or not every):
        kind = "that the model has not seen, and its run has --privacy" if is_private else "for this model"
        return {site_records.CAUSE: f"it has fewer than {MIN_EXAMPLES} examples {kind}"}

    def score(examples: Sequence[Example]) -> Evaluation:
        trainer.use_own_data(_hold_out(own, examples))
        return evaluate()

    scored = unseen or every
    scores = score(scored)
    reply: dict[str, Any] = {
        **disclose_scores(trainer.run, scores, len(scored), by_class=tells_counts(node, scores, trainer.task.classes)),
        site_records.AGREEMENT: not unseen,
        site_records.HOLDS_BACK: holds_back and not is_masked(trainer.run),
    }
    name = choose_score(RunSpec(), scores)
    if not is_masked(trainer.run) and (interval := compute_mean_interval(scores.by_example.get(name, ()))):
        reply[site_records.INTERVAL] = list(interval)
    if len(origins) > 1:
        if not task.compared_model:
            store.forget(_COMPARISON)
        by_main_score = RunSpec(privacy=trainer.run.privacy)  # whatever each model's run has compared
        reply |= pair_scores(by_main_score, _hold_out(own, scored), scores, task.compared_model or 0, store, _COMPARISON)
    if site_records.COUNTS_OPERATIONS in task.record and (counted := trainer.count_predictions()):
        reply[site_records.PREDICTIONS] = counted.SerializeToString()
    if (confusion := _get_confusion(scores)) and not is_private:
        paths = {example.path for example in scored}
        rest = [example for example in every if example.path not in paths]
        if rest and (more := _get_confusion(score(rest))):
            confusion += more
        list_file = store.folder / f"wrong-labels-{task.data}-{state.run_id}.csv"
        list_file.unlink(missing_ok=True)
        if pair := find_exchanged(confusion):
            _write_wrong_labels(list_file, own, every, score, confusion.classes, pair)
            reply[site_records.EXCHANGED] = list(pair) if tells_classes(node) else []
    return reply


def _choose_examples(
    own: OwnData, origins: Sequence[ModelOrigin], states: Path, name: str, *, trusts: bool
) -> tuple[list[Example], list[Example], bool]:
    """All examples that may be scored, those of them that no model has seen, and whether some are held back."""
    examples = sorted([*own.train, *own.test]) if not own.rows else [*own.train, *own.test]
    contents = _hash_rows(examples) if own.rows else hash_contents(own.folder, examples)
    paths = set.intersection(*(list_unseen(own, contents, StateStore(states), name, origin) for origin in origins))
    if trusts:
        return examples, [example for example in examples if example.path in paths], False
    make_private_folder(states)
    told = ToldSets(StateStore(states / _FOLDER), name)
    every = told.admit(examples, contents)
    unseen = [example for example in every if example.path in paths]
    admitted = told.admit(unseen, contents)
    return every, admitted, len(every) < len(examples) or 0 < len(admitted) < len(unseen)


def _hash_rows(examples: Sequence[Example]) -> Contents:
    """The path of an example of `load` names its content."""
    return {example.path: xxhash.xxh3_64_intdigest(example.path.encode()) for example in examples}


def _hold_out(own: OwnData, examples: Sequence[Example]) -> OwnData:
    part = copy.copy(own)
    part.train, part.test = [], [example._replace(held_out=True) for example in examples]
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
