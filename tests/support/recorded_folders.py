"""The folders of `tests/golden/listings.jsonl`, and their listings as plain data.

A line has a folder's files, the content of its tables, the layout and the options with which it is read, and the
listing of version 0.9.0. To record the listings, run this with the Python of that version, whose module `listing` has
`scan_folder`:

    PYTHONPATH=tests python -P tests/support/recorded_folders.py
"""

import json
import tempfile
from pathlib import Path

from PIL import Image

from neurofed.errors import ConfigError
from support.numbered_videos import write_numbered
from workloads.data.private.content import scan_folder
from workloads.data.private.groups import find_private_group
from workloads.data.private.listing import Layout, read_folder

RECORDS = Path(__file__).parents[1] / "golden/listings.jsonl"
REFUSED = "refused"


def load_cases():
    return [json.loads(line) for line in RECORDS.read_text(encoding="utf-8").splitlines()]


def write_case(folder, case):
    """No two examples have the same content."""
    for name, content in ({name: name for name in case["files"]} | case["contents"]).items():
        path = folder / name
        (path if name.endswith("/") else path.parent).mkdir(parents=True, exist_ok=True)
        match content:
            case ["video", frames, rate]:
                video = write_numbered(path, range(frames), rate).read_bytes()
                path.write_bytes(video + (8 + len(name)).to_bytes(4, "big") + b"free" + name.encode())
            case ["image", width, height]:
                Image.new("L", (width, height)).save(path)
                path.write_bytes(path.read_bytes() + name.encode())
            case ["bytes", text]:
                path.write_bytes(text.encode("latin-1"))
            case text if not name.endswith("/"):
                path.write_bytes(text.encode(errors="surrogateescape"))
    return folder


def describe_case(folder, case):
    """A row for each example: path, label, split, unit, group, unit of privacy, and its partner or its captions."""
    try:
        if case["layout"]:
            kinds, by_class, captioned = case["layout"]
            listing = read_folder(folder, Layout(tuple(kinds), by_class, captioned), case["read"])
        else:
            listing = scan_folder(folder)[1]
    except ConfigError:
        return REFUSED
    splits = {example: "test" if example.held_out else "train" for example in listing.examples}
    rows = []
    for example, split in (splits | dict.fromkeys(listing.validation, "val")).items():
        entry = listing.entries[example.path]
        groups = example.unit, entry.group, find_private_group(entry, listing.options)
        captions = [caption.text for caption in listing.captions.by_clip.get(example.path, ())]
        rows.append("|".join([example.path, example.label, split, *groups, example.partner, *captions]).rstrip("|"))
    return rows


if __name__ == "__main__":
    lines = []
    for recorded in load_cases():
        with tempfile.TemporaryDirectory() as scratch:
            recorded["listing"] = describe_case(write_case(Path(scratch), recorded), recorded)
        lines.append(json.dumps(recorded, separators=(",", ":")) + "\n")
    RECORDS.write_text("".join(lines), encoding="utf-8")
