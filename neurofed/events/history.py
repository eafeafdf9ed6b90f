"""A run's snapshot with little memory: old rounds are compressed.

A round of twenty workers takes about 9 KiB as protocol buffers, and a tenth of that compressed. `snapshot` returns all
rounds, of which the older ones may be merged. Only `neurofed.events.fold` decides what an event changes.
"""

from __future__ import annotations

import copy
import zlib
from bisect import bisect_left
from collections.abc import Iterable
from typing import Final, NamedTuple

from neurofed.events.fold import advance
from neurofed.events.merging import is_merge_due
from neurofed.events.summary import energy_j, reduce_known
from neurofed.v1.monitor_pb2 import Event, Snapshot

_LIVE_ROUNDS: Final = 8
"""Number of uncompressed rounds. Up to as many more wait to be compressed together, which saves more memory."""


class _CompressedRounds(NamedTuple):
    last_round: int
    packed: bytes
    energy_j: float | None
    checkpointed: bool


class SnapshotHistory:
    """The fold of a run's events so far, as `advance` makes it from `start`, which it takes over. Not thread-safe."""

    def __init__(self, start: Snapshot | None = None) -> None:
        self._live = start or Snapshot()
        self._blocks: list[_CompressedRounds] = []
        self._pack_old_rounds()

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
        self._live = advance(self._live, event)
        self._pack_old_rounds()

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
        if kind == "model_chosen" or is_merge_due(self._live, event):
            return 0
        if kind == "run_started":
            return next((n for n, block in enumerate(self._blocks) if not block.checkpointed), len(self._blocks))
        round_number = getattr(getattr(event, kind), "round", 0)
        if not round_number and kind != "round_started":  # round 0 is not among the rounds
            return len(self._blocks)
        return bisect_left(self._blocks, round_number, key=lambda block: block.last_round)

    def _pack_old_rounds(self) -> None:
        if len(self._live.rounds) <= 2 * _LIVE_ROUNDS:
            return
        while len(self._live.rounds) > 2 * _LIVE_ROUNDS:
            self._pack()
        self._live = copy.deepcopy(self._live)  # only this frees the packed rounds

    def _pack(self) -> None:
        rounds = self._live.rounds[:_LIVE_ROUNDS]
        packed = zlib.compress(Snapshot(rounds=rounds).SerializeToString())
        self._blocks.append(
            _CompressedRounds(rounds[-1].round, packed, energy_j(rounds), all(v.checkpointed for v in rounds))
        )
        del self._live.rounds[:_LIVE_ROUNDS]
