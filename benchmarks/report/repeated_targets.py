"""The targets that the suite shares with a record. The report counts each of them once, with the suite's result."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from benchmarks.report.current_rows import Result

REPEATED_TARGETS: Final[Mapping[str, Sequence[str]]] = {
    "suite.video": ("msr-action3d, fine-tuned, accuracy", "ucf-exercises, fused, accuracy"),
    "suite.captions": ("msvd514, clip: CIDEr-D",),
    "suite.images": ("signs, accuracy",),
    "suite.upscaling": ("camera, LPIPS after the federation",),
}
"""For each benchmark of the suite that repeats a record, the names that its targets have in its record."""


def list_repeats(found: Sequence[Result], record: str) -> list[str]:
    """The names of the suite's results that repeat rows of this record."""
    return [result["name"] for result in found if any(row.get("record") == record for row in result["rows"])]


def drop_repeated_targets(found: Sequence[Result]) -> list[Result]:
    """The results, where each record has only the targets that the suite does not check."""
    kept: list[Result] = []
    for result in found:
        repeated = {name for repeat in list_repeats(found, result["name"]) for name in REPEATED_TARGETS[repeat]}
        kept.append({**result, "must": [target for target in result["must"] if target["name"] not in repeated]})
    return kept
