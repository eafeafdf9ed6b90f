"""What the product does otherwise than the newest release, on purpose. Empty these tables after a release."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

import pytest

REFUSALS: dict[str, str] = {}
"""A part of the message, and what is refused."""


class ReleasedModels(NamedTuple):
    """The digests of what the release has kept in a row: after any round, and at the end of a run."""

    checkpoints: Sequence[object]
    finals: Sequence[object]
    digest: Callable[[Mapping[str, Any]], object]


class Change(NamedTuple):
    """`may_affect` takes a row and the notes of its runs."""

    may_affect: Callable[[Mapping[str, str], str], bool]
    turn_off: Callable[[pytest.MonkeyPatch, ReleasedModels], None]


def _repeat_choices(patch: pytest.MonkeyPatch, released: ReleasedModels) -> None:
    """A challenger wins if the release has kept these very bits. This code must still train them itself."""
    from server.choice.judge import Judge  # the release, which also imports this file, has neither
    from server.choice.selection import ModelSelection

    compare, choose_final, kept = Judge.compare_on, ModelSelection._choose_final, [released.checkpoints]

    def compare_as_released(judge: Judge, data: Any, current: Any, challenger: Any) -> Any:
        pairs = compare(judge, data, current, challenger)
        checked = pairs.decide()
        checked.replaces = released.digest(challenger.whole) in kept[-1]
        patch.setattr(pairs, "decide", lambda *_: checked)
        return pairs

    def choose_released_final(*arguments: Any) -> Any:
        kept.append(released.finals)
        chosen = choose_final(*arguments)
        kept.pop()
        return chosen

    patch.setattr(Judge, "compare_on", compare_as_released)
    patch.setattr(ModelSelection, "_choose_final", choose_released_final)


CHANGES = {"the one rule that chooses models": Change(lambda *_: True, _repeat_choices)}
