"""Compares an exported graph's answers with those that NeuroFed has stored for the same files.

The file of answers is a JSON list. Each entry has a `file`, and either its `answers` or the file of its enlarged
`result`. Paths are relative to the list's folder.
"""

from __future__ import annotations

import math
import statistics
from pathlib import Path
from typing import Any

import numpy as np
from PIL import Image as Pillow

from ..host import DataError, parse_json
from .classifying import Answer, classify_file
from .graph import Graph
from .inputs import ArrayInput, TileInput
from .upscaling import enlarge_file

_UNKNOWN_SCORE_SHARE = 0.1
"""By how much `unknown_score` may differ, as a share of its value or of the threshold."""


def check_answers(graph: Graph, answers_file: Path) -> str:
    """Describe how well the answers agree. Raises `DataError` if they differ by more than `graph.tolerance`."""
    entries = parse_json(answers_file.read_text(encoding="utf-8"))
    differences = {entry["file"]: measure_difference(graph, entry, answers_file.parent) for entry in entries}
    worst = max(differences, key=differences.__getitem__)
    # Arrays are noise for a network of any kind, in which rounding may flip a spike that changes everything
    judged = statistics.median(differences.values()) if isinstance(graph.reader, ArrayInput) else differences[worst]
    largest = _describe(graph, differences[worst])
    if not judged <= graph.tolerance:
        limit = _describe(graph, graph.tolerance)
        reason = "has other windows, warnings or unknown scores" if judged == math.inf else f"differs by {largest}"
        raise DataError(f"{worst}: the export's answer {reason}; rounding explains at most {limit}")
    return f"the answers for {len(entries)} files differ from NeuroFed's by at most {largest}"


def measure_difference(graph: Graph, entry: dict[str, Any], folder: Path) -> float:
    """The largest difference of a confidence, or the mean difference of an image's pixels in grey levels.

    It is infinite if the answers differ in another way.
    """
    if isinstance(graph.reader, TileInput):
        with Pillow.open(folder / entry["result"]) as stored:
            images = stored, enlarge_file(graph, folder / entry["file"])
            # Colours are weighted by their alpha, because those of almost invisible pixels jump with its last level
            expected, found = (np.asarray(image.convert("RGBA").convert("RGBa"), np.int16) for image in images)
        return float(np.abs(expected - found).max(2).mean()) if expected.shape == found.shape else math.inf
    answers = list(classify_file(graph, folder / entry["file"]))
    if len(answers) != len(entry["answers"]):
        return math.inf
    largest = np.max([0.0, *map(_compare, entry["answers"], answers)])
    return math.inf if np.isnan(largest) else float(largest)


def _compare(expected: Answer, found: Answer) -> float:
    if "outputs" in expected:
        wanted, got = (np.nan_to_num(answer["outputs"]) for answer in (expected, found))
        scale = max(np.abs(wanted).max(), 1e-12)
        return float(np.abs(wanted - got).max() / scale) if wanted.shape == got.shape else math.inf
    if any(expected.get(key) != found.get(key) for key in ("start_s", "end_s", "warning")):
        return math.inf
    scores = (answer.get("unknown_score", 0.0) for answer in (expected, found))
    if not math.isclose(*scores, rel_tol=_UNKNOWN_SCORE_SHARE, abs_tol=_UNKNOWN_SCORE_SHARE):
        return math.inf
    confidences = {one["class"]: one["confidence"] for one in found["classes"]}
    return float(np.max([abs(one["confidence"] - confidences[one["class"]]) for one in expected["classes"]]))


def _describe(graph: Graph, difference: float) -> str:
    if isinstance(graph.reader, TileInput):
        return f"{difference:.2g} grey levels in the mean"
    return f"{100 * difference:.2g} " + ("points of confidence" if graph.classes else "% of the largest output")
