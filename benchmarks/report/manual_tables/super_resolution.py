"""The table on super-resolution."""

from __future__ import annotations

from benchmarks.report.manual_tables.grid import Benchmarks, ResultTable, format_hundredths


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
