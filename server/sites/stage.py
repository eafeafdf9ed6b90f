"""The stage that lets the workers compare their labels with the run's model, and meter its predictions."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import Final

from google.protobuf.message import DecodeError

from neurofed.events.summary import one_line
from neurofed.options.model_choice import split_model_choice
from neurofed.options.spec import get_round_timeout_s
from neurofed.options.standing import is_standing
from neurofed.report.step import find_chip_name
from neurofed.transport import site_records
from neurofed.transport.record_names import AT_SITES, COMPARED
from neurofed.transport.site_records import ModelOrigin, format_origins
from neurofed.v1.monitor_pb2 import LabelsChecked, PredictionsCounted, Snapshot
from server.rounds.evaluation import GlobalModel
from server.rounds.stages import KeptModelStage, StageContext
from server.sites.asking import SiteAnswers, read_answers
from server.sites.rows import read_exchanged

_MAX_LAYERS: Final = 1000
_MAX_EXAMPLES: Final = 1 << 40
_MAX_FIGURE: Final = 1e100


class SiteCheck(KeptModelStage):
    """Asks the workers at the end of a run. Under `--privacy`, nothing about training examples may leave them.

    A continual run does not ask, because each cycle would cost a board one more pass over all its examples.

    Args:
        context: the run.
        classes: the names of its model's outputs.
        read_snapshot: shows the workers' chip.
    """

    def __init__(self, context: StageContext, classes: Sequence[str], read_snapshot: Callable[[], Snapshot]) -> None:
        super().__init__(context)
        self._classes, self._read_snapshot = classes, read_snapshot

    def examine(self, model: GlobalModel, round_number: int) -> None:
        run, scorer = self._context.run, self._context.scorer
        is_counted = run.trace and not scorer.evaluator.has_test_data
        if run.privacy not in ("", "none") or is_standing(run) or not (self._classes or is_counted):
            return
        origin = ModelOrigin("", self._read_snapshot().started_unix_s, split_model_choice(run.initial)[0], None)
        entries = {
            COMPARED: "0",
            site_records.ORIGINS: format_origins([origin]),
            site_records.TIMEOUT: get_round_timeout_s(run),
            **({site_records.COUNTS_OPERATIONS: True} if is_counted else {}),
        }
        answers: SiteAnswers = {}
        for worker, records in scorer.ask_workers(round_number, model, AT_SITES, entries):
            answers |= read_answers(worker, records)
        answers = {site: answers[site] for site in sorted(answers) if site_records.CAUSE not in answers[site]}
        if self._classes and answers:
            found = filter(None, (read_exchanged(site, answer, self._classes) for site, answer in answers.items()))
            self._context.emit(LabelsChecked(round=model.round_number, sites=len(answers), exchanged=found))
        if counts := _read_counts(answers):
            total = combine_counts(counts)
            total.round, total.chip = model.round_number, find_chip_name(self._read_snapshot())
            self._context.emit(total)


def combine_counts(counts: Sequence[PredictionsCounted]) -> PredictionsCounted:
    """The mean prediction over the examples of all sites. A figure that one site lacks is absent."""
    total = PredictionsCounted(examples=sum(one.examples for one in counts))
    present = [dict(one.ListFields()) for one in counts]
    for field in PredictionsCounted.DESCRIPTOR.fields:
        values = [getattr(one, field.name) for one in counts]
        if field.name.endswith("_layers"):
            names = dict.fromkeys(one_line(name, 200) for of_site in values for name in of_site)
            getattr(total, field.name).extend(list(names)[:_MAX_LAYERS])
        elif field.type == field.TYPE_DOUBLE and all(not field.has_presence or field in one for one in present):
            weighted = math.fsum(one.examples * value for one, value in zip(counts, values, strict=True))
            setattr(total, field.name, weighted / total.examples)
    return total


def _read_counts(answers: SiteAnswers) -> list[PredictionsCounted]:
    """Those on unseen examples, if any site has some. Impossible ones are left out."""
    unseen = [answer for answer in answers.values() if not answer.get(site_records.AGREEMENT)]
    counts = []
    for answer in unseen or answers.values():
        try:
            counted = PredictionsCounted.FromString(answer.get(site_records.PREDICTIONS, b""))
        except (DecodeError, TypeError):
            continue
        figures = (value for _, value in counted.ListFields() if isinstance(value, float))
        if 0 < counted.examples < _MAX_EXAMPLES and all(0 <= value < _MAX_FIGURE for value in figures):
            counts.append(counted)
    return counts
