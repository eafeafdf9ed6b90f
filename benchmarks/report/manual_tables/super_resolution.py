"""The tables on super-resolution."""

from __future__ import annotations

from benchmarks.report.manual_tables.grid import Benchmarks, ResultTable
from benchmarks.report.result_table import format_hundredths, format_whole

_SIGNED = "{:+.2f}".format


def tabulate_perceptual(benchmarks: Benchmarks) -> ResultTable:
    """The preset `perceptual` on a real camera's pairs."""
    models = {
        "bicubic interpolation": "bicubic",
        "the default network": "the default",
        "`realesrgan`, before fine-tuning": "realesrgan",
        "the best worker alone, with as many steps as all five": "best worker alone",
        "**five workers**": "five workers",
    }
    lines = {}
    for label, name in models.items():
        rows = benchmarks["pictures.perceptual"].select(variant=f"camera, {name}")
        distances = [rows.average(judge, "{:.3f}".format) for judge in ("lpips", "dists")]
        lines[label] = [rows.average("psnr_db", format_hundredths), *distances]
    return ResultTable(["City100 (measured)", "PSNR, dB", "LPIPS", "DISTS"], lines)


def tabulate_default_run(benchmarks: Benchmarks) -> ResultTable:
    """The preset `text` against the network that it starts from."""
    rows = benchmarks["pictures.default_run"]
    sets = {"new pages in its font": "other_pages", "pages in six other fonts": "other_fonts", "three photos": "photos"}
    lines = {
        f"gain over the default network on {label}, dB": [rows.average(f"{name}_db", _SIGNED)]
        for label, name in sets.items()
    }
    lines["CPU seconds of all processes"] = [rows.average("run_cpu_s", format_whole)]
    return ResultTable(["the demo", "measured"], lines)
