"""The version of the source. `hatch_build.py` reads this file."""

__version__ = "0.11.0.dev0"


def parse_minor(version: str) -> tuple[int, ...]:
    """The major and minor number of a version of NeuroFed; empty if the text is no version."""
    from packaging.version import Version  # here, so that a command starts without it

    try:
        parsed = Version(version)
    except ValueError:
        return ()
    return parsed.major, parsed.minor
