"""The sums of a standing run follow the boards behind a relay. Each board's sum is a digit of the total."""

import json
from types import SimpleNamespace
from unittest.mock import Mock

import numpy as np
import pytest
from flwr.app import ConfigRecord, Message, RecordDict
from flwr.clientapp import ClientApp
from support.apps import AppGrid

from neurofed import flower
from neurofed.errors import NotEnoughWorkersError
from neurofed.options import spec
from neurofed.options.plan import RunPlan
from neurofed.transport.record_names import CONFIG, POLL_STEP, SUMS, SUMS_QUERY, SUMS_REPEATED, SUMS_SIZE, SUMS_STEP
from server import relay_app
from server.fleet.quarantine import Quarantine
from server.rounds.checkpoint import Checkpoint
from server.sums import collection
from server.sums.head_refit import HeadRefit, describe_first_sums
from worker.privacy.secagg_app import add_secagg_queries, mask_vector

RUN = spec.default_spec()
RUN.strategy, RUN.data, RUN.every_s = "tree", "c", 1
RUN.workload = "image-classification"
RUN.settings.update({"data": "own", "classes": "left,right"})
MODEL = SimpleNamespace(entries={})
BOARD = ClientApp()
add_secagg_queries(BOARD)


@BOARD.query(SUMS)
def add_up(message, context):
    config = message.content[CONFIG]
    value = 0 if config[SUMS_STEP] == POLL_STEP else 10 ** (context.node_id - 2)
    vector = np.full(config[SUMS_SIZE], value, np.uint64)
    return Message(RecordDict(mask_vector(context, config, vector, {})), reply_to=message)


class Level(AppGrid):
    """A relay and its workers. It is itself an app of the level above."""

    def __init__(self, apps, trusting=()):
        super().__init__(apps)
        self.configs.update({node: {"trust-aggregator": True} for node in trusting})
        self.quarantine = Quarantine("run", Mock())
        self.restart()

    def restart(self):
        self.relay = relay_app.Relay(Mock(workers=list, grid=self), 0)

    def list_relays(self):
        return {f"board-{node}" for node, app in self.apps.items() if app is not BOARD}

    def list_off_duty(self):
        return set()

    def __call__(self, message, _context):
        flower.set_identity(1, flower.SERVER_NODE_ID)
        return Message(self.relay.run_task(message.content, "run", SUMS_QUERY), reply_to=message)


class StandingRun:
    """The top aggregator, which restarts before each burst."""

    def __init__(self, top):
        top.relay._begin_run("run", RUN, 0.0)
        self.runner = Mock(run=RUN, pool=top.relay._strategy.create_pool(top), config=spec.to_run_config(RUN))
        collector = collection.create_collector(RUN, self.runner.pool)
        self.add_up(collector, MODEL, 1)
        self.state = describe_first_sums(collector)
        self.round_number = 0
        self.burst()

    def add_up(self, collector, _model, round_number):
        config = {**self.runner.config, "server-round": round_number, SUMS_STEP: 0, SUMS_SIZE: 1}
        (self.total,) = collector.collect(config)

    def burst(self):
        """Returns the total that the model has."""
        self.round_number += 1
        plan = RunPlan(start="sums", sums_in_bursts=True)
        renewal = HeadRefit(Mock(plan=plan, parts=Mock(personal=(), divide=lambda *_: MODEL)), self.runner)
        renewal._sum = self.add_up
        renewal.start_at(Checkpoint(0, {}, json.loads(json.dumps(self.state))))
        renewal.refit_start(MODEL, self.round_number)
        self.state = renewal.state
        return self.total

    @property
    def outcome(self):
        return self.runner.report.call_args.args[0]


@pytest.fixture(autouse=True)
def _use_levels(monkeypatch):
    monkeypatch.setattr(collection, "FleetGrid", Level)
    monkeypatch.setattr(relay_app, "FleetGrid", lambda fleet, *_, **__: fleet.grid)


def create_relay(boards, trusting=()):
    return Level(dict.fromkeys(range(2, 2 + boards), BOARD), trusting)


def create_top(relay, depth=1):
    return Level({9: relay if depth == 1 else create_top(relay, depth - 1)})


@pytest.mark.slow
@pytest.mark.parametrize("depth", [1, 2])
def test_a_board_that_leaves_is_waited_for_once_and_counts_again_when_it_returns(depth):
    relay = create_relay(4)
    run = StandingRun(create_top(relay, depth))
    name = "board-9/" * depth + "board-5"
    assert (run.burst(), run.outcome.unchanged) == (1111, True)
    del relay.apps[5]
    assert run.burst() == 1111
    assert f"the feature statistics would lack {name}" in run.outcome.obstacle
    assert (run.burst(), run.outcome.absent) == (111, [name])
    assert (run.burst(), run.outcome.absent, run.outcome.unchanged) == (111, [name], True)
    relay.apps[5] = BOARD
    assert (run.burst(), run.outcome.absent) == (1111, [])


@pytest.mark.slow
@pytest.mark.parametrize("depth", [1, 2])
@pytest.mark.parametrize(("trusting", "total"), [([2, 3], 111), ([2, 3, 4], 11)])
def test_a_total_of_two_boards_needs_the_trust_of_the_one_that_has_left(depth, trusting, total):
    relay = create_relay(3, trusting)
    run = StandingRun(create_top(relay, depth))
    del relay.apps[4]
    relay.restart()
    assert [run.burst(), run.burst()] == [111, total]
    assert ("at least 3 workers" in run.outcome.obstacle) == (total == 111)


@pytest.mark.slow
def test_a_board_stays_protected_after_totals_without_its_relay():
    relay = create_relay(3, [2, 3])
    run = StandingRun(top := Level({9: relay, 5: BOARD, 6: BOARD, 7: BOARD}))
    del relay.apps[4]
    top.apps[8] = BOARD
    assert [run.burst(), run.burst()] == [1111000, 1111000]


@pytest.mark.parametrize("boards", [{"a\nb": "summed"}, {"a": 1}, {"a/": "summed"}])
def test_an_invalid_list_of_boards_is_refused(boards):
    top = create_top(create_relay(3))
    top.changes[SUMS_QUERY, 9] = lambda records: RecordDict({**records, "sums-workers": ConfigRecord(boards)})
    with pytest.raises(NotEnoughWorkersError, match="invalid"):
        StandingRun(top)


@pytest.mark.slow
@pytest.mark.parametrize("depth", [0, 1, 2])
def test_a_repeated_step_is_opened_only_with_all_boards_of_the_first(depth):
    boards = create_relay(4)
    top = create_top(boards, depth) if depth else boards
    top.relay._begin_run("run", RUN, 0.0)
    collector = collection.create_collector(RUN, top.relay._strategy.create_pool(top))

    def collect(step, **entries):
        return collector.collect(
            {**spec.to_run_config(RUN), "server-round": 1, SUMS_STEP: step, SUMS_SIZE: 1, **entries}
        )

    assert [collect(0), collect(1, **{SUMS_REPEATED: True})] == [1111, 1111]
    boards.fails.add((SUMS_QUERY, 5))
    with pytest.raises(NotEnoughWorkersError):
        collect(2, **{SUMS_REPEATED: True})
