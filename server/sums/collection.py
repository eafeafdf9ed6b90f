"""Collects the totals of one step of a round of sums.

One worker's sums reveal more than an update, so they are always masked, whatever the run's `--privacy`. They bypass
the aggregation rule, the codec and the selection of workers.
"""

from __future__ import annotations

import contextlib
import itertools
import math
from collections.abc import Container, Iterable, Mapping
from dataclasses import replace
from typing import Any, Final, NamedTuple

import numpy as np
from flwr.app import ConfigRecord, Error, Message, RecordDict

from neurofed import flower
from neurofed.errors import NotEnoughWorkersError, UpdateError
from neurofed.events.preparation import join_names
from neurofed.events.summary import one_line
from neurofed.secagg import messages
from neurofed.secagg.messages import MIN_WORKERS
from neurofed.transport.record_names import (
    CONFIG,
    MODEL_BYTES,
    REFIT_COST,
    SUMS,
    SUMS_QUERY,
    SUMS_REPEATED,
    SUMS_SIZE,
    SUMS_STEP,
)
from neurofed.transport.tensors import Array
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.monitor_pb2 import RefitCostReceived
from server.fleet.workers import WORKER_NAME
from server.privacy import SecAggSettings, resolve_protection
from server.privacy.secagg import compute_threshold
from server.privacy.secagg_session import SecAggSession, read_vector
from server.rounds.grid import LATE, FleetGrid
from server.rounds.worker_pool import ReplyHandler, WorkerPool

MAX_GROUP: Final = 20
"""The most workers in one secure sum. A worker computes a mask for each other one, so more workers form groups."""
_ROUND: Final = 0
_MIN_SHORT_SIZE: Final = 100_000
"""From so many sums on, fewer bytes are worth a second attempt if the values are too large for them."""
_MAX_EXAMPLES_IN_40_BITS: Final = 256
"""An example adds up to 2^30 to a sum of products. This leaves one bit in reserve."""
_WORKERS_RECORD: Final = "sums-workers"
"""The record of a relay's reply that has one of these states for each worker."""
_SUMMED, _TRUSTING, _ABSENT = "summed", "trusting", "absent"
_PROTECTED: Final = "sums-protected"
"""Entry of a relay's task: its part of `SumsCollector.protected`, separated by spaces."""
_REPEAT_REASON: Final = (
    "the difference from the earlier totals would reveal its feature statistics, so start the run again"
)


class _Member(NamedTuple):
    """A worker that takes part."""

    name: str
    partition: int
    is_relay: bool


class SumsCollector:
    """Collects the totals of the steps, one after the other. A step asks the workers that were in the previous one.

    Args:
        pool: the workers.
        threshold: that of the run's secure aggregation; 0 if it has none.

    Attributes:
        invited: the names of the workers that were asked in the first step.
        late: the failures so far of the workers that have reached a time limit.
        trusting: the workers that have said so far that they trust the aggregator.
        class_counts: the examples of each class in the totals; empty until `SumsRunner` has read them.
        required: the workers without which no total is unmasked, each with the reason.
        protected: the workers of earlier totals that do not trust. A small total without one would isolate it.
            A worker behind a relay is `RELAY/WORKER`. A relay's own name stands for workers that it has not named.
    """

    def __init__(self, pool: WorkerPool, threshold: int = 0) -> None:
        self._pool = replace(pool, on_error=self._note_error)
        self._threshold = threshold
        nodes, partitions = pool.assigner.assign_partitions(pool.grid)
        fleet = pool.grid if isinstance(pool.grid, FleetGrid) else None
        off_duty, relay_names = (fleet.list_off_duty(), fleet.list_relays()) if fleet else (set(), set())
        self._members = {
            nodes[name]: _Member(name, partition, name in relay_names)
            for name, partition in partitions.items()
            if name not in off_duty
        }
        self.invited = self.contributors
        self._failures: list[str] = []
        self._restarted: set[str] = set()
        self._may_shorten = True
        self.late: list[str] = []
        self.trusting: set[str] = set()
        self.class_counts: dict[str, int] = {}
        self.required: Mapping[str, str] = {}
        self.protected: set[str] = set()
        self._relayed_states: Mapping[str, str] = {}
        self._in_first_step: list[str] = []

    @property
    def contributors(self) -> list[str]:
        """The names of the workers that are in all totals so far."""
        return [member.name for member in self._members.values()]

    @property
    def has_relays(self) -> bool:
        """Whether a relay takes part."""
        return any(member.is_relay for member in self._members.values())

    @property
    def absent(self) -> list[str]:
        """The names of the invited workers that the totals lack."""
        return sorted({*self.invited, *self.absent_behind_relays} - set(self.contributors))

    @property
    def relayed(self) -> dict[str, bool]:
        """The workers behind relays that are in the totals, as `RELAY/WORKER`, and whether each trusts."""
        return {path: state == _TRUSTING for path, state in self._relayed_states.items() if state != _ABSENT}

    @property
    def absent_behind_relays(self) -> set[str]:
        """The workers that a relay knows, but that its totals lack."""
        return {path for path, state in self._relayed_states.items() if state == _ABSENT}

    def _note_error(self, worker: str, error: Error) -> None:
        if error.code == flower.ERROR_LATE:
            self.late.append(one_line(f"{worker}: {error.reason}"))
        elif any(text in (error.reason or "") for text in (messages.RESTARTED, messages.TOO_LARGE)):
            self._restarted.add(worker)  # the texts are constants of the protocol; Flower's engines wrap them

    def collect(self, config: Mapping[str, Any]) -> Array:
        """The totals of the step that `config` names.

        Raises:
            NotEnoughWorkersError: if too few workers are left.
            UpdateError: if a worker has sent wrong shares.
        """
        relays = [node_id for node_id, member in self._members.items() if member.is_relay]
        required = dict(self.required)
        if SUMS_REPEATED in config:
            required |= dict.fromkeys(self._in_first_step, _REPEAT_REASON)
        self._require_workers(required, self._members)
        totals = np.zeros(config[SUMS_SIZE], np.int64)
        summed = []
        relayed_states: dict[str, str] = {}

        def add_relay(node_id: int, records: RecordDict) -> None:
            vector = read_vector(records, SUMS)
            if (vector.dtype, vector.shape) != (totals.dtype, totals.shape):
                raise UpdateError(f"expected {totals.size} sums of 64 bits, got {vector.dtype} {vector.shape}")
            relayed_states.update(_read_states(self._members[node_id].name, records))
            np.add(totals, vector, out=totals)
            summed.append(node_id)

        sessions = self._request_sums(config, dict.fromkeys(relays, add_relay))
        if self._restarted:
            self._may_shorten = False  # there is no third attempt
            sessions = self._request_sums(config, {})  # nothing is unmasked yet, so a second attempt reveals nothing
        arrivals = {}
        for session in sessions:
            try:
                arrivals[session] = session.finish_vectors()
            except NotEnoughWorkersError:
                if len(sessions) == 1 and not relays:
                    raise
        self._require_workers(required, [*summed, *itertools.chain.from_iterable(arrivals.values())])
        for session, arrived in arrivals.items():
            try:
                totals += session.unmask(arrived).view(np.int64)
                summed += arrived
            except NotEnoughWorkersError:
                if len(sessions) == 1 and not relays:
                    raise
        self._require_workers(required, summed)
        self._keep_members(summed)
        if config.get(SUMS_STEP) == 0:
            self._in_first_step = self.contributors
        self._relayed_states = dict(sorted(relayed_states.items()))
        return totals

    def collect_as_relay(self, config: Mapping[str, Any]) -> RecordDict:
        """A relay's reply to the upper aggregator's `collect`. Errors are those of `collect`."""
        config = dict(config)
        if not isinstance(paths := config.pop(_PROTECTED, None), bytes):
            raise UpdateError(f"{_PROTECTED}: expected bytes, got {type(paths).__name__}")
        self.protected = {path.partition("/")[2] for path in paths.decode(errors="replace").split()}
        totals = self.collect(config)
        states: dict[str, Any] = dict.fromkeys(self._pool.assigner.partitions.by_worker, _ABSENT)
        states |= {name: _TRUSTING if name in self.trusting else _SUMMED for name in self.contributors}
        for path, state in self._relayed_states.items():
            states.pop(get_top_name(path), None)
            states[path] = state
        return RecordDict({**create_totals_record(totals), _WORKERS_RECORD: ConfigRecord(states)})

    def _pack_protected(self, relay: int) -> bytes:
        name = self._members[relay].name
        return " ".join(sorted(path for path in self.protected if get_top_name(path) == name)).encode()

    def _request_sums(self, config: Mapping[str, Any], relays: Mapping[int, ReplyHandler]) -> list[SecAggSession]:
        """Exchange the keys of each group, and then let all compute their sums at the same time.

        A relay has no mask. It sends the result of a secure sum among its own workers, which goes to its handler.
        """
        self._restarted.clear()
        nodes = [node_id for node_id, member in self._members.items() if not member.is_relay]
        self._failures = []
        sessions = []
        by_node = dict[int, SecAggSession]()
        entries: dict[int, dict[str, bytes]] = {node: {_PROTECTED: self._pack_protected(node)} for node in relays}
        protects_others = not self.protected.issubset(self.invited)
        for group, threshold in self._form_groups(nodes):
            session = SecAggSession(self._pool, _ROUND, threshold, config[SUMS_SIZE], self._failures)
            with contextlib.suppress(NotEnoughWorkersError):  # `_keep_members` decides whether enough are left
                own_entries = session.exchange_keys(group)
                is_short = self._may_shorten and config[SUMS_SIZE] >= _MIN_SHORT_SIZE
                extra = session.shorten(self._choose_word_bytes(len(group))) if is_short else {}
                entries |= {node_id: own | extra for node_id, own in own_entries.items()}
                by_node |= dict.fromkeys(group, session)
                sessions.append(session)
            self.trusting |= {self._members[node_id].name for node_id in session.trusting_nodes}
            if threshold < MIN_WORKERS and (protects_others or len(session.trusting_nodes) < len(group)):
                raise NotEnoughWorkersError(
                    f"its secure aggregation needs at least {MIN_WORKERS} workers, but has {len(group)}; fewer "
                    "are enough only if all workers in the run's head refits have --trust-aggregator"
                )
        replies = 0
        for reply in self._send(config, entries):
            replies += 1
            if (node_id := reply.metadata.src_node_id) in relays:
                is_added = self._pool.accept(_ROUND, reply, relays[node_id], self._failures)
            else:
                is_added = node_id in by_node and by_node[node_id].add(reply)
            if is_added and REFIT_COST in config:
                self._report_cost(node_id, config[REFIT_COST], reply.content)
        if replies < len(entries):  # Flower's engines give no reply in place of a late one
            self._failures.append(f"{len(entries) - replies} workers: {LATE} {self._pool.timeout_s:g} s")
            self.late.append(self._failures[-1])
        return sessions

    def _report_cost(self, node_id: int, round_number: int, records: RecordDict) -> None:
        """Log the cost of a refit on a worker, or on all workers of a relay."""
        reported = {name: value for record in flower.metric_records(records).values() for name, value in record.items()}
        cost = {name: value for name, value in reported.items() if isinstance(value, float) and 0 <= value < math.inf}
        if cost:
            self._pool.emit(RefitCostReceived(worker=self._members[node_id].name, round=round_number, metrics=cost))

    def _choose_word_bytes(self, workers: int) -> int:
        """A word that is too short costs a second upload, so 40 bits need known and few examples."""
        grid = self._pool.grid
        examples = grid.count_most_examples() if isinstance(grid, FleetGrid) else None
        return 5 if examples and examples * workers <= _MAX_EXAMPLES_IN_40_BITS else 6

    def _form_groups(self, nodes: list[int]) -> list[tuple[list[int], int]]:
        """The workers of each secure sum, and its threshold."""
        if len(nodes) < MIN_WORKERS:
            return [(nodes, len(nodes))] if nodes and not (self.has_relays or self._threshold) else []
        count = 1 if self._threshold else math.ceil(len(nodes) / MAX_GROUP)
        groups = (nodes[first::count] for first in range(count))
        return [(group, max(MIN_WORKERS, self._threshold or compute_threshold(len(group)))) for group in groups]

    def leave_out(self, names: Container[str]) -> None:
        """Do not ask these workers in later steps."""
        self._members = {node_id: member for node_id, member in self._members.items() if member.name not in names}

    def _require_workers(self, required: Mapping[str, str], nodes: Iterable[int]) -> None:
        if missing := sorted(required.keys() - {self._members[node_id].name for node_id in nodes}):
            raise NotEnoughWorkersError(
                f"the feature statistics would lack {join_names(missing)}; {required[missing[0]]}"
            )

    def _send(self, config: Mapping[str, Any], entries: Mapping[int, Mapping[str, bytes]]) -> Iterable[Message]:
        """Send the task to these nodes, by default for the files of round 1. `MODEL_BYTES` allows a large reply."""
        common = {"server-round": 1, **config, MODEL_BYTES: 8 * config[SUMS_SIZE]}
        ranges = self._pool.assigner.find_ranges(self._pool.grid, config, common["server-round"])
        tasks = [
            Message(
                RecordDict({CONFIG: ConfigRecord({**common, **own, **ranges.describe(self._members[node].partition)})}),
                node,
                SUMS_QUERY,
                group_id=str(_ROUND),
                ttl=self._pool.assigner.ttl_s,
            )
            for node, own in entries.items()
        ]
        return self._pool.grid.send_and_receive(tasks, timeout=self._pool.timeout_s) if tasks else ()

    def _keep_members(self, summed: list[int]) -> None:
        if len(summed) <= len(self.invited) // 2:
            reason = f": {self._failures[0]}" if self._failures else ""
            raise NotEnoughWorkersError(f"only {len(summed)} of {len(self.invited)} workers are in the sum{reason}")
        self._members = {node_id: self._members[node_id] for node_id in sorted(summed)}


def create_collector(run: RunSpec, pool: WorkerPool) -> SumsCollector:
    """A collector with the threshold of the run's secure aggregation, if it has one."""
    protection = resolve_protection(run, run.rounds)
    return SumsCollector(pool, protection.threshold if isinstance(protection, SecAggSettings) else 0)


def create_totals_record(totals: Array) -> RecordDict:
    """The totals in a relay's reply."""
    return RecordDict({SUMS: flower.to_record({SUMS: totals})})


def get_top_name(path: str) -> str:
    """The relay of `RELAY/WORKER`. A plain name stays as it is."""
    return path.partition("/")[0]


def _read_states(relay: str, records: RecordDict) -> dict[str, str]:
    """The state of each worker in a relay's reply, by `RELAY/WORKER`. Raises `UpdateError` if one is invalid."""
    states = {}
    for path, state in flower.config_records(records).get(_WORKERS_RECORD, ConfigRecord()).items():
        if state not in (_SUMMED, _TRUSTING, _ABSENT) or not all(map(WORKER_NAME.fullmatch, path.split("/"))):
            raise UpdateError(f"the relay's list of workers has the invalid entry {path!r}: {state!r}")
        states[f"{relay}/{path}"] = str(state)
    return states
