"""One secure sum over a Flower `Grid`: the messages of the steps in `server.privacy.secagg`.

Before their task, workers exchange keys and letters through the aggregator. After it they send shares, so that the
aggregator can remove the masks from the sum.
"""

from __future__ import annotations

import secrets
from collections.abc import Iterable, Mapping
from typing import Any

from flwr.app import ConfigRecord, Message, MessageType, RecordDict

from neurofed import flower
from neurofed.errors import UpdateError
from neurofed.secagg import messages, short_words
from neurofed.secagg.keystream import Words
from neurofed.secagg.messages import Keys, Shares
from neurofed.secagg.shamir import SHARE_BYTES
from neurofed.transport.record_names import CONFIG
from neurofed.transport.tensors import Array
from server.privacy.secagg import MaskedSum
from server.rounds.worker_pool import ReplyHandler, WorkerPool


class SecAggSession:
    """Adds the masked vectors of some workers. Its methods are called in their order.

    They raise `NotEnoughWorkersError` if fewer workers than the threshold are left.

    Args:
        pool: the workers.
        round_number: the round.
        threshold: the result of `server.privacy.secagg.compute_threshold`.
        size: number of elements of a vector.
        failures: gets the reasons why workers have failed, for the message if too few are left.
    """

    def __init__(self, pool: WorkerPool, round_number: int, threshold: int, size: int, failures: list[str]) -> None:
        self._pool = pool
        self._round_number = round_number
        self._threshold = threshold
        self._failures = failures
        self._session = round_number.to_bytes(8) + secrets.token_bytes(16)
        self._sum = MaskedSum(threshold, self._session, size, failures)
        self._word_bytes = 0
        """The bytes of a short word; 0 for whole words."""
        self.trusting_nodes: set[int] = set()
        """Those with `--trust-aggregator`, once they have sent their keys."""

    def exchange_keys(self, nodes: Iterable[int]) -> dict[int, dict[str, bytes]]:
        """Exchange keys and letters. Returns the entries of a masked task, for each node that is left."""
        self._query(messages.KEYS, nodes, {messages.THRESHOLD: self._threshold}, self._add_keys)
        roster = self._sum.finish_keys()
        table = messages.pack({node_id: keys.to_bytes() for node_id, keys in roster.items()})
        self._query(messages.LETTERS, roster, {messages.ROSTER: table}, self._add_letters)
        return {
            node_id: {messages.SESSION: self._session, messages.LETTERS: messages.pack(letters)}
            for node_id, letters in self._sum.finish_letters().items()
        }

    def shorten(self, word_bytes: int) -> dict[str, bytes]:
        """Expect `short_words` of this size. Returns the task's entries."""
        self._word_bytes = word_bytes
        return {short_words.ENTRIES[word_bytes]: b""}

    def add(self, reply: Message) -> bool:
        """Add the masked vector of a reply. Returns False if it has none."""
        return self._pool.accept(self._round_number, reply, self._add_masked, self._failures)

    def finish_vectors(self) -> list[int]:
        """The nodes whose vectors are in the sum."""
        return self._sum.finish_vectors()

    def unmask(self, arrived: list[int]) -> Words:
        """The sum of these nodes. Raises `UpdateError` if a worker has sent wrong shares."""
        table = messages.pack(dict.fromkeys(arrived, b""))
        self._query(messages.SHARES, arrived, {messages.ARRIVED: table}, self._add_shares)
        total = self._sum.unmask()
        return short_words.extend_sign(total, self._word_bytes) if self._word_bytes else total

    def _query(self, step: str, nodes: Iterable[int], entries: Mapping[str, Any], handle: ReplyHandler) -> None:
        """Send a step of the protocol to workers, and pass each reply to `handle`."""
        pool = self._pool
        config = {"server-round": self._round_number, messages.SESSION: self._session, **entries}
        kind = f"{MessageType.QUERY}.{step}"
        group = str(self._round_number)
        ttl_s = pool.assigner.ttl_s
        queries = [
            Message(RecordDict({CONFIG: ConfigRecord(config)}), node, kind, group_id=group, ttl=ttl_s) for node in nodes
        ]
        for reply in pool.grid.send_and_receive(queries, timeout=pool.timeout_s):
            pool.accept(self._round_number, reply, handle, self._failures)

    def _add_keys(self, node_id: int, records: RecordDict) -> None:
        self._sum.add_keys(node_id, Keys.from_bytes(_read_bytes(records, messages.KEYS)))
        if any(messages.TRUSTS in record for record in flower.config_records(records).values()):
            self.trusting_nodes.add(node_id)

    def _add_letters(self, node_id: int, records: RecordDict) -> None:
        self._sum.add_letters(node_id, messages.unpack(_read_bytes(records, messages.LETTERS), messages.SEALED_BYTES))

    def _add_masked(self, node_id: int, records: RecordDict) -> None:
        vector = read_vector(records, messages.MASKED)
        self._sum.add_vector(node_id, short_words.unpack(vector, self._word_bytes) if self._word_bytes else vector)

    def _add_shares(self, node_id: int, records: RecordDict) -> None:
        seeds = _read_bytes(records, messages.SHARES)
        keys = _read_bytes(records, messages.KEY_SHARES)
        self._sum.add_shares(node_id, Shares(messages.unpack(seeds, SHARE_BYTES), messages.unpack(keys, SHARE_BYTES)))


def read_vector(records: RecordDict, name: str) -> Array:
    """The array of a reply. Raises `UpdateError` if it has others than the one with this name."""
    arrays = [flower.to_numpy(record) for record in flower.array_records(records).values()]
    if [list(tensor) for tensor in arrays] != [[name]]:
        raise UpdateError(f"the reply must have only the array {name!r}, not {list(map(sorted, arrays))}")
    return arrays[0][name]


def _read_bytes(records: RecordDict, name: str) -> bytes:
    found = [record.get(name) for record in flower.config_records(records).values()]
    if len(found) != 1 or not isinstance(found[0], bytes):
        raise UpdateError(f"the reply needs exactly one configuration record, with the bytes {name!r}")
    return found[0]
