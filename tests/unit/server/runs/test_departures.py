"""A run whose workers are sent away waits, and goes on with fewer only where its other options allow that."""

import asyncio
from functools import partial

import numpy as np
import pytest

from neurofed.api.options import run_spec
from neurofed.errors import ConfigError, NotEnoughWorkersError, UnfinishedModelError
from neurofed.options import spec
from neurofed.v1 import monitor_pb2 as m
from server.aggregation import rule
from server.fleet.service import FleetService
from server.fleet.workers import Worker
from server.runs.departures import list_departed
from server.runs.needed_workers import require_min_workers
from server.runs.waiting import WaitPolicy

TOO_FEW = NotEnoughWorkersError("too few")


def is_refused(call) -> bool:
    try:
        call()
    except ConfigError:
        return True
    return False


@pytest.mark.parametrize("strategy", spec.STRATEGIES)
def test_fewer_workers_are_refused_exactly_if_the_rule_cannot_aggregate_them(strategy):
    run, model = run_spec(workers=12, strategy=strategy), {"weight": np.zeros(2, np.float32)}
    for workers in range(1, 13):
        can_aggregate = not is_refused(partial(rule(strategy).init, model, workers, {}))
        assert is_refused(partial(require_min_workers, run, workers)) != can_aggregate, workers


@pytest.mark.parametrize(
    ("privacy", "fewest"), [("none", 1), ("dp", 1), ("dp-adaptive", 1), ("secure-aggregation", 5), ("dp-examples", 5)]
)
def test_privacy_keeps_its_threshold(privacy, fewest):
    run = run_spec("image-classification", workers=6, data="own", settings={"workload.classes": "a,b"})
    run.privacy = privacy
    run.privacy_settings.update({"epsilon": "3"} if privacy.startswith("dp") else {})
    require_min_workers(run, fewest)
    if fewest > 1:
        with pytest.raises(ConfigError, match=f"--privacy {privacy} needs at least {fewest}"):
            require_min_workers(run, fewest - 1)


@pytest.mark.parametrize(("options", "min_workers"), [({}, 6), ({}, -1), ({"updates": 2}, 3), ({"buffer": 2}, 3)])
def test_a_resume_has_the_limits_of_a_submission(options, min_workers):
    with pytest.raises(ConfigError, match="min-workers"):
        require_min_workers(run_spec(workers=5, **options), min_workers)


def four_of_five(departed, **options):
    run = run_spec(workers=5, **options)
    workers = [Worker(name, 0, None) for name in "abcd"]
    return WaitPolicy(run, lambda: workers, departed=lambda _: departed), m.Snapshot(spec=run, parameters=1)


@pytest.mark.parametrize(
    "options",
    [{"min_workers": 5}, {"strategy": "krum"}, {"privacy": "secure-aggregation", "settings": {"privacy.threshold": 5}}],
)
@pytest.mark.parametrize(("departed", "wait"), [(["e"], m.RunPaused(until_workers=5)), ([], None)])
def test_only_a_worker_that_was_sent_away_makes_a_run_wait(options, departed, wait):
    policy, snapshot = four_of_five(departed, **options)
    assert policy.plan_wait_for_workers(snapshot) == policy.plan_wait_after_departure(snapshot, TOO_FEW) == wait


def test_with_enough_workers_only_a_head_refit_or_a_start_waits_for_more():
    policy, snapshot = four_of_five(["e"])
    assert policy.plan_wait_for_workers(snapshot) is policy.plan_wait_after_departure(snapshot, TOO_FEW) is None
    assert policy.plan_wait_after_departure(snapshot, UnfinishedModelError("no refit")).until_workers == 5
    snapshot.parameters = 0
    assert policy.plan_wait_after_departure(snapshot, TOO_FEW).until_workers == 5


def test_an_earlier_removal_is_no_departure_from_a_new_run():
    async def list_after_removal(**run):
        fleet = FleetService()
        fleet.remove("old")
        return list_departed(m.Snapshot(**run), fleet)

    runs = [{"started_unix_s": 1e12}, {"parameters": 1}, {}, {"parameters": 1, "workers": [{"name": "old"}]}]
    assert [asyncio.run(list_after_removal(**run)) for run in runs] == [set(), set(), {"old"}, {"old"}]
