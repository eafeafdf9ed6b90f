"""The versions of the rules by which a folder of private data is read. A run keeps those that it began with."""

from __future__ import annotations

from enum import IntEnum
from typing import Final

from neurofed.compat.versions import is_older


class ReadingRules(IntEnum):
    """Each is named after the first version of NeuroFed that had it. Tasks and workers' states contain the numbers.

    A change that gives any folder other examples, labels, groups or splits needs a new member.
    """

    V0_4 = 4
    """Also those of all earlier versions."""
    V0_5 = 5
    """Adds groups across classes, tables beside class folders, time ranges, and pairs of images."""
    V0_6 = 6
    """Times are those of a player. Adds regions, ELAN's exports, and tables of single videos."""
    V0_7 = 7
    """Captions have splits, groups and lists. Corrects transcripts, THUMOS, ELAN's ids and Label Studio's boxes."""
    V0_8 = 8
    """Captions have stated columns and nested cells. Corrects ELAN's other time formats and unfinished files.
    A run that compares no models holds out no single examples."""
    V0_9 = 9
    """Adds the lists of UCF101 and HMDB51, and the groups in the names of their clips."""

    @classmethod
    def from_version(cls, version: str) -> ReadingRules:
        """The rules of a version of NeuroFed. An unknown version has the newest ones."""
        return next((rules for rules in cls if is_older(version, (0, rules + 1))), max(cls))

    @property
    def version(self) -> str:
        """The first version that had these rules."""
        return f"0.{self.value}"


NEWEST_RULES: Final = max(ReadingRules)
