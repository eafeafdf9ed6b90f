"""Tells the names of data from those that operating systems and downloads leave in a folder."""

from typing import Final

_HIDDEN_PREFIXES: Final = (".", "~$")
_SYSTEM_NAMES: Final = frozenset(
    {
        *("thumbs.db", "ehthumbs.db", "desktop.ini", "$recycle.bin", "system volume information", "found.000"),
        *("__macosx", "icon\r", "network trash folder", "temporary items", "thevolumesettingsfolder"),
        *("lost+found", "__pycache__", "#recycle", "#snapshot", "~snapshot"),
        *("@eadir", "@tmp", "@sharebin", "@sharesnap", "@synoresource", "@synoeastream", "@snapshots"),
        *("@recycle", "@recently-snapshot", "@transcode", "@__thumb"),
    }
)
"""What Windows, macOS, Linux and NAS boxes leave in folders."""
_PARTIAL_ENDINGS: Final = (".part", ".partial", ".filepart", ".tmp", ".crdownload", ".download")


def may_be_data(name: str) -> bool:
    """Whether a name can belong to data, not to a file of the operating system or an unfinished download."""
    lower = name.lower()
    return not (lower.startswith(_HIDDEN_PREFIXES) or lower in _SYSTEM_NAMES or lower.endswith(_PARTIAL_ENDINGS))
