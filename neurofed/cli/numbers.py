"""Types of the options that take a number. Each has both limits, which `--help` shows."""

from __future__ import annotations

import math
from typing import Any

import click

from neurofed.options.spec import MAX_WORKERS


class FloatRange(click.FloatRange):
    """As that of click, which lets `nan` pass."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """The number, if it is in the range."""
        number = super().convert(value, param, ctx)
        if math.isnan(number):
            self.fail(f"{value} is not in the range {self._describe_range()}.", param, ctx)
        return number


class WideRange(click.IntRange):
    """Integers of 64 bits, whose limits are shown as powers of two."""

    def _describe_range(self) -> str:
        return super()._describe_range().replace(str(2**64 - 1), "2^64-1").replace(str(2**63), "2^63")


COUNT = click.IntRange(1, 10**9)
"""A number of things that takes neither time nor memory."""
DURATION_S = FloatRange(0, math.inf)
"""The longest time of a wait. `inf` means no limit."""
PROCESS_ID = click.IntRange(0, 2**31 - 1)
SEED = WideRange(0, 2**64 - 1)
THREADS = click.IntRange(1, 1024)
WORKERS = click.IntRange(1, MAX_WORKERS)
