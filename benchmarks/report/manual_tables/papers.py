"""The table of the papers' parts: what each gains on its control, and on real data."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from benchmarks.report.manual_tables.grid import NOT_MEASURED, Benchmarks, ResultCell, ResultTable

_CONTROLS: Final = {
    "TCLSTA: spatial attention": "One of 16 cells shows the class.",
    "TCLSTA: temporal attention": "The action takes 4 of 24 frames.",
    "TCLSTA: LSTM": "The order of two poses decides.",
    "TCLSTA: co-attention": "One stream says which frames of the other count.",
    "TCLSTA: learned fusion": "One stream guesses confidently.",
    "OA-BTG: object regions": "One of two photos moves; the caption says where to.",
    "OA-BTG: temporal graph": "A detector lists the objects of each frame in any order.",
    "OA-BTG: backward graph": "The objects cover each other in the first frame.",
    "OA-BTG: VLAD": "All classes have the same mean descriptor.",
    "OA-BTG: hierarchical attention": "Each word names one object in one frame.",
    "TAD-SR: discriminator": "Noisy digits.",
    "TAD-SR: its time": "Noisy digits.",
    "TAD-SR: score distillation": "Noisy digits.",
    "interpolation: nonlocal regression": "Dead leaves.",
    "interpolation: nonlocal mean": "Dead leaves.",
    "interpolation: dictionaries": "Dead leaves.",
    "interpolation: weighted encoding": "2 % of the known pixels are black or white.",
}
_CAPTION_VARIANTS: Final = {
    "OA-BTG: object regions": "one branch without object regions",
    "OA-BTG: temporal graph": "one branch without a graph",
    "OA-BTG: backward graph": "without the backward graph",
    "OA-BTG: VLAD": "one branch without VLAD",
    "OA-BTG: hierarchical attention": "one branch without hierarchical attention",
}
_PHOTO_PAIRS: Final = {
    "TAD-SR: discriminator": "regression + discriminator minus regression",
    "TAD-SR: score distillation": "regression + HSD minus regression",
}
_TERMS: Final = {
    "interpolation: nonlocal regression": "regression",
    "interpolation: nonlocal mean": "nonlocal mean",
    "interpolation: dictionaries": "sub-dictionary",
    "interpolation: weighted encoding": "weighted encoding",
}


def tabulate_paper_parts(benchmarks: Benchmarks) -> ResultTable:
    """One line for each part."""
    real_gains = _list_real_gains(benchmarks)
    controls = {row["part"]: _describe_control(row) for row in benchmarks["paper_parts"].rows if "gain_by_seed" in row}
    lines = {
        f"**{part}.** {case}": [controls.get(part, NOT_MEASURED), real_gains.get(part, NOT_MEASURED)]
        for part, case in _CONTROLS.items()
    }
    head = ["part and its control", "without → with; seeds that gain (measured)", "gain on real data (measured)"]
    return ResultTable(head, lines)


def _describe_control(row: Mapping[str, object]) -> ResultCell:
    forms = {"accuracy": "{:.0%} → {:.0%}", "psnr_db": "{:.2f} → {:.2f} dB"}
    text = forms.get(str(row["score"]), "distance {:.1f} → {:.1f}").format(row["without"], row["with"])
    gains = row["gain_by_seed"]
    assert isinstance(gains, list)
    gaining = sum(gain > 0 for gain in gains)
    return ResultCell(f"{text.replace('%', ' %')}; {gaining} of {len(gains)}")


def _list_real_gains(benchmarks: Benchmarks) -> dict[str, ResultCell]:
    videos, photos, gains = benchmarks["real_video"], benchmarks["tad_sr"], {}
    for loose in videos.select(part="loose_clips", set="loose msr-action3d", variant="loose").rows:
        points = 100 * (loose["accuracy"] - loose["without_attention"])
        gains["TCLSTA: temporal attention"] = f"{points:+.0f} points on loosely cut gestures"
    for part, variant in _CAPTION_VARIANTS.items():
        for row in videos.select(part="captioning_pretrained", variant=variant).rows:
            gains[part] = "{:+.2f} CIDEr-D ({:+.2f} to {:+.2f})".format(row["gain"], *row["gain_interval"])
    for part, pair in _PHOTO_PAIRS.items():
        for row in photos.select(pair=pair, measure="distance").rows:
            (regression,) = photos.select(variant="regression").rows
            shares = (100 * row[key] / regression["distance"] for key in ("difference", "low", "high"))
            gains[part] = "distance {:+.1f} % ({:+.1f} to {:+.1f})".format(*shares)
    for part, term in _TERMS.items():
        for row in benchmarks["interpolation"].select(term=term).rows:
            gains[part] = f"{row['worth_db']:+.2f} dB"
    return {part: ResultCell(text) for part, text in gains.items()}
