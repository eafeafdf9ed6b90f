"""The version of the source. `hatch_build.py` reads this file."""

__version__ = "0.10.0.dev0"
