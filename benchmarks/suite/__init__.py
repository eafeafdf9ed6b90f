"""The benchmarks that each release repeats, on one commit and one machine. All others are records."""

from typing import Final

WHOLE: Final = ("main_job", "paper_chip", "preset_step", "binary_step", "inference", "whole_commands", "links")
"""Benchmarks that are repeated with their peers."""
PRESETS: Final = ("suite.video", "suite.captions", "suite.images", "suite.skew", "suite.upscaling")
"""These keep their finished rows. All but `suite.skew` repeat only NeuroFed's own rows of a record, and README and
manual show them beside the record's baselines."""
RESUMED: Final = ("own_networks", *PRESETS)
"""Benchmarks that take `--keep`, and continue after their last finished row."""
SUITE: Final = (*WHOLE, *RESUMED)
