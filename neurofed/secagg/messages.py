"""Messages between workers and aggregator, as values and as bytes of fixed length."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from neurofed.errors import UpdateError
from neurofed.secagg.keys import PUBLIC_KEY_BYTES, TAG_BYTES
from neurofed.secagg.shamir import SHARE_BYTES

Table = Mapping[int, bytes]
"""Bytes by the number of the worker that sent them or gets them."""

KEYS, LETTERS, SHARES = "secagg_keys", "secagg_letters", "secagg_shares"
"""Requests to a worker, as actions of Flower's queries, which need underscores. The answer has the same name."""
SESSION, THRESHOLD, ROSTER, ARRIVED = "secagg_session", "secagg_threshold", "secagg_roster", "secagg_arrived"
"""Data in the requests. A training task with a session and `LETTERS` requests a masked update."""
LARGE = "secagg_large"
"""In a training task, the names of the large tensors of `neurofed.secagg.fixed_point`, with a zero between them."""
SHORT, SHORTEST = "secagg_short", "secagg_shortest"
"""In a task of sums: the vector is wanted as `neurofed.secagg.short_words` of 48 or of 40 bits."""
KEY_SHARES = "secagg_key_shares"
"""Shares of masking keys. `SHARES` has the shares of seeds."""
TRUSTS = "trusts"
"""Entry beside a worker's keys if it has `--trust-aggregator`. Only the worker's own option decides what it sends."""
MASKED = "masked"
"""Name of the vector in a masked update, and of its record."""
RESTARTED = "secure aggregation: this worker has no keys for the round, because it restarted"
"""The error of a worker that can take part in the next session."""
TOO_LARGE = "secure aggregation: this worker's sums need 64 bits, so they are requested again"
"""The error of a worker that can take part in a session without short words."""
MIN_WORKERS = 3
"""With two workers, each could compute the other's vector from the sum."""

DIGEST_BYTES = 32
KEYS_BYTES = 2 * PUBLIC_KEY_BYTES + DIGEST_BYTES
LETTER_BYTES = 2 * SHARE_BYTES
SEALED_BYTES = LETTER_BYTES + TAG_BYTES
_WORKER_NUMBER_BYTES = 8


@dataclass(frozen=True, slots=True)
class Keys:
    """The public data of a worker for the others.

    Attributes:
        sealing: the public key to encrypt letters to it.
        masking: the public key of its masks.
        commitment: SHA-256 of the seed of its own mask.
    """

    sealing: bytes
    masking: bytes
    commitment: bytes

    def to_bytes(self) -> bytes:
        """The bytes to send."""
        return self.sealing + self.masking + self.commitment

    @classmethod
    def from_bytes(cls, data: bytes) -> Keys:
        """The inverse of `to_bytes`.

        Raises:
            UpdateError: if the length is wrong.
        """
        _require_length("keys", data, KEYS_BYTES)
        return cls(data[:PUBLIC_KEY_BYTES], data[PUBLIC_KEY_BYTES : 2 * PUBLIC_KEY_BYTES], data[2 * PUBLIC_KEY_BYTES :])


@dataclass(frozen=True, slots=True)
class Shares:
    """The shares that a worker sends to the aggregator at the end of a round.

    Attributes:
        seeds: its shares of the seeds of workers whose updates arrived.
        keys: its shares of the masking keys of the others.
    """

    seeds: Table
    keys: Table


def pack_letter(key_share: bytes, seed_share: bytes) -> bytes:
    """The letter of one worker to another, before encryption."""
    return key_share + seed_share


def read_letter(letter: bytes) -> tuple[bytes, bytes]:
    """Split a letter into the share of the masking key and the share of the seed.

    Raises:
        UpdateError: if the length is wrong.
    """
    _require_length("letter", letter, LETTER_BYTES)
    return letter[:SHARE_BYTES], letter[SHARE_BYTES:]


def pack(table: Table) -> bytes:
    """A table as bytes, in the order of the workers' numbers."""
    return b"".join(
        worker_number.to_bytes(_WORKER_NUMBER_BYTES) + table[worker_number] for worker_number in sorted(table)
    )


def unpack(data: bytes, entry_bytes: int) -> dict[int, bytes]:
    """The inverse of `pack`, for entries of the same length.

    Raises:
        UpdateError: if the length is wrong, or a worker occurs twice.
    """
    step = _WORKER_NUMBER_BYTES + entry_bytes
    rows = [data[start : start + step] for start in range(0, len(data), step)]
    table = {int.from_bytes(row[:_WORKER_NUMBER_BYTES]): row[_WORKER_NUMBER_BYTES:] for row in rows}
    if len(data) % step or len(table) != len(rows):
        raise UpdateError(
            f"secure aggregation: a table of {len(data)} bytes is malformed: it must have {step} bytes for each "
            "worker, and no worker twice"
        )
    return table


def _require_length(description: str, data: bytes, expected: int) -> None:
    if len(data) != expected:
        raise UpdateError(f"secure aggregation: expected {description} of {expected} bytes, got {len(data)}")
