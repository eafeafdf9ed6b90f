"""The simulated time: who answers, when, and what the clock says afterwards."""

import dataclasses
import math

import numpy as np
import pytest
from flwr.app import ConfigRecord, Message, MetricRecord, RecordDict

from neurofed import flower, metrics
from neurofed.errors import NotEnoughWorkersError
from neurofed.simulation.clock import ClockStore, SimulatedClock
from neurofed.simulation.grid import SimulatedGrid
from neurofed.simulation.population import Population

CHIP = "core20_28nm"


class Scripted:
    """Workers that say how long each client's chip took, and nothing else."""

    def __init__(self, chip_s, **numbers):
        self.chip_s, self.numbers, self.played = chip_s, numbers, []

    def run_tasks(self, jobs):
        for job in jobs:
            self.played.append(job.client.index)
            entries = {metrics.NUM_EXAMPLES: 1, metrics.CHIP_S: self.chip_s[job.client.index], **self.numbers}
            yield (
                job,
                RecordDict(
                    {"arrays": flower.to_record({"w": np.zeros(25, np.float32)}), "metrics": MetricRecord(entries)}
                ),
            )

    def close(self):
        pass


def _grid(tmp_path, population, workers, **options):
    flower.set_identity(1, flower.SERVER_NODE_ID)
    return SimulatedGrid(population, workers, ClockStore(tmp_path), SimulatedClock(), **{"min_clients": 1, **options})


def _asked(grid, number=1):
    config = ConfigRecord({"server-round": number})
    return [Message(RecordDict({"config": config}), node_id, "train") for node_id in grid.get_node_ids()]


def _answered(grid, number=1):
    """Client numbers in the order of their answers; those that fail are negative, less one."""
    replies = list(grid.send_and_receive(_asked(grid, number)))
    return [-r.metadata.src_node_id + 1 if r.has_error() else r.metadata.src_node_id - 2 for r in replies]


def test_a_round_takes_as_long_as_its_slowest_client(tmp_path):
    grid = _grid(tmp_path, Population(3, [CHIP], 0), Scripted([2.0, 5.0, 3.0]))
    assert _answered(grid) == [0, 1, 2]
    assert grid.clock.now_s == 5.0
    assert ClockStore(tmp_path).load(1) == grid.clock
    assert ClockStore(tmp_path).load(0) == SimulatedClock()


def test_bytes_take_time_on_the_clients_own_link(tmp_path):
    data = {"clients": [{"link_bytes_per_s": 50.0, "link_pj_per_bit": 3.0}]}
    link = {metrics.LINK_BYTES_PER_S: 1e9, metrics.LINK_PJ_PER_BIT: 1.0}
    grid = _grid(tmp_path, Population(1, [CHIP], 0, data), Scripted([1.0], **link))
    (asked,) = _asked(grid)
    (reply,) = grid.send_and_receive([asked])
    moved_bytes = flower.size_bytes(asked.content) + flower.size_bytes(reply.content)
    assert moved_bytes > 100  # 25 numbers of 4 bytes
    assert grid.clock.now_s == pytest.approx(1.0 + moved_bytes / 50.0)
    assert reply.content["metrics"][metrics.LINK_BYTES_PER_S] == 50.0
    assert reply.content["metrics"][metrics.LINK_PJ_PER_BIT] == 3.0


def test_enough_updates_are_the_first_in_simulated_time(tmp_path):
    grid = _grid(tmp_path, Population(3, [CHIP], 0), Scripted([2.0, 1.0, 9.0]), target_updates=2)
    replies = grid.send_and_receive(_asked(grid))
    first = [next(replies).metadata.src_node_id - 2 for _ in range(2)]
    replies.close()
    assert first == [1, 0]
    assert grid.clock.now_s == 2.0


def test_who_is_later_than_the_deadline_fails_and_the_round_lasts_until_then(tmp_path):
    workers = Scripted([2.0, 5.0], **{metrics.ENERGY_J: 0.25})
    grid = _grid(tmp_path, Population(2, [CHIP], 0), workers, deadline_s=4.0)
    assert _answered(grid) == [0, -2]
    assert (grid.clock.now_s, grid.clock.late, grid.clock.lost_j) == (4.0, 1, 0.25)


def test_who_leaves_before_the_end_fails_when_it_leaves(tmp_path):
    data = {"clients": [{}, {"online": [[0, 3]]}]}
    grid = _grid(tmp_path, Population(2, [CHIP], 0, data), Scripted([2.0, 5.0]))
    assert _answered(grid) == [0, -2]
    assert (grid.clock.now_s, grid.clock.left) == (3.0, 1)


def test_who_drops_out_is_not_played(tmp_path):
    data = {"clients": [{}, {"dropout": 1.0}]}
    workers = Scripted([2.0, 5.0])
    grid = _grid(tmp_path, Population(2, [CHIP], 0, data), workers)
    assert sorted(_answered(grid)) == [-2, 0]
    assert workers.played == [0]
    assert (grid.clock.now_s, grid.clock.dropped) == (2.0, 1)


def test_time_passes_until_enough_clients_are_there(tmp_path):
    data = {"period_s": 100.0, "clients": [{"online": [[10, 50]]}, {"online": [[30, 60]]}, {"online": [[55, 70]]}]}
    grid = _grid(tmp_path, Population(3, [CHIP], 0, data), Scripted([1.0] * 3), min_clients=2)
    grid.await_clients()
    assert [node.name for node in grid.get_nodes()] == ["worker-0", "worker-1"]
    assert (grid.clock.now_s, grid.clock.waited_s) == (30.0, 30.0)
    _answered(grid)
    assert grid.clock.now_s == 31.0


def test_nobody_there_for_ever_ends_the_run(tmp_path):
    data = {"clients": [{"online": [[0, 1]]}]}
    grid = _grid(tmp_path, Population(1, [CHIP], 0, data), Scripted([2.0]))
    grid.clock.now_s = 5.0
    with pytest.raises(NotEnoughWorkersError, match="none will come"):
        grid.await_clients()


def test_numbers_that_make_no_sense_take_no_time(tmp_path):
    grid = _grid(tmp_path, Population(1, [CHIP], 0), Scripted([math.nan]))
    assert _answered(grid) == [0]
    assert grid.clock.now_s == 0.0


def test_scores_take_no_time_and_who_dropped_out_gives_none(tmp_path):
    data = {"clients": [{}, {"dropout": 1.0}, {"online": [[0, 3]]}]}
    workers = Scripted([4.0, 1.0, 1.0])
    grid = _grid(tmp_path, Population(3, [CHIP], 0, data), workers)
    _answered(grid)
    clock = dataclasses.replace(grid.clock)
    config = ConfigRecord({"server-round": 2})
    asked = [Message(RecordDict({"config": config}), n, "evaluate", group_id="1") for n in grid.get_node_ids()]
    assert [message.metadata.dst_node_id for message in asked] == [2, 3], "the third has left by then"
    assert [reply.metadata.src_node_id for reply in grid.send_and_receive(asked)] == [2]
    assert grid.clock == clock
