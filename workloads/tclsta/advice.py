"""Advice for clips that are much longer than most actions. Only the preset `loose` finds the part that matters."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from neurofed import metrics
from workloads.data.clip_length import measure_median_length_s

_LONG_CLIP_S: Final = 6.0
_POOR_ACCURACY: Final = 0.6
_REMEDY: Final = (
    "if the action fills only a part of each clip, give its times in a table labels.csv (file,start,end,label), "
    "or use --workload videos --preset loose if a clip has at most 40 s of movement"
)


def advise_on_long_clips(_settings: object, paths: Sequence[Path]) -> str:
    """See `ModelFamily.advise_on_files`."""
    clip_s = measure_median_length_s(paths) or 0.0
    return f"most clips last {clip_s:.0f} s or more: {_REMEDY}" if clip_s > _LONG_CLIP_S else ""


def advise_after_poor_run(_before: Mapping[str, float], after: Mapping[str, float]) -> str:
    """See `SumsMethod.advise_after_run`."""
    clip_s = after.get(metrics.CLIP_S, 0.0)
    if clip_s > _LONG_CLIP_S and after.get(metrics.ACCURACY, 1.0) < _POOR_ACCURACY:
        return f"The accuracy is low, and the clips last about {clip_s:.0f} s: {_REMEDY}."
    return ""
