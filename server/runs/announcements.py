"""Foresees, from a run's options and the workers' offers, that it will lack workers, a score or a round of sums."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

from neurofed.options.compatibility import find_last_sums_obstacle, find_sums_obstacle, protects_examples
from neurofed.report.refused import REFUSED_WORKERS, describe_refused
from neurofed.report.unscored import NO_SCORE, explain_missing_score
from neurofed.secagg.messages import MIN_WORKERS
from neurofed.v1.control_pb2 import Announcement, RunSpec
from neurofed.v1.fleet_pb2 import DataOffer, RefusedWorker
from server.aggregation.tree import TREE
from server.own_data import DataOwner, Participants, combine_held_out, expects_no_score, takes_classes
from workloads import registry
from workloads.traits import describe_settings

NO_SUMS = "no-sums"


def list_announcements(run: RunSpec, workers: Iterable[DataOwner], *, has_test_data: bool) -> list[Announcement]:
    """What a new run will lack with these workers, each with its remedy. Raises `ConfigError` for a wrong setting."""
    settings = registry.resolve_settings(run)
    offers = list(Participants.from_settings(run.data, settings).select_offers(workers).values())
    announcements = []
    if not has_test_data and expects_no_score(run, combine_held_out(offers, run.workers)):
        text = explain_missing_score(run)
        announcements.append(Announcement(kind=NO_SCORE, title="The run will have no score", text=text))
    if text := _describe_missing_sums(run, settings, offers):
        announcements.append(Announcement(kind=NO_SUMS, title="The run will have no head refit", text=text))
    return announcements


def announce_refused(workers: Sequence[RefusedWorker]) -> list[Announcement]:
    """An announcement if workers that may have the run's data cannot join because of their version."""
    if not workers:
        return []
    return [Announcement(kind=REFUSED_WORKERS, title="The run will lack workers", text=describe_refused(workers))]


def _describe_missing_sums(run: RunSpec, settings: object, offers: Collection[DataOffer]) -> str:
    traits = describe_settings(settings)
    if traits.starts_with_sums and not (run.initial or protects_examples(run)):
        obstacle = find_sums_obstacle(run)
        effect = "its head starts from random weights" if takes_classes(settings) else "it may fail, or learn less"
    elif traits.last_sums:
        obstacle = find_last_sums_obstacle(run)
        effect = "it learns less if its workers have different classes"
    else:
        return ""
    outcome = f"run gets no head refit, so {effect}"
    if obstacle:
        return f"The {outcome}: {obstacle}. To get the refit, leave out that option."
    if run.workers >= MIN_WORKERS or run.strategy == TREE.name:  # each relay has workers of its own
        return ""
    trusts = [offer.trusts_aggregator for offer in offers if offer.HasField("trusts_aggregator")]
    remedy = (
        f"Use at least {MIN_WORKERS} workers, or start each with --trust-aggregator, which reveals its feature "
        "statistics."
    )
    if not all(trusts) and sum(trusts) < run.workers:
        return f"The {outcome}. {remedy}"
    if not all(trusts) or len(trusts) < run.workers:
        return f"Unless its workers trust the aggregator, the {outcome}. {remedy}"
    return ""
