"""Generated folders: every file is accounted for, a run reads what the check counts, and a split loses nothing."""

import hashlib
import io
import json
import os
import random
from collections import Counter

import pytest
from PIL import Image

from neurofed.errors import ConfigError
from workloads.data.private.check import check_folder
from workloads.data.private.inspection import inspect_files
from workloads.data.private.listing import read_folder
from workloads.data.private.split import partition_folder, write_partition
from workloads.own_data import Layout, OwnData
from workloads.readers.squares import SquareReader

FOLDERS = ("train", "Training", "test", "val", "images", "cat", "dog", "7", "青\u3000信号", "runs", "@eaDir", ".git")
FILES = (*(f"{n}.png" for n in range(12)), "0_0.png", "0_1.png", "bad.png", "empty.png", "._1.png", "a.zip", "README")
PATTERNS = ("{c}/", "{c}/{s}/", "{s}/{c}/", "all/{s}/images/{c}/", "", "images/")


def write_tree(folder, rng):
    """A usual layout with stray files, links and perhaps a table. Returns the paths of all files and links."""
    pattern, classes, splits = rng.choice(PATTERNS), rng.sample(FOLDERS, 3), rng.sample(FOLDERS[:4], 3)
    places = [pattern.format(c=rng.choice(classes), s=rng.choice(splits)) for _ in range(30)]
    places += [
        "".join(f"{name}/" for name in rng.choices(FOLDERS, k=rng.randrange(4))) for _ in range(rng.randrange(4))
    ]
    paths = sorted({place + rng.choice(FILES) for place in places})
    for path in paths:
        content = io.BytesIO()
        Image.frombytes("RGB", (4, 4), rng.randbytes(48)).save(content, "png")
        (folder / path).parent.mkdir(parents=True, exist_ok=True)
        (folder / path).write_bytes(content.getvalue()[: {"bad.png": 20, "empty.png": 0}.get(os.path.split(path)[1])])
    if "{c}" not in pattern or rng.random() < 0.2:
        rows = (f"{path},{rng.choice(('AC/DC', 'train', '.22', 'cat'))}\n" for path in paths if rng.random() < 0.9)
        (folder / "labels.csv").write_text("file,label\n" + "".join(rows), encoding="utf-8")
        paths.append("labels.csv")
    for name, target in (("loop", folder), ("gone.png", "nowhere")):
        parent = rng.choice(paths).rpartition("/")[0]
        (folder / parent / name).symlink_to(target)
        paths.append(f"{parent}/{name}".lstrip("/"))
    return paths


@pytest.mark.slow
@pytest.mark.parametrize("by_class", [True, False])
def test_every_file_is_used_held_out_or_left_out_for_a_reason(tmp_path, by_class):
    layout, read, outcomes = Layout(("images",), by_class), SquareReader(4), Counter()
    for seed in range(80):
        folder = tmp_path / str(seed)
        paths = write_tree(folder, random.Random(seed))
        try:
            listing = read_folder(folder, layout)
        except ConfigError as error:
            outcomes["two readings" if "two readings" in str(error) else str(error)] += 1
            continue
        outcomes["read"] += 1
        report = check_folder(folder, layout, listing, inspect_files(folder, listing.examples, read, lambda: None))
        used = [example.path for example, _ in OwnData(folder, ()).read(listing.examples, read)]
        assert len(used) == sum(report.total), seed
        accounts = [*used, *(one.path for one in listing.validation), *listing.tables, *report.left_out]
        for path in paths:
            fitting = [one for one in accounts if one == path or (one.endswith("/") and f"{path}/".startswith(one))]
            assert len(fitting) == 1, (seed, path, fitting)
        assert all(bool(example.label) == by_class for example in listing.examples), seed
    assert outcomes.keys() <= {"read", "two readings"}
    assert outcomes["read"] >= 60


@pytest.mark.slow
@pytest.mark.parametrize("scheme", ["iid", "dirichlet", "classes"])
def test_a_split_keeps_every_example_with_its_class_and_every_worker_can_train(tmp_path, scheme):
    done = 0
    for seed in range(50):
        folder, parts = tmp_path / str(seed), tmp_path / f"parts-{seed}"
        write_tree(folder, random.Random(seed))
        try:
            division = partition_folder(folder, ("a", "b", "c"), scheme, seed, alpha=0.001, classes=1)
        except ConfigError:
            continue
        done += 1
        write_partition(division, parts, lambda: None)
        layout, found = Layout(("images",), bool(division.listing.examples[0].label)), Counter()
        for name in division.parts:
            examples = read_folder(parts / name, layout).examples
            assert name in ("test", "val") or not all(one.held_out for one in examples), (seed, name)
            found.update(((parts / name / one.path).stat().st_ino, one.label) for one in examples)
        whole = [*division.listing.examples, *division.listing.validation]
        assert found == Counter(((folder / one.path).stat().st_ino, one.label) for one in whole), seed
    assert done >= 25


@pytest.mark.parametrize(
    ("pattern", "released"),
    [
        ("{c}/{n}.png", "d06e9d462fc687c4"),
        ("{c}/day {s}/{n}.jpg", "953d0a6100a19e61"),
        ("{split}/{c}/{n}.png", "b92c76f38fa24c28"),
        ("{split}/{c}/{s}/{n}.png", "c65fc8bba57438e7"),
    ],
)
def test_folders_have_the_examples_and_held_out_files_of_the_released_version(tmp_path, pattern, released):
    """The digests were computed with commit 56632f8."""
    for n in range(300):
        label, split = ("train", "bus", "cafe\u0301")[n % 3], ("train", "Test", "val", "train")[n % 4]
        path = tmp_path / pattern.format(c=label, n=n, s=n // 12, m=n % 12 // 3, split=split)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(str(n))
    layouts = [Layout(("images",), by_class) for by_class in (True, False)]
    found = [example[:3] for layout in layouts for example in read_folder(tmp_path, layout).examples]
    assert hashlib.sha256(json.dumps(found).encode()).hexdigest()[:16] == released
