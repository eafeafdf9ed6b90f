"""A study of nine runs as one command, beside the same runs as nine commands. Both use all cores."""

from __future__ import annotations

import itertools
import json
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

_RULES, _SEEDS = ("fedavg", "fedprox", "scaffold"), ("0", "1", "2")
_OPTIONS = ("--workload", "image-classification", "--preset", "tiny", "--json")


class _Timed(NamedTuple):
    wall_s: float
    digests: list[str]


def _simulate(out: Path, rules: Sequence[str], seeds: Sequence[str], rounds: int) -> _Timed:
    command = [sys.executable, "-m", "neurofed", "simulate", *_OPTIONS, f"--rounds={rounds}", f"--out={out}"]
    command += [f"--strategy={','.join(rules)}", f"--seed={','.join(seeds)}"]
    began_s = time.monotonic()
    printed = json.loads(subprocess.run(command, capture_output=True, text=True, check=True).stdout)
    digests = [report["final"]["model_sha256"] for report in (printed if isinstance(printed, list) else [printed])]
    return _Timed(time.monotonic() - began_s, digests)


def measure_study(folder: Path, rounds: int) -> dict[str, Any]:
    """The study runs between the single runs, so that a change of the machine's load meets both."""
    singles = []
    for number, (rule, seed) in enumerate(itertools.product(_RULES, _SEEDS)):
        if number == len(_RULES) * len(_SEEDS) // 2:
            study = _simulate(folder / "study", _RULES, _SEEDS, rounds)
        singles.append(_simulate(folder / "singles", [rule], [seed], rounds))
    singles_s = sum(single.wall_s for single in singles)
    return {
        "row": f"a study of {len(singles)} runs with {rounds} rounds",
        "study_wall_s": study.wall_s,
        "singles_wall_s": singles_s,
        "over_singles": study.wall_s / singles_s,
        "other_models": sum(a != one.digests[0] for a, one in zip(study.digests, singles, strict=True)),
    }
