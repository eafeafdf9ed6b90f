"""Measures all cases with one build of the kernels."""

from __future__ import annotations

from pathlib import Path

from support.results import Row

from benchmarks.inference import folder, networks
from benchmarks.inference.upscalers import DEFAULT, IMDN, measure_upscaler
from benchmarks.support.builds import BUILDS, list_levels

PREDICT = "`predict`"
_IMAGES = (256, 256), (331, 187)
_FOLDERS = {"300 small photos": (300, None), "200 photos of 640x480": (200, (640, 480))}
"""Nothing was tuned to the second image and the second folder."""
_ROUNDS = {IMDN: 5, DEFAULT: 9, PREDICT: 2}


def measure_build(level: str, work: Path, *, quick: bool) -> list[Row]:
    """All rows of one build."""
    cases = {}
    for name in (IMDN, DEFAULT):
        for size in [(32, 32)] if quick else _IMAGES:
            rows = measure_upscaler(level, name, size, work, rounds=1 if quick else _ROUNDS[name], quick=quick)
            cases[name, f"{size[0]}x{size[1]}"] = rows
    if level == list_levels()[0]:
        folder.write_model(work, quick=quick)
        cases |= {(name, "one example"): rows for name, rows in networks.measure_all(level, work, quick=quick)}
    for title, (count, scaled) in ({"8 photos": (8, None)} if quick else _FOLDERS).items():
        cases[PREDICT, title] = folder.measure_folder(
            level, count, scaled, work, rounds=1 if quick else _ROUNDS[PREDICT]
        )
    return [
        {"build": BUILDS[level], "net": name, "size": size, **row}
        for (name, size), rows in cases.items()
        for row in rows
    ]
