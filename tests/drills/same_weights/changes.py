"""What the product does otherwise than the newest release, on purpose. Empty these tables after a release."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

import pytest

Switch = Callable[[pytest.MonkeyPatch, Any], None]
REFUSALS: dict[str, str] = {}
"""A part of the message, and what is refused."""


class Change(NamedTuple):
    """`may_affect` takes a row and the notes of its runs. `turn_off` takes the module of the pairs' test."""

    may_affect: Callable[[Mapping[str, str], str], bool]
    turn_off: Switch


def _set(**settings: str) -> Switch:
    def turn_off(patch: pytest.MonkeyPatch, checks: Any) -> None:
        to_run = checks.to_run

        def add_settings(row: Mapping[str, str]) -> Any:
            run = to_run(row)
            run.settings.update(settings)
            return run

        patch.setattr(checks, "to_run", add_settings)

    return turn_off


def _replace(target: str, replacement: Callable[..., Any]) -> Switch:
    return lambda patch, _: patch.setattr(target, replacement)


CHANGES: dict[str, Change] = {}
