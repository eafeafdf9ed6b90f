"""Decides who may read the files and folders that NeuroFed makes.

A file is private unless its writer says otherwise, because most files hold examples, features or models. Each mode here
is one for files, and an upper limit: the umask applies too.
"""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Iterable
from pathlib import Path
from typing import Final

SECRET: Final = 0o600
"""For keys and tokens, which are never shared."""
PUBLIC: Final = 0o666
"""For results without examples or models, such as a table of scores. The umask alone decides."""
SHARE_VARIABLE: Final = "NEUROFED_SHARE_WITH_GROUP"
"""With the value 1, the group of a private file counts as its owner."""
_GROUP, _OTHERS = 0o060, 0o006


def get_private_mode() -> int:
    """The mode for examples, features and models."""
    return SECRET | _GROUP if os.environ.get(SHARE_VARIABLE) == "1" else SECRET


def to_folder_mode(mode: int) -> int:
    """The mode of a folder for files of `mode`: whoever can read them can enter it."""
    return mode | (mode & 0o444) >> 2


def find_copy_mode(sources: Iterable[Path], target: Path) -> int:
    """The mode for a copy at `target` that only those can read who can read all `sources`, files or folders.

    A source may be protected only by a folder above it. Such a folder counts, unless it is above `target` too.
    """
    resolved = {source.resolve() for source in sources}
    paths = resolved.union(*(source.parents for source in resolved)).difference(target.resolve().parents)
    mode = PUBLIC
    for path in paths:
        mode &= _find_allowed_mode(path)
    return mode


def _find_allowed_mode(path: Path) -> int:
    try:
        status = path.stat()
    except OSError:  # such as a pipe
        return SECRET
    mode = status.st_mode
    if stat.S_ISDIR(mode):
        mode = (_GROUP if mode & 0o050 == 0o050 else 0) | (_OTHERS if mode & 0o005 == 0o005 else 0)
    if status.st_gid != os.getegid():  # the copy has another group, whose members are others to the source
        mode = mode & ~_GROUP | mode & (mode & _OTHERS) << 3
    return SECRET | mode & PUBLIC


def make_private(folder: Path) -> None:
    """Take the rights of other users from a folder that this user owns, and so from all that is in it.

    A folder for all users, such as /tmp, stays as it is. So does one on a disk that is read-only or has no modes.
    """
    with contextlib.suppress(OSError):
        status = folder.stat()
        surplus = status.st_mode & 0o777 & ~to_folder_mode(get_private_mode())
        if surplus and status.st_uid == os.geteuid() and not status.st_mode & stat.S_ISVTX:
            folder.chmod(stat.S_IMODE(status.st_mode) & ~surplus)
