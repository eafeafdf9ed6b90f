"""A folder in which a camera keeps images or clips until their owner labels them.

A full folder takes only frames of a new scene: the light has changed, the answers have become unknown, or it is another
day. They replace frames of the most frequent scene, which move to `REPLACED_FOLDER`. Frames that the owner has kept are
never replaced.
"""

from __future__ import annotations

import contextlib
import re
import secrets
from collections import defaultdict
from collections.abc import Container
from datetime import datetime
from pathlib import Path
from typing import Final

from neurofed.errors import ConfigError, DataError
from neurofed.storage.files import convert_write_errors, make_folder, move_file, write_atomically
from neurofed.storage.modes import make_private
from neurofed.storage.temporary import temporary_file
from workloads.data.camera.occasions import OccasionTracker, Scene, find_scene
from workloads.data.camera.snapshots import CLIP_ENDING, IMAGE_ENDING, CameraFile
from workloads.data.camera.thumbnails import REMEMBERED, RecentThumbnails, read_thumbnail
from workloads.data.private.walk import UNLABELLED_MARK
from workloads.readers.file_names import may_be_data

_MARK_TEXT: Final = b"A camera of NeuroFed fills this folder. With this file, the folder is not a class.\n"
REPLACED_FOLDER: Final = ".replaced"
_REPLACEABLE_NAME: Final = re.compile(r"(?P<day>\d{8})T\d{6}-[0-9a-f]{8}\.occasion-")
"""The start of a file's name if the camera has kept it by itself. Up to version 0.4, the name does not tell."""
_KEPT: Final = "-kept"
"""In the name of a file that the owner has kept."""
_NEW_SCENE_SHARE: Final = 0.25
"""So much of a full folder can go to one scene in a day."""


class UnlabelledFolder:
    """Adds files up to a limit, but no near duplicates.

    Args:
        folder: a new or empty folder, or one that was used in this way before.
        max_files: no file is added while the folder has so many.
        makes_room: a full folder still takes a rare scene, and moves a file of a frequent one to `REPLACED_FOLDER`.

    Raises:
        ConfigError: if the folder has other content. It may be a class, which the mark would take out of training.
        StorageError: if it cannot be written.
    """

    def __init__(self, folder: Path, max_files: int, *, makes_room: bool = False) -> None:
        self.folder, self.max_files = folder, max_files
        self._makes_room = makes_room
        self._scenes: dict[str, Scene] = {}
        self._occasions = OccasionTracker()
        self._last_files: dict[tuple[float, int], Path] = {}
        """By the time and the content of their snapshots."""
        make_folder(folder)
        names = self._list_names()
        if names and not (folder / UNLABELLED_MARK).exists():
            raise ConfigError(f"{folder} already has files: a camera's frames need a new or empty folder")
        make_private(folder)
        mark_unlabelled(folder)
        self._recent = {ending: RecentThumbnails() for ending in (IMAGE_ENDING, CLIP_ENDING)}
        for path in (folder / name for name in sorted(names)[-REMEMBERED:]):
            if path.suffix in self._recent:
                with contextlib.suppress(DataError):
                    thumbnail = read_thumbnail(path)
                    self._recent[path.suffix].add(thumbnail)
                    self._scenes[path.name] = find_scene(thumbnail)

    def is_full(self) -> bool:
        """Whether files have to be moved away before more are added. Errors are those of `add`."""
        return len(self._list_names()) >= self.max_files

    def add(
        self, snapshot: CameraFile, taken: datetime, *, always: bool = False, is_unknown: bool = False
    ) -> Path | None:
        """Write a file, and return its path. None if the folder is full, or has had a near duplicate.

        With `always`, the file is written also then, and never makes room. But a snapshot that has a file keeps
        it, because one copy could be trained on and the other held out. `is_unknown` is the model's answer.

        Raises:
            StorageError: if the file cannot be written.
        """
        identity = snapshot.arrived_s, hash(snapshot.content)
        if always and (earlier := self._keep_earlier_file(identity)):
            return earlier
        needs_room = not always and self.is_full()
        if needs_room and not self._makes_room:
            return None
        with temporary_file(snapshot.content, snapshot.ending) as file:
            thumbnail = read_thumbnail(file)
        is_action = snapshot.action_s is not None  # a small gesture hardly shows in a thumbnail
        if not always and not is_action and self._recent[snapshot.ending].has_near_duplicate(thumbnail):
            return None
        scene = find_scene(thumbnail, is_unknown=is_unknown)
        self._scenes = {name: self._scenes[name] for name in self._list_names() if name in self._scenes}
        if needs_room and not self._make_room(f"{taken:%Y%m%d}", scene):
            return None
        mark_unlabelled(self.folder)  # the owner may have deleted or renamed the folder
        # Files of several cameras meet in the classes, and a board's clock may jump back: the time alone is not unique.
        stem = f"{taken:%Y%m%dT%H%M%S}-{secrets.token_hex(4)}"
        if always:
            stem += _KEPT
        occasion = self._occasions.assign(thumbnail, scene, snapshot.arrived_s)
        path = self.folder / f"{stem}.{occasion}{snapshot.ending}"
        write_atomically(path, snapshot.content)
        self._recent[snapshot.ending].add(thumbnail)
        self._scenes[path.name] = scene
        self._last_files = dict([*self._last_files.items(), (identity, path)][-REMEMBERED:])
        return path

    def _keep_earlier_file(self, identity: tuple[float, int]) -> Path | None:
        """The file that a snapshot already has. If the camera has kept it by itself, it becomes the owner's."""
        path = self._last_files.get(identity)
        if path is None or _KEPT in path.name:
            return path
        if not path.exists():
            return None
        kept = self._last_files[identity] = path.with_name(path.name.replace(".", f"{_KEPT}.", 1))
        move_file(path, kept)
        self._scenes.pop(path.name, None)
        return kept

    def _make_room(self, day: str, scene: Scene) -> bool:
        """Only another day or a larger scene gives way. So two scenes do not replace each other without end."""
        waiting = defaultdict(list)
        for name in sorted(self._scenes):
            if found := _REPLACEABLE_NAME.match(name):
                waiting[found["day"], self._scenes[name]].append(name)
        alike = len(waiting[day, scene])
        others = [names for (their_day, _), names in waiting.items() if their_day != day or len(names) > alike + 1]
        if not others or alike >= _NEW_SCENE_SHARE * self.max_files:
            return False
        name = max(others, key=len)[-1]  # a person may be labelling the first ones
        replaced = self.folder / REPLACED_FOLDER
        make_folder(replaced)
        move_file(self.folder / name, replaced / name)
        by_hand = {path.name for path in replaced.iterdir() if not _REPLACEABLE_NAME.match(path.name)}
        delete_oldest(replaced, self.max_files, by_hand)
        return True

    def _list_names(self) -> list[str]:
        with convert_write_errors(self.folder):
            paths = self.folder.iterdir() if self.folder.exists() else ()
            return [path.name for path in paths if may_be_data(path.name)]


def mark_unlabelled(folder: Path) -> None:
    """Keep a folder from being a class. It is made if it is missing.

    Raises:
        StorageError: if it cannot be written.
    """
    if not (folder / UNLABELLED_MARK).exists():
        write_atomically(folder / UNLABELLED_MARK, _MARK_TEXT)


def list_unlabelled(folder: Path) -> list[str]:
    """The names of a camera's images and clips in a marked folder, the oldest first. Empty for any other folder."""
    try:
        paths = list(folder.iterdir()) if (folder / UNLABELLED_MARK).exists() else []
    except OSError:
        return []
    return sorted(path.name for path in paths if path.suffix in (IMAGE_ENDING, CLIP_ENDING) and may_be_data(path.name))


def delete_oldest(folder: Path, max_files: int, spared: Container[str] = ()) -> None:
    """Leave only the files that were last moved into a folder, and those with the names `spared`."""
    with contextlib.suppress(OSError):
        for path in sorted(folder.iterdir(), key=lambda path: path.stat().st_ctime_ns)[:-max_files]:
            if path.name not in spared:
                path.unlink()
