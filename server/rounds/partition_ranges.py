"""Numbers the partitions over a tree of aggregators, as a single aggregator would.

Each worker of an aggregator has a *slot* (see `scheduling`). A plain worker's slot is one partition. A relay's slot is
a range, with a partition for each worker below it. The ranges follow each other in the order of the slots. Without
relays, slot and partition are the same number.
"""

from __future__ import annotations

import itertools
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from flwr.app import ConfigRecord, Message, RecordDict
from flwr.serverapp import Grid

from neurofed import flower
from neurofed.errors import DataError
from neurofed.options import spec
from neurofed.transport.record_names import CONFIG, PLANNED_WORKERS, RELAY_SIZE, RELAY_SIZE_QUERY
from server.aggregation.tree import TREE
from server.rounds.grid import FleetGrid
from server.rounds.scheduling import FixedPartitions, GrowingPartitions

RELAY_SIZES_KEY: Final = "relay-sizes"
"""The entry of a checkpoint that has `RelaySizes.by_name`."""
_UNKNOWN: Final = 0
_MAX_SIZE: Final = 1_000_000


@dataclass(frozen=True, slots=True)
class PartitionRanges:
    """The partitions of an aggregator's slots.

    Attributes:
        starts: the first partition of each slot, and the end of the last one.
        total: the number of partitions in the whole tree.
        relay_slots: the slots of relays.
        planned_workers: see `PLANNED_WORKERS`. It is 0 except at the top of such a tree, because relays pass it on.
    """

    starts: Sequence[int]
    total: int
    relay_slots: frozenset[int]
    planned_workers: int = 0

    @property
    def count(self) -> int:
        """The number of partitions at and below this aggregator."""
        return self.starts[-1] - self.starts[0]

    def describe(self, slot: int) -> dict[str, int]:
        """The entries of a task for the worker in a slot."""
        start, end = self.starts[slot : slot + 2]
        size = {RELAY_SIZE: end - start} if slot in self.relay_slots else {}
        planned = {PLANNED_WORKERS: self.planned_workers} if self.planned_workers else {}
        return {"partition-id": start, "num-partitions": self.total, **size, **planned}


class RelaySizes:
    """Asks each relay of a run once how many workers it has, with those of lower relays.

    Attributes:
        by_name: the size of each relay; 0 until it has answered. A resumed run restores it from its checkpoint.
    """

    def __init__(self) -> None:
        self.by_name: dict[str, int] = {}
        self._asked_rounds: dict[str, int] = {}

    def ask(self, grid: Grid, config: Mapping[str, Any], round_number: int, ttl_s: float) -> None:
        """Ask the relays of unknown size. A relay waits for its workers first, so it is asked once a round at most."""
        if config.get("strategy") != TREE.name or not isinstance(grid, FleetGrid):  # relays refuse other strategies
            return
        relays = grid.list_relays()
        due = {name for name in relays if not self.by_name.get(name) and self._asked_rounds.get(name) != round_number}
        names = {node.node_id: node.name for node in grid.get_nodes() if node.name in due} if due else {}
        if not names:
            return
        self.by_name |= dict.fromkeys(names.values(), _UNKNOWN)
        self._asked_rounds |= dict.fromkeys(names.values(), round_number)
        records = RecordDict({CONFIG: ConfigRecord({**config, "server-round": round_number})})
        tasks = [Message(records, node, RELAY_SIZE_QUERY, group_id="0", ttl=ttl_s) for node in names]
        for reply in grid.send_and_receive(tasks, timeout=spec.get_round_timeout_s(spec.from_run_config(config))):
            self.by_name[names[reply.metadata.src_node_id]] = _read_size(reply)


def number_partitions(
    slots: FixedPartitions | GrowingPartitions, sizes: Mapping[str, int], config: Mapping[str, Any]
) -> PartitionRanges:
    """The ranges of an aggregator's slots.

    A free slot, and that of a relay which has not answered, are as large as the largest relay. So a late relay of the
    usual size changes no other worker's data.

    Args:
        slots: the slot of each worker.
        sizes: as `RelaySizes.by_name`.
        config: the configuration of the tasks. At a relay, it is that of the relay's own task, and so has its range.

    Raises:
        DataError: if this relay's workers would train on another relay's partitions, or leave some of their own out.
    """
    usual = max([1, *sizes.values()])
    widths = [usual] * slots.count
    for name, slot in slots.by_worker.items():
        widths[slot] = sizes.get(name, 1) or usual
    starts = list(itertools.accumulate(widths, initial=int(config.get("partition-id", 0))))
    given = config.get(RELAY_SIZE, sum(widths))
    if given != sum(widths) and isinstance(slots, FixedPartitions):  # on local data, the numbers are only seeds
        raise DataError(
            f"this relay has {sum(widths)} workers, but the run has {given} partitions for it: start it with the "
            "--workers that it had when the run began, or start a new run"
        )
    relay_slots = frozenset(slots.by_worker[name] for name in sizes if name in slots.by_worker)
    total = max(starts[-1], int(config.get("num-partitions", 0)))
    planned_workers = 0
    if relay_slots and isinstance(slots, GrowingPartitions) and "partition-id" not in config:
        planned_slots = int(config.get("workers", slots.count))
        planned_workers = sum(widths[:planned_slots]) + usual * max(0, planned_slots - slots.count)
    return PartitionRanges(starts, total, relay_slots, planned_workers)


def create_size_reply(size: int) -> RecordDict:
    """A relay's answer to `RelaySizes.ask`."""
    return RecordDict({CONFIG: ConfigRecord({RELAY_SIZE: size})})


def _read_size(reply: Message) -> int:
    if reply.has_error():
        return _UNKNOWN
    size = flower.config_records(reply.content).get(CONFIG, ConfigRecord()).get(RELAY_SIZE)
    return size if type(size) is int and 0 < size <= _MAX_SIZE else _UNKNOWN
