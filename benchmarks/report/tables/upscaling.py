"""The tables of the chapter "Super-resolution and interpolation"."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from benchmarks.report.result_table import Table, format_hundredths

TABLES: Final[Mapping[str, Sequence[Table]]] = {
    "pictures": (
        Table("PSNR at x4, dB", "measured", ("variant",), {"Set5 psnr-db": "Set5", "photos psnr-db": "photos"}),
        Table(
            "Gain over bicubic interpolation at x2, dB",
            "measured",
            ("variant",),
            {"mean_gain_db": "mean", "median_gain_db": "median", "least_gain_db": "worst photo"},
        ),
    ),
    "pictures.default_run": (
        Table(
            "Gain over the shipped network in dB, and CPU time",
            "measured",
            ("variant",),
            {
                "reported_db": "its test pages",
                "other_pages_db": "other pages",
                "other_fonts_db": "other fonts",
                "photos_db": "photos",
                "run_cpu_s": "CPU s",
            },
            show=format_hundredths,
        ),
    ),
    "pictures.denoise": (
        Table(
            "Gain over bicubic interpolation, dB",
            "measured",
            ("variant",),
            {
                "default_db": "by default",
                "plain_db": "`--no-denoise`",
                "denoised_db": "`--denoise`",
                "worst_db": "largest loss of an image against `--no-denoise`",
                "detected": "share that is denoised by default",
            },
            show=format_hundredths,
        ),
    ),
    "pictures.integer": (
        Table(
            "Y-PSNR and its gain over bicubic, dB",
            "measured",
            ("variant",),
            {
                "psnr_db": "PSNR",
                "gain_db": "gain",
                "least_gain_db": "worst image",
                "gaining_percent": "% of images that gain",
                "rounding_loss_db": "loss of the integer kernel against float32",
            },
        ),
        Table(
            "CPU time, s", "measured", ("variant",), {"ours_s": "ours", "peer_s": "baseline", "speedup": "our speed"}
        ),
        Table(
            "Energy per output megapixel, mJ",
            "modelled",
            ("variant",),
            {"core20_28nm_mj": "core20_28nm", "core32_28nm_mj": "core32_28nm"},
        ),
    ),
    "pictures.perceptual": (
        Table(
            "Scores; for LPIPS and DISTS, lower is better",
            "measured",
            ("variant",),
            {"psnr_db": "PSNR, dB", "texture_db": "texture, dB", "lpips": "LPIPS", "dists": "DISTS"},
        ),
        Table(
            "Rank correlation between two scores, over several models",
            "measured",
            ("variant",),
            {
                "models": "models",
                "texture_db_with_lpips": "texture and LPIPS",
                "texture_db_with_dists": "texture and DISTS",
                "psnr_db_with_lpips": "PSNR and LPIPS",
                "psnr_db_with_dists": "PSNR and DISTS",
            },
        ),
        Table(
            "Cost of a prediction; a speed above 1 is faster than the original network in ONNX Runtime",
            "measured",
            ("variant",),
            {
                "cpu_s_per_megapixel": "CPU s per output megapixel",
                "speed_over_float32": "speed relative to float32",
                "speed_over_int8": "speed relative to int8",
                "peak_mb": "peak memory, MB",
            },
        ),
        Table(
            "Energy per output megapixel, mJ",
            "modelled",
            ("variant",),
            {"core20_28nm_mj": "core20_28nm", "core32_28nm_mj": "core32_28nm"},
        ),
    ),
    "pictures.pretrained": (
        Table(
            "PSNR at x4, dB",
            "measured",
            ("variant",),
            {"domain_db": "test images of the same kind", "set5_db": "Set5", "seeds": "seeds"},
        ),
    ),
    "pictures.shipped": (
        Table(
            "Y-PSNR and its gain over bicubic, dB",
            "measured",
            ("variant",),
            {
                "psnr_db": "PSNR",
                "gain_db": "gain",
                "least_gain_db": "worst image",
                "gaining_percent": "% of images that gain",
            },
        ),
        Table(
            "Cost of `upscale`",
            "measured",
            ("variant",),
            {
                "command_cpu_s": "CPU s of the command",
                "peak_mb": "peak memory, MB",
            },
        ),
    ),
    "tad_sr": (
        Table(
            "x4 with noise and JPEG: means over images and seeds",
            "measured",
            ("variant",),
            {"distance": "distance", "four_stages": "distance at four stages", "psnr_db": "PSNR, dB"},
        ),
        Table(
            "Paired differences with their 95 % intervals",
            "measured",
            ("pair",),
            {"difference": ""},
            across="measure",
            spread=("low", "high"),
        ),
    ),
    "pictures.video": (
        Table(
            "PSNR of the frames after encoding, and its gains, dB",
            "measured",
            ("variant",),
            {
                "psnr_db": "PSNR",
                "over_lanczos_db": "over Lanczos",
                "least_over_lanczos_db": "worst clip",
                "over_images_db": "over single frames, before encoding",
                "over_round_0_db": "over round 0",
            },
            show=format_hundredths,
        ),
        Table("LPIPS", "measured", ("variant",), {"lpips": "ours", "lanczos_lpips": "Lanczos"}, show="{:.3f}".format),
        Table(
            "Frames a second",
            "measured",
            ("variant",),
            {"fps": "ours", "loop_fps": "PyAV and ONNX Runtime", "speedup": "our speed"},
        ),
        Table("Peak memory, MB", "measured", ("variant",), {"peak_mb": "150 frames", "long_peak_mb": "1500 frames"}),
    ),
    "interpolation": (
        Table(
            "PSNR after interpolating subsampled images, dB, without a border of 5 pixels",
            "measured",
            ("image", "factor"),
            {
                "ours": "NeuroFed",
                "bicubic": "bicubic",
                "OpenCV cubic": "OpenCV cubic",
                "OpenCV Lanczos 4": "OpenCV Lanczos",
                "scikit-image": "scikit-image",
                "SciPy spline": "SciPy spline",
            },
            show=format_hundredths,
        ),
        Table(
            "CPU time of one thread for each megapixel of the input, and PSNR",
            "measured",
            ("image", "setup"),
            {"s_per_mp": "CPU s", "psnr": "PSNR, dB"},
            show=format_hundredths,
        ),
        Table(
            "Gain of each term of the method, dB", "measured", ("term",), {"worth_db": "gain"}, show=format_hundredths
        ),
    ),
}
