"""The tables on super-resolution."""

from __future__ import annotations

from typing import Final

from benchmarks.report.baseline_names import name_best_alone
from benchmarks.report.manual_tables.grid import (
    Benchmarks,
    ResultCell,
    ResultRows,
    ResultTable,
    format_hundredths,
    format_whole,
)

_DOMAINS: Final = ("text", "blood cells", "camera")


def tabulate_networks(benchmarks: Benchmarks) -> ResultTable:
    """Quality and energy at x4. Each network was trained once: seeds only vary the test noise, and are left out."""
    integer = benchmarks["pictures.integer"]
    networks = {
        "original IMDN, without spikes": (integer, "IMDN without spikes", "IMDN without spikes"),
        "converted IMDN": (integer, "IMDN", "IMDN"),
        "`shipped:fast-x4`, the default": (integer, "fast x4", "fast x4"),
        "`shipped:x4`": (benchmarks["pictures.shipped"], "x4", "shipped:x4"),
    }
    lines = {}
    for label, (quality, name, energy_name) in networks.items():
        cells = [
            quality.select(variant=f"{name}, Set5, clean").average("psnr_db", format_hundredths),
            quality.select(variant=f"{name}, BSD, noise 5, JPEG 60").average("gain_db", format_hundredths),
            integer.select(variant=energy_name).average("core20_28nm_mj", format_whole),
            integer.select(variant=energy_name).average("core32_28nm_mj", format_whole),
        ]
        lines[label] = [cell._replace(seeds=0) for cell in cells]
    head = [
        "network at x4",
        "Y-PSNR on Set5, dB (measured)",
        "gain over bicubic on noisy JPEGs, dB (measured)",
        "mJ on `core20_28nm` (modelled)",
        "mJ on `core32_28nm` (modelled)",
    ]
    return ResultTable(head, lines)


def tabulate_fine_tuning(benchmarks: Benchmarks) -> ResultTable:
    """The converted IMDN before and after a federation on each kind of image."""
    rows = benchmarks["pictures.pretrained"]

    def score(model: str, figure: str = "domain_db") -> list[ResultCell]:
        return [rows.select(variant=f"{domain}, {model}").average(figure, format_hundredths) for domain in _DOMAINS]

    lines = {
        "bicubic interpolation": score("bicubic"),
        "round 0, before fine-tuning": score("round 0"),
        f"the {name_best_alone(rows.rows)}": [_score_best_worker(rows, domain) for domain in _DOMAINS],
        "**five workers**": score("five workers"),
        "the five workers' model, tested on Set5": score("five workers", "set5_db"),
    }
    return ResultTable(["Y-PSNR at x4, dB (measured)", *_DOMAINS], lines)


def tabulate_perceptual(benchmarks: Benchmarks) -> ResultTable:
    """The preset `perceptual` on a real camera's pairs."""
    models = {
        "bicubic interpolation": "bicubic",
        "the default network": "the default",
        "`realesrgan`, before fine-tuning": "realesrgan",
        "the best worker alone, with as many steps": "best worker alone",
        "**five workers**": "five workers",
    }
    lines = {}
    for label, name in models.items():
        rows = benchmarks["pictures.perceptual"].select(variant=f"camera, {name}")
        distances = [rows.average(judge, "{:.3f}".format) for judge in ("lpips", "dists")]
        lines[label] = [rows.average("psnr_db", format_hundredths), *distances]
    return ResultTable(["City100 (measured)", "PSNR, dB", "LPIPS", "DISTS"], lines)


def _score_best_worker(rows: ResultRows, domain: str) -> ResultCell:
    alone = [row for row in rows.rows if row["variant"].startswith(f"{domain}, ") and "alone" in row["variant"]]
    alone.sort(key=lambda row: row["domain_db"])
    return ResultRows(alone[-1:]).average("domain_db", format_hundredths)
