"""The version rule: two processes work together only if their major and minor versions are equal."""

from __future__ import annotations

import re
from typing import Final

from neurofed.version import __version__, parse_minor

USER_AGENT_PREFIX: Final = "neurofed/"
"""A command states its version after this, in the user agent of its calls."""
UNSTATED_VERSION: Final = "0.9 or older"
"""The version of a command, or of an app on Flower's engines, that states none."""
_PUBLIC_VERSION: Final = re.compile(r"[0-9][0-9a-z.]{0,39}")


def is_compatible(version: str) -> bool:
    """Whether a peer of this version may work with this process."""
    return parse_minor(version) == parse_minor(__version__)


def is_newer(version: str) -> bool:
    """Whether a peer has a later minor version than this process."""
    return parse_minor(version) > parse_minor(__version__)


def format_version(version: str) -> str:
    """A peer's version without its commit, safe to print."""
    found = _PUBLIC_VERSION.match(version)
    return found[0] if found else "of an unknown version"


def describe_refusal(version: str) -> str:
    """Why a worker of this version cannot join, and what to do. The text continues the worker's name."""
    problem = f"has neurofed {format_version(version)}, but the aggregator has {__version__}"
    if is_newer(version):
        return f"{problem}: upgrade the aggregator"
    return f"{problem}: on a board, paste the output of `neurofed invite --upgrade`; elsewhere, install that version"


def describe_mismatch(peer: str, peer_version: str, aggregator_version: str) -> str:
    """Why a command, or a node of Flower's engines, cannot work with the aggregator."""
    return f"{peer} has neurofed {peer_version}, but the aggregator has {aggregator_version}: upgrade the older one"
