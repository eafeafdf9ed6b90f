"""The rows of a folder's manifest. Formats fill them in. Groups, held-out sets, checks and splits use only them."""

from __future__ import annotations

from dataclasses import dataclass, field


@dataclass(slots=True)
class Entry:
    """A file, a folder of frames or a time range that may become an example.

    Attributes:
        path: its path in the folder; for a time range or a folder of frames, as `clip_paths` writes it.
        name: its path below the folders of its split and its class.
        split: as `parse_split` names it; empty if the owner has not divided the data.
        label: its class; empty if it has none.
        group: as `groups` defines it; empty if it stands alone.
        table_group: the group that a table gives it.
    """

    path: str
    name: str
    split: str = ""
    label: str = ""
    group: str = ""
    table_group: str = ""


@dataclass(slots=True)
class Arrangement:
    """How the folders are read.

    Attributes:
        pattern: for the user, such as `SPLIT/CLASS/FILE`.
        entries: the files in this pattern.
        split_folders: the split of each folder that is one, also of an empty one. Below classes, only its name counts.
    """

    pattern: str
    entries: list[Entry]
    split_folders: dict[str, str] = field(default_factory=dict)
