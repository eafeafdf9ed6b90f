"""The worker's side of secure aggregation in one round. `neurofed.secagg` describes the protocol.

This is a state machine without a network. Each step happens once, in this order: `keys`, `letters`, `mask`, `shares`. A
second request for a step is refused, because two answers together could reveal a secret. A worker that restarts during
a round has lost its secrets, and counts as gone.
"""

from __future__ import annotations

import hashlib
import secrets
from collections.abc import Callable, Collection, Mapping
from typing import Any, Literal

from neurofed.errors import UpdateError
from neurofed.secagg import keys as crypto
from neurofed.secagg import messages, shamir
from neurofed.secagg.keystream import KEY_BYTES, Keystream, Words
from neurofed.secagg.messages import Keys, Shares, Table

Step = Literal["keys", "letters", "mask", "shares", "nothing"]


class MaskedWorker:
    """One worker in one round.

    Args:
        index: the worker's number, which the other workers know.
        threshold: number of shares that together open a secret, and the fewest updates in a sum.
        session: identifies run and round. A letter can only be opened in its own session.
        random_bytes: source of the secrets.
    """

    def __init__(
        self,
        index: int,
        threshold: int,
        session: bytes,
        random_bytes: Callable[[int], bytes] = secrets.token_bytes,
    ) -> None:
        self._index = index
        self.threshold = threshold
        self.session = session
        self._sealing_key = random_bytes(crypto.PUBLIC_KEY_BYTES)
        self._masking_key = random_bytes(crypto.PUBLIC_KEY_BYTES)
        self._seed = random_bytes(KEY_BYTES)
        self._roster: Mapping[int, Keys] = {}
        self._shares: dict[int, tuple[bytes, bytes]] = {}
        self._next: Step = "keys"

    @property
    def state(self) -> dict[str, Any]:
        """All that this worker knows, with its secrets, as values of a Flower `ConfigRecord`."""
        return {
            "index": self._index.to_bytes(8),
            "threshold": self.threshold,
            "session": self.session,
            "secrets": [self._sealing_key, self._masking_key, self._seed],
            "roster": messages.pack({other: keys.to_bytes() for other, keys in self._roster.items()}),
            "shares": messages.pack({other: messages.pack_letter(*pair) for other, pair in self._shares.items()}),
            "next": self._next,
        }

    @classmethod
    def from_state(cls, state: Mapping[str, Any]) -> MaskedWorker:
        """The inverse of `state`."""
        stored = iter(state["secrets"])
        worker = cls(int.from_bytes(state["index"]), state["threshold"], state["session"], lambda _size: next(stored))
        roster = messages.unpack(state["roster"], messages.KEYS_BYTES)
        letters = messages.unpack(state["shares"], messages.LETTER_BYTES)
        worker._roster = {other: Keys.from_bytes(keys) for other, keys in roster.items()}
        worker._shares = {other: messages.read_letter(letter) for other, letter in letters.items()}
        worker._next = state["next"]
        return worker

    @property
    def workers(self) -> int:
        """Number of workers in the round; 0 before the step `letters`."""
        return len(self._roster)

    def keys(self) -> Keys:
        """Step 1: the public keys of this worker, and the digest of its seed, for all other workers.

        Raises:
            UpdateError: if this is not the next step.
        """
        self._advance("keys", "letters")
        return Keys(
            crypto.derive_public_key(self._sealing_key),
            crypto.derive_public_key(self._masking_key),
            hashlib.sha256(self._seed).digest(),
        )

    def letters(self, roster: Mapping[int, Keys]) -> dict[int, bytes]:
        """Step 2: an encrypted letter for each other worker, with its shares of this worker's secrets.

        Args:
            roster: the keys of all workers of the round, by number.

        Raises:
            UpdateError: if there are fewer workers than the threshold, this worker's keys are missing or changed, two
                keys are equal, or this is not the next step.
        """
        self._advance("letters", "mask")
        self._require_threshold(len(roster), "workers")
        own = roster.get(self._index)
        if own is None or own.masking != crypto.derive_public_key(self._masking_key):
            raise UpdateError(f"secure aggregation: the keys of worker {self._index} are missing or were changed")
        public = [key for other in roster.values() for key in (other.sealing, other.masking)]
        if len(set(public)) != len(public):
            raise UpdateError("secure aggregation: a public key appears twice")
        self._roster = roster
        key_shares = shamir.split(self._masking_key, self.threshold, len(roster))
        seed_shares = shamir.split(self._seed, self.threshold, len(roster))
        sealed = {}
        for other, key_share, seed_share in zip(sorted(roster), key_shares, seed_shares, strict=True):
            if other == self._index:
                self._shares[other] = key_share, seed_share
                continue
            letter = messages.pack_letter(key_share, seed_share)
            sealed[other] = crypto.seal(
                self._sealing_key, roster[other].sealing, self.session, self._index, other, letter
            )
        return sealed

    def mask(self, letters: Table, vector: Words) -> Words:
        """Step 3: mask this worker's update.

        Args:
            letters: the letters to this worker, by sender. A worker that sent none has left the round.
            vector: the update, from `fixed.encode_weighted`. It is changed in place.

        Returns:
            The same array. It now looks like random numbers.

        Raises:
            UpdateError: if a letter was changed, there are too few letters, or this is not the next step.
        """
        self._advance("mask", "shares")
        self._require_threshold(len(letters) + 1, "workers that sent encrypted shares")
        for sender in letters:
            if sender == self._index or sender not in self._roster:
                raise UpdateError(f"secure aggregation: sender {sender} is not one of the round's other workers")
        for sender, sealed in letters.items():
            letter = crypto.unseal(
                self._sealing_key, self._roster[sender].sealing, self.session, sender, self._index, sealed
            )
            self._shares[sender] = messages.read_letter(letter)
        Keystream(self._seed).mask(vector, 1)
        for other in letters:
            key = crypto.mask_key(self._masking_key, self._roster[other].masking, self.session, self._index, other)
            Keystream(key).mask(vector, 1 if self._index < other else -1)
        return vector

    def shares(self, arrived: Collection[int]) -> Shares:
        """Step 4: the shares with which the aggregator removes the masks from the sum.

        Args:
            arrived: the workers whose updates are in the sum.

        Raises:
            UpdateError: if there are fewer workers than the threshold, this worker is missing, a worker is not in the
                round, or this is not the next step.
        """
        self._advance("shares", "nothing")
        included = set(arrived)
        self._require_threshold(len(included), "updates in the sum")
        if self._index not in included or not included <= self._shares.keys():
            raise UpdateError(
                f"secure aggregation: the sum of workers {sorted(included)} lacks this worker, "
                f"or has one outside {sorted(self._shares)}"
            )
        return Shares(
            seeds={other: seed for other, (_, seed) in self._shares.items() if other in included},
            keys={other: key for other, (key, _) in self._shares.items() if other not in included},
        )

    def _require_threshold(self, count: int, what: str) -> None:
        if count < self.threshold:
            raise UpdateError(f"secure aggregation needs at least {self.threshold} {what}, but has {count}")

    def _advance(self, step: Step, then: Step) -> None:
        """Check that `step` is the next one, and set the step after it. A step that fails cannot be repeated."""
        if self._next != step:
            raise UpdateError(f"secure aggregation: step {step!r} is out of order; the next step is {self._next!r}")
        self._next = then
