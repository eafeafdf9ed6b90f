"""Decides whether more of a board's answers are unknown than chance explains."""

from typing import Final

_MIN_ANSWERS: Final = 10


def has_many_unknown(unknown: int, answers: int) -> bool:
    """True from 6 of 10 answers to 21 of 100. `server/web/alerts.yml` has the same rule.

    One answer in twenty is unknown by design. At that share, 100 independent answers pass the limit once in 50 million.
    """
    return answers >= _MIN_ANSWERS and unknown > 4 + answers / 6
