"""The aggregator's side of secure aggregation: a state machine for one round, see `neurofed.secagg`.

    admit each worker's keys       then  roster    goes to all workers
    relay each worker's letters    then  letters   go to their recipients, with the model
    add   each masked vector       then  arrived   goes to the workers whose vectors arrived
    open  each worker's shares     then  total     is the sum

A worker that is lost before its letters arrive is not part of the round. A worker that is lost later is missing in the
sum, and its masks are removed. Each step needs at least `threshold` workers.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Mapping, Sequence

import numpy as np

from neurofed.errors import ConfigError, UpdateError
from neurofed.secagg import keys as crypto
from neurofed.secagg import messages
from neurofed.secagg.keystream import Keystream, Words
from neurofed.secagg.messages import MIN_WORKERS, Keys, Shares, Table
from neurofed.secagg.shamir import ShareCombiner, parse_share
from neurofed.transport.tensors import max_magnitude, select_float_tensors, value_limit
from server.aggregation.base import MAX_EXAMPLES, Array, Model
from server.aggregation.exact import FRACTION_BITS
from server.rounds.quorum import create_quorum_error


def compute_threshold(workers: int, wanted: int = 0) -> int:
    """Number of workers that are needed for a sum, and to compute the secret of a lost worker.

    Args:
        workers: number of workers of the run.
        wanted: the user's setting; 0 means just above two thirds.

    Raises:
        ConfigError: if there are too few workers, or the threshold is not above half of them. Otherwise two halves
            could reveal both secrets of a worker.
    """
    if workers < MIN_WORKERS:
        raise ConfigError(f"secure aggregation needs at least {MIN_WORKERS} workers, got {workers}")
    threshold = wanted or 2 * workers // 3 + 1
    if not workers // 2 < threshold <= workers:
        raise ConfigError(f"privacy.threshold: expected {workers // 2 + 1} to {workers}, got {threshold}")
    return threshold


class MaskedSum:
    """The sum of one round.

    Args:
        threshold: result of `compute_threshold`.
        session: identifies run and round, the same as on the workers.
        size: number of elements of a vector.
        failures: reasons of the workers' failures, one line each; the list can grow.
    """

    def __init__(self, threshold: int, session: bytes, size: int, failures: Sequence[str] = ()) -> None:
        self._threshold, self._session, self._failures = threshold, session, failures
        self._keys: dict[int, Keys] = {}
        self._letters: dict[int, Table] = {}
        self._arrived: set[int] = set()
        self._shares: dict[int, Shares] = {}
        self._sum: Words = np.zeros(size, np.uint64)
        self._step = 0

    # -- data from workers

    def add_keys(self, worker: int, keys: Keys) -> None:
        """Add a worker's keys.

        Raises:
            UpdateError: if it comes too late, the worker has already sent keys, or the keys are malformed or not
            unique.
        """
        self._require("keys", 0, worker, worker not in self._keys)
        for key in (keys.sealing, keys.masking):
            crypto.require_valid_public_key(key)
        others = {key for other in self._keys.values() for key in (other.sealing, other.masking)}
        if keys.sealing == keys.masking or others & {keys.sealing, keys.masking}:
            raise UpdateError(f"secure aggregation: the keys of worker {worker} are not unique")
        self._keys[worker] = keys

    def add_letters(self, worker: int, letters: Table) -> None:
        """Add a worker's letters.

        Raises:
            UpdateError: if there is not one letter for each other worker, or they were already sent.
        """
        self._require("encrypted shares", 1, worker, worker in self._keys and worker not in self._letters)
        if letters.keys() != self._keys.keys() - {worker}:
            raise UpdateError(
                f"secure aggregation: worker {worker} must send encrypted shares to {len(self._keys) - 1} others"
            )
        if any(len(letter) != messages.SEALED_BYTES for letter in letters.values()):
            raise UpdateError(f"secure aggregation: only encrypted shares of {messages.SEALED_BYTES} bytes are valid")
        self._letters[worker] = letters

    def add_vector(self, worker: int, vector: Array) -> None:
        """Add a masked vector.

        Raises:
            UpdateError: if its length or type is wrong, or the worker is not part of the round, or has already sent
            one.
        """
        self._require("vector", 2, worker, worker in self._letters and worker not in self._arrived)
        if vector.shape != self._sum.shape or vector.dtype.kind not in "iu" or vector.dtype.itemsize != 8:
            raise UpdateError(
                f"secure aggregation: expected {self._sum.size} integers of 64 bits, got {vector.dtype} {vector.shape}"
            )
        self._sum += np.ascontiguousarray(vector).view(np.uint64)
        self._arrived.add(worker)

    def add_shares(self, worker: int, shares: Shares) -> None:
        """Add a worker's shares.

        Raises:
            UpdateError: if they are malformed, not the requested ones, or were already sent.
        """
        self._require("shares", 3, worker, worker in self._arrived and worker not in self._shares)
        if shares.seeds.keys() != self._arrived or shares.keys.keys() != self._letters.keys() - self._arrived:
            raise UpdateError(f"secure aggregation: worker {worker} sent other shares than those requested")
        for share in (*shares.seeds.values(), *shares.keys.values()):
            parse_share(share)
        self._shares[worker] = shares

    def _require(self, what: str, step: int, worker: int, expected: bool) -> None:
        if self._step != step or not expected:
            raise UpdateError(f"secure aggregation: no {what} of worker {worker} can be accepted in this step")

    # -- data for workers; each method ends a step

    def finish_keys(self) -> Mapping[int, Keys]:
        """The keys of all workers, for all workers.

        Raises:
            NotEnoughWorkersError: if there are fewer than the threshold.
        """
        self._finish_step(0, len(self._keys), "sent keys")
        return self._keys

    def finish_letters(self) -> Mapping[int, Table]:
        """The letters by recipient and sender. Only workers that sent letters get letters.

        Raises:
            NotEnoughWorkersError: if there are fewer than the threshold.
        """
        self._finish_step(1, len(self._letters), "sent encrypted shares")
        return {
            recipient: {sender: sent[recipient] for sender, sent in self._letters.items() if sender != recipient}
            for recipient in self._letters
        }

    def finish_vectors(self) -> list[int]:
        """The workers whose vectors are in the sum.

        Raises:
            NotEnoughWorkersError: if there are fewer than the threshold.
        """
        self._finish_step(2, len(self._arrived), "sent an update")
        return sorted(self._arrived)

    def unmask(self) -> Words:
        """The sum, without masks.

        Raises:
            NotEnoughWorkersError: if fewer than the threshold have sent shares.
            UpdateError: if shares are wrong.
        """
        self._finish_step(3, len(self._shares), "sent shares")
        positions = {worker: position for position, worker in enumerate(sorted(self._keys), 1)}
        holders = sorted(self._shares)[: self._threshold]
        combiner = ShareCombiner([positions[holder] for holder in holders])

        def secret(kind: str, worker: int) -> bytes:
            shares = {positions[holder]: getattr(self._shares[holder], kind)[worker] for holder in holders}
            return combiner.secret(shares)

        for worker in self._arrived:
            seed = secret("seeds", worker)
            _require_correct_shares(hashlib.sha256(seed).digest() == self._keys[worker].commitment, worker)
            Keystream(seed).mask(self._sum, -1)
        for lost_worker in self._letters.keys() - self._arrived:
            private = secret("keys", lost_worker)
            _require_correct_shares(crypto.derive_public_key(private) == self._keys[lost_worker].masking, lost_worker)
            for worker in self._arrived:
                key = crypto.mask_key(private, self._keys[worker].masking, self._session, lost_worker, worker)
                Keystream(key).mask(self._sum, -1 if worker < lost_worker else 1)
        return self._sum

    def _finish_step(self, step: int, count: int, what: str) -> None:
        if self._step != step:
            raise UpdateError(f"secure aggregation: step {step + 1} is out of order; this is step {self._step + 1}")
        if count < self._threshold:
            problem = f"secure aggregation needs at least {self._threshold} workers, but only {count} {what}"
            raise create_quorum_error(problem, self._failures, "lower privacy.threshold in a new run")
        self._step += 1


def _require_correct_shares(correct: bool, worker: int) -> None:
    if not correct:
        raise UpdateError(f"secure aggregation: some worker sent false shares of worker {worker}'s secret")


def compute_mean(total: Words, model: Model, workers: int, large: Collection[str] = ()) -> tuple[Model, int]:
    """The mean model of a sum, the same, bit for bit, as without masks, and its number of examples.

    Args:
        total: the sum of vectors from `neurofed.secagg.fixed_point.encode_weighted`.
        model: the global model. Tensors that are not averaged are copied from it.
        workers: number of vectors in the sum.
        large: as for `encode_weighted`.

    Raises:
        UpdateError: if it is not a sum of valid models.
    """
    sums, examples = total[:-1].view(np.int64), int(total[-1])
    if not workers <= examples <= MAX_EXAMPLES:
        raise UpdateError(f"secure aggregation: expected {workers} to {MAX_EXAMPLES} examples in total, got {examples}")
    averaged = dict(sorted(select_float_tensors(model).items()))
    result, start, wholes = dict(model), 0, sum(tensor.size for tensor in averaged.values())
    for name, tensor in averaged.items():
        tensor_sums = sums[start : start + tensor.size]
        if name in large:  # both parts are exact as floats, so their sum is rounded only once
            whole = sums[wholes : wholes + tensor.size] + (tensor_sums >> FRACTION_BITS)
            mean = whole * 2.0**FRACTION_BITS + (tensor_sums & ((1 << FRACTION_BITS) - 1))
            wholes += tensor.size
        else:
            mean = tensor_sums.astype(np.float64)
        if max_magnitude(mean) > (limit := value_limit(name, tensor)) * 2.0**FRACTION_BITS * examples:
            raise UpdateError(f"secure aggregation: an update was wrong, as the mean has values above {limit:g}")
        mean *= 2.0**-FRACTION_BITS / examples
        result[name] = mean.astype(tensor.dtype).reshape(tensor.shape)
        start += tensor.size
    return result, examples
