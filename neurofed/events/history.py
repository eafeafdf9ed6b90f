"""A run's snapshot with little memory: old rounds are compressed.

A round of twenty workers takes about 9 KiB as protocol buffers, and a tenth of that compressed. `snapshot` returns all
rounds. Only `neurofed.events.fold` decides what an event changes.
"""

from __future__ import annotations

import zlib
from bisect import bisect_left
from collections.abc import Iterable
from typing import Final, NamedTuple

from neurofed.events.fold import fold
from neurofed.events.summary import energy_j, reduce_known
from neurofed.v1.monitor_pb2 import Event, Snapshot

_LIVE_ROUNDS: Final = 8
"""Number of uncompressed rounds. Up to as many more wait to be compressed together, which saves more memory."""
_COMPACT_EVENTS: Final = 2_000
"""A protocol buffer frees overwritten values only when the whole message is freed. Progress is overwritten several
times a second for each worker, so the uncompressed rounds are copied after this many events."""


class _CompressedRounds(NamedTuple):
    last_round: int
    packed: bytes
    energy_j: float | None
    checkpointed: bool


class SnapshotHistory:
    """The fold of a run's events so far, always equal to `fold_all`. Not safe for threads."""

    def __init__(self) -> None:
        self._live = Snapshot()
        self._blocks: list[_CompressedRounds] = []

    @property
    def newest(self) -> Snapshot:
        """The current snapshot with its last rounds only. Read it before the next event, which changes it."""
        return self._live

    @property
    def packed_bytes(self) -> int:
        """Size of the compressed rounds."""
        return sum(len(block.packed) for block in self._blocks)

    @property
    def energy_j(self) -> float | None:
        """The modelled energy of all workers in all rounds; None if no worker reported energy."""
        return reduce_known(sum, (*(block.energy_j for block in self._blocks), energy_j(self._live.rounds)))

    def fold(self, event: Event) -> None:
        """Update the snapshot with the next event."""
        first = self._find_first_changed_block(event)
        if first < len(self._blocks):
            self._live = self._join_blocks(self._blocks[first:])
            del self._blocks[first:]
        fold(self._live, event)
        full = len(self._live.rounds) > 2 * _LIVE_ROUNDS
        while len(self._live.rounds) > 2 * _LIVE_ROUNDS:
            self._pack()
        if full or event.seq % _COMPACT_EVENTS == 0:
            self._compact()

    def snapshot(self) -> Snapshot:
        """A copy of the current snapshot with all rounds."""
        return self._join_blocks(self._blocks)

    def _join_blocks(self, blocks: Iterable[_CompressedRounds]) -> Snapshot:
        """A copy of the uncompressed part, after the rounds of the given blocks."""
        whole = Snapshot()
        for block in blocks:  # merging serialised messages appends their repeated fields
            whole.MergeFromString(zlib.decompress(block.packed))
        whole.MergeFrom(self._live)
        return whole

    def _find_first_changed_block(self, event: Event) -> int:
        """Index of the first block that an event may change; the number of blocks if it changes none."""
        kind = event.WhichOneof("payload")
        if kind is None or event.seq <= self._live.seq:
            return len(self._blocks)
        if kind == "run_started":
            return next((n for n, block in enumerate(self._blocks) if not block.checkpointed), len(self._blocks))
        round_number = getattr(getattr(event, kind), "round", None)
        if round_number is None:
            return len(self._blocks)
        return bisect_left(self._blocks, round_number, key=lambda block: block.last_round)

    def _pack(self) -> None:
        rounds = self._live.rounds[:_LIVE_ROUNDS]
        packed = zlib.compress(Snapshot(rounds=rounds).SerializeToString())
        self._blocks.append(
            _CompressedRounds(rounds[-1].round, packed, energy_j(rounds), all(v.checkpointed for v in rounds))
        )
        del self._live.rounds[:_LIVE_ROUNDS]

    def _compact(self) -> None:
        copy = Snapshot()
        copy.CopyFrom(self._live)
        self._live = copy
