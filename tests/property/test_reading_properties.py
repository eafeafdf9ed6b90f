"""One labelled set, written in every layout: it and its parts give the same examples, labels, splits and groups."""

import csv
import json
import random
from collections import defaultdict
from functools import partial
from typing import NamedTuple

import pytest
from support.formats import case_of

from worker.data.own_data import OwnFolder
from worker.state import StateStore
from workloads.data.private.content import summarize_folder
from workloads.data.private.listing import Layout, read_folder
from workloads.data.private.split import partition_folder, write_partition
from workloads.readers.clip_paths import ClipPath
from workloads.readers.frame_folders import list_source_files

CLASSES = ("cat", "café au lait", "stop", "7", "a, b", "青信号")
STRAYS = {
    "README.txt": "Our data, version 2.\nAsk us.",
    "info.json": '{"year": 2024}',
    "Thumbs.db": "x",
    "weather.csv": "day,rain\nmonday,1\n",
    "backup.zip": "x",
    "cache/features.npy": "x",
    "__MACOSX/._a.png": "x",
}
WORKERS = ("worker-0", "worker-1", "worker-2")


class Item(NamedTuple):
    number: int
    label: str
    split: str
    group: str


def draw_items(rng):
    """Each person is in one split, and may lack a class."""
    classes, items = rng.sample(CLASSES, 3), []
    for person, split in enumerate(["train"] * 7 + ["val", "test", "test"]):
        for label in rng.sample(classes, rng.choice((2, 3))) * rng.choice((1, 2)):
            items.append(Item(len(items), label, split, f"person {person}"))
    return rng.sample(items, len(items))


def put(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(str(text), encoding="utf-8")


def put_table(path, rows, rng):
    """As one of the programs saves it that people use."""
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("w", encoding=rng.choice(("utf-8", "utf-8-sig", "utf-16")), newline="") as file:
        csv.writer(file, delimiter=rng.choice(",;\t"), lineterminator=rng.choice(("\n", "\r\n"))).writerows(rows)


def put_files(folder, items, pattern):
    """A file holds the number of its item. A pattern without an ending gives folders of frames."""
    paths = {item: pattern.format(**item._asdict(), disk=item.number % 2) for item in items}
    for item, path in paths.items():
        for file in [path] if "." in path else [f"{path}/{frame:05}.jpg" for frame in (1, 2, 3)]:
            put(folder / file, item.number)
    return paths


def write_folders(pattern, folder, items, rng, options=""):
    put_files(folder, items, pattern)
    put(folder / "neurofed-data.toml", options)


def write_table(pattern, folder, items, rng, columns=("label", "split", "group")):
    slash = rng.choice("/\\")
    paths = put_files(folder, items, pattern)
    rows = [(path.replace("/", slash), *(getattr(item, name) for name in columns)) for item, path in paths.items()]
    put_table(folder / "labels.csv", [("file", *columns), *rows], rng)


def write_named_columns(folder, items, rng):
    put_files(folder, items, "images_part_{disk}/IMG{number}.png")
    rows = [(item.group, f"IMG{item.number}", item.label, item.split, item.number % 3) for item in items]
    put_table(folder / "clinic.csv", [("lesion", "scan", "dx", "use", "label"), *rows], rng)
    put(folder / "neurofed-data.toml", 'file = "scan"\nlabel = "dx"\ngroup = "lesion"\nsplit = "use"')


def write_lists(folder, items, rng):
    paths = put_files(folder, items, "images/{label}/{group}/{number}.png")
    for split in ("train", "val", "test"):
        put_table(folder / f"meta/{split}.txt", [[paths[item][7:]] for item in items if item.split == split], rng)


def write_roboflow(folder, items, rng):
    paths = put_files(folder, items, "{split}/{group}_png.rf.{number:032x}.png")
    classes = sorted({item.label for item in items})
    for split in ("train", "val", "test"):
        chosen = (item for item in items if item.split == split)
        rows = [(paths[item].partition("/")[2], *(int(item.label == name) for name in classes)) for item in chosen]
        put_table(folder / split / "_classes.csv", [("filename", *classes), *rows], rng)


def write_hugging_face(folder, items, rng):
    put_files(folder, items, "{split}/{number}.png")
    for split in ("train", "val", "test"):
        rows = [{"file_name": f"{i.number}.png", "label": i.label, "group": i.group} for i in items if i.split == split]
        put(folder / split / "metadata.jsonl", "\n".join(map(json.dumps, rows)))


def write_edge_impulse(folder, items, rng):
    files = [
        {
            "path": path,
            "category": i.split,
            "label": {"type": "label", "label": i.label},
            "metadata": {"group": i.group},
        }
        for i, path in put_files(folder, items, "{split}/sample.{number}.png").items()
    ]
    put(folder / "info.labels", json.dumps({"version": 1, "files": files}))


def write_label_studio(ending, folder, items, rng):
    put_files(folder, items, "photo ({number}).png")
    data = {
        i: {
            "image": f"/data/upload/3/{rng.getrandbits(32):08x}-photo_{i.number}.png",
            "split": i.split,
            "group": i.group,
        }
        for i in items
    }
    if ending == "csv":
        rows = [(i.number, 1, i.label, i.number, *data[i].values()) for i in items]
        put_table(folder / "project-3.csv", [("annotation_id", "annotator", "pet", "id", *data[items[0]]), *rows], rng)
    else:
        results = {i: [{"from_name": "pet", "type": "choices", "value": {"choices": [i.label]}}] for i in items}
        put(
            folder / "project-3.json",
            json.dumps([{"data": data[i], "annotations": [{"result": results[i]}]} for i in items]),
        )


def write_ranges(pattern, folder, items, rng):
    """A range starts at the second that is its item's number."""
    rows = [
        (path, f"0:{item.number:02}", item.number + 0.75, item.label, item.split)
        for item, path in put_files(folder, items, pattern).items()
    ]
    put_table(folder / "labels.csv", [("file", "start", "end", "label", "split"), *rows], rng)
    if "." not in pattern:
        put(folder / "neurofed-data.toml", "frame_rate = 0.05")  # three frames last as long as all ranges


WRITERS = {
    "images in splits": partial(write_folders, "{split}/{label}/{group}/{number}.png"),
    "images in classes": partial(write_folders, "{label}/{split}/{group}/{number}.png"),
    "images in containers": partial(write_folders, "all/{split}/{label}/images/{group}/{number}.png"),
    "images as stated": partial(
        write_folders, "{label}/{split}/{group}/{number}.png", options='layout="CLASS/SPLIT/FILE"'
    ),
    "images with a table": partial(write_table, "{number}.png"),
    "images on disks": partial(write_table, "disk{disk}/old/{number}.png"),
    "images in classes with a table": partial(write_table, "{label}/{number}.png"),
    "images with a table without labels": partial(write_table, "{label}/{number}.png", columns=("group", "split")),
    "images with named columns": write_named_columns,
    "images with lists": write_lists,
    "images of Roboflow": write_roboflow,
    "images of Hugging Face": write_hugging_face,
    "images of Edge Impulse": write_edge_impulse,
    "images of Label Studio, CSV": partial(write_label_studio, "csv"),
    "images of Label Studio, JSON": partial(write_label_studio, "json"),
    "clips in splits": partial(write_folders, "{split}/{label}/{group}/{number}.mp4"),
    "clips with a table": partial(write_table, "videos/{number}.mp4"),
    "clips as ranges": partial(write_ranges, "{group}/camera.mp4"),
    "clips as frames": partial(write_folders, "{split}/{label}/{group}/take{number}", options="frame_rate = 12"),
    "clips as frames with a table": partial(write_table, "{number}"),
    "clips as frames in classes with a table": partial(write_table, "{label}/take{number}"),
    "clips as ranges of frames": partial(write_ranges, "frames/{group}"),
}
FORMATS = {
    "images of Roboflow": "roboflow",
    "images of Edge Impulse": "edge_impulse",
    "images of Label Studio, CSV": "label_studio",
    "images of Label Studio, JSON": "label_studio",
}
"""The layouts that need a format. A plain table gives the same rows as these files of Hugging Face."""


def find_number(folder, example):
    if time_range := ClipPath.parse(example.path).time_range:
        assert time_range.end_s - time_range.start_s == 0.75
        return int(time_range.start_s)
    return int(list_source_files(folder / example.path)[0].read_text())


def read_items(folder, layout, split=""):
    listing = read_folder(folder, layout)
    assert listing.list_warnings() == []
    splits = {example: "test" if example.held_out else "train" for example in listing.examples}
    splits |= dict.fromkeys(listing.validation, "val")
    return [Item(find_number(folder, e), e.label, split or splits[e], (folder, e.unit)) for e in splits]


def join_groups(items):
    """The items without the names of their groups."""
    groups = defaultdict(list)
    for item in items:
        groups[item.group].append(item[:3])
    return sorted(map(sorted, groups.values()))


@pytest.mark.parametrize("name", [case_of(FORMATS[name], name) if name in FORMATS else name for name in WRITERS])
@pytest.mark.parametrize(
    "seed",
    [
        0,
        *(pytest.param(seed, marks=pytest.mark.slow) for seed in (1, 2)),
        *(pytest.param(seed, marks=pytest.mark.drill) for seed in (3, 4, 5)),
    ],
)
def test_every_layout_and_its_parts_give_the_same_set(tmp_path, name, seed):
    rng = random.Random(f"{name} {seed}")
    folder, parts, kind = tmp_path / "data", tmp_path / "parts", name.split()[0]
    items, layout = draw_items(rng), Layout((kind,))
    WRITERS[name](folder, items, rng)
    for path in rng.sample(sorted(STRAYS), 5):
        put(folder / path, STRAYS[path])
    put(folder / rng.choice(("intro.mp4", "logo.png")), "x")
    assert summarize_folder(folder).kind == kind
    assert join_groups(read_items(folder, layout)) == join_groups(items)

    scheme = ("iid", "dirichlet", "classes")[seed % 3]
    write_partition(partition_folder(folder, WORKERS, scheme, seed, alpha=0.3, classes=1), parts, lambda: None)
    found = [*read_items(parts / "test", layout, "test"), *read_items(parts / "val", layout, "val")]
    for worker in WORKERS:
        assert summarize_folder(parts / worker).kind == kind
        own = read_items(parts / worker, layout, "train")
        private, _ = OwnFolder("a", {"data-a": str(parts / worker)}).load_units(layout, StateStore(tmp_path), worker)
        assert [example.unit for example in private.train] == [item.group[1] for item in own]
        found += own
    assert join_groups(found) == join_groups(items)
