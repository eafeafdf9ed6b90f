"""Shamir's secret sharing (1979): any `threshold` shares give the secret; fewer reveal nothing about it.

A secret is the constant term of a polynomial of degree threshold - 1 with random coefficients over the integers modulo
a prime; share x is its value at x. The prime is the first above 2^256, so a secret of 32 bytes is one number.

pycryptodome, which Flower uses, splits secrets into blocks of 16 bytes and needs seconds to join many secrets. Here the
factors for a set of shares are computed once and used for all secrets.
"""

from __future__ import annotations

import math
import secrets
from collections.abc import Collection, Mapping

from neurofed.errors import ConfigError, UpdateError

PRIME = 2**256 + 297
SECRET_BYTES = 32
SHARE_BYTES = 33
MAX_SHARES = 1 << 16


def split(secret: bytes, threshold: int, count: int) -> list[bytes]:
    """Split a secret into shares. Share x has index x - 1.

    Args:
        secret: 32 bytes.
        threshold: number of shares that give the secret.
        count: number of shares.

    Raises:
        ConfigError: unless 1 <= threshold <= count.
    """
    if not 1 <= threshold <= count <= MAX_SHARES:
        raise ConfigError(f"secret sharing: expected a threshold of 1 to {min(count, MAX_SHARES)}, got {threshold}")
    if len(secret) != SECRET_BYTES:
        raise ValueError(f"expected a secret of {SECRET_BYTES} bytes, got {len(secret)}")
    terms = [int.from_bytes(secret), *(secrets.randbelow(PRIME) for _ in range(threshold - 1))]
    return [_evaluate_polynomial(terms, x).to_bytes(SHARE_BYTES) for x in range(1, count + 1)]


def _evaluate_polynomial(terms: list[int], x: int) -> int:
    total = 0
    for term in reversed(terms):
        total = (total * x + term) % PRIME
    return total


class ShareCombiner:
    """Joins the shares of a set of holders.

    Args:
        holders: numbers of the holders, from 1; at least as many as the threshold.
    """

    def __init__(self, holders: Collection[int]) -> None:
        if len(set(holders)) != len(holders) or not all(1 <= x <= MAX_SHARES for x in holders):
            raise UpdateError(f"secret sharing: the holders {sorted(holders)} must be distinct numbers from 1")
        self._factors = {x: _lagrange_at_zero(x, holders) for x in holders}

    def secret(self, shares: Mapping[int, bytes]) -> bytes:
        """Compute the secret from its shares.

        Args:
            shares: the share of each holder.

        Raises:
            UpdateError: if a share is malformed, or the shares do not belong to the same secret of 32 bytes.
        """
        if shares.keys() != self._factors.keys():
            raise UpdateError(
                f"secret sharing: the shares come from the workers {sorted(shares)} instead of {sorted(self._factors)}"
            )
        share_values = {x: parse_share(share) for x, share in shares.items()}
        total = sum(share_values[x] * factor for x, factor in self._factors.items()) % PRIME
        if total >> (8 * SECRET_BYTES):
            raise UpdateError("secret sharing: the shares do not belong to the same secret")
        return total.to_bytes(SECRET_BYTES)


def parse_share(share: bytes) -> int:
    """A share as a number.

    Raises:
        UpdateError: if it is not a valid share.
    """
    share_value = int.from_bytes(share)
    if len(share) != SHARE_BYTES or share_value >= PRIME:
        raise UpdateError(
            f"secret sharing: a share of {len(share)} bytes is malformed: it must be a number below 2^256 + 297 in "
            f"{SHARE_BYTES} bytes"
        )
    return share_value


def _lagrange_at_zero(x: int, holders: Collection[int]) -> int:
    """The factor of share x in the value at 0 of the polynomial through all holders' shares."""
    others = [other for other in holders if other != x]
    above, below = math.prod(others), math.prod(other - x for other in others)
    return above * pow(below, -1, PRIME) % PRIME
