"""A row of any table has the frames that FFmpeg shows at its times, or the user is told."""

import csv
import io
import json
from fractions import Fraction

import numpy as np
import pytest
from support.common import need
from support.formats import case_of
from support.numbered_videos import read_number, read_numbers, write_numbered

from workloads.data.private.listing import Layout, read_folder
from workloads.data.private.split import partition_folder, write_partition

CLIPS = Layout(("clips",))
RATES = (5, 12, 25, Fraction(30000, 1001), 50)
FORMATS = (("mp4", "mpeg4"), ("mp4", "libx264"), ("mkv", "libx264"), ("mov", "mpeg4"), ("ts", "libx264"))


def play(path):
    """The time of each frame on the clock of the file, from decoding all of it."""
    av = need("av", "video")
    with av.open(str(path)) as file:
        shown = {read_number(one.to_ndarray(format="gray")): one.time for one in file.decode(video=0)}
        assert list(shown) == list(range(len(shown)))
        return np.array(list(shown.values())) - file.start_time / av.time_base


def record(folder, name, rng):
    rate = RATES[rng.integers(len(RATES))]
    ending, codec = FORMATS[rng.integers(len(FORMATS))]
    gaps = np.ones(int(5 * rate), int)
    gaps[0] = rng.choice([0, 1, int(2.5 * rate)])
    if rng.random() < 0.5:
        gaps[rng.integers(3, len(gaps) - 3)] = int(3 * rate)
    return write_numbered(folder / f"{name}.{ending}", gaps.cumsum(), rate, codec, has_sound=rng.random() < 0.7)


def format_clock(time_s):
    return f"00:{time_s // 60:02.0f}:{time_s % 60:06.3f}"


def save(path, rows, rng, delimiters=",;\t"):
    """As one of several programs would."""
    text = io.StringIO()
    csv.writer(text, delimiter=rng.choice(list(delimiters)), lineterminator=rng.choice(["\n", "\r\n"])).writerows(rows)
    path.write_bytes(text.getvalue().encode(rng.choice(["utf-8", "utf-8-sig", "utf-16"])))


def write_table(titles, convert):
    def write(folder, rows, rng):
        save(folder / "labels.csv", [("file", *titles, "label"), *((f, *convert(a, b), c) for f, a, b, c in rows)], rng)

    return write


def write_elan(folder, rows, rng):
    titles = [("Begin Time - hh:mm:ss.ms", "End Time - hh:mm:ss.ms", "Tier 1")] * rng.integers(2)
    for file in {row[0] for row in rows}:
        own = [(format_clock(a), format_clock(b), label) for name, a, b, label in rows if name == file]
        lines = [*titles, *own] if titles else [("default", "", *row) for row in own]
        save((folder / file).with_suffix(".txt"), lines, rng, "\t")


def write_activity_net(folder, rows, rng):
    database = {file.partition(".")[0]: {"subset": "training", "annotations": []} for file, *_ in rows}
    for file, start, end, label in rows:
        database[file.partition(".")[0]]["annotations"].append({"segment": [start, end], "label": label})
    (folder / "activity_net.json").write_text(json.dumps({"version": "1.3", "database": database}))


def write_label_studio(folder, rows, rng):
    """The project has 100 frames a second, unlike any video."""
    tasks = {file: [] for file, *_ in rows}
    for file, start, end, label in rows:
        tasks[file].append(
            {"ranges": [{"start": round(100 * start) + 1, "end": round(100 * end)}], "timelinelabels": [label]}
        )
    titles = ("annotation_id", "annotator", "fps", "video", "videoLabels")
    lines = [(1, 1, 100, f"/data/upload/1/0a1b2c3d-{file}", json.dumps(values)) for file, values in tasks.items()]
    save(folder / "project-1.csv", [titles, *lines], rng)


IN_SECONDS = {
    "seconds": write_table(("start", "end"), lambda start, end: (start, end)),
    "clocks": write_table(("clip_start", "clip_end"), lambda start, end: (format_clock(start), format_clock(end))),
    "milliseconds": write_table(("start_msec", "length"), lambda a, b: (round(1000 * a), round(1000 * (b - a)))),
    "ELAN": write_elan,
    "ActivityNet": write_activity_net,
    "Label Studio": write_label_studio,
}
READERS = {"ELAN": "elan", "ActivityNet": "activity_net", "Label Studio": "label_studio"}
IN_FRAMES = {
    "frames": write_table(("first_frame", "last_frame"), lambda start, end: (start, end - 1)),
    "numbers of frames": write_table(("start_frame", "duration"), lambda start, end: (start, end - start)),
}


def list_shown(times_s, start_s, end_s):
    """The frames that begin in a range. If these are fewer than two, the frame from before counts too."""
    first, end = np.searchsorted(times_s, [start_s - 1e-3, end_s - 1e-3])
    if end - first > 1:
        return [set(range(first, end))]
    return [set(range(first, end)), set(range(max(0, first - 1), end))]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize(
    "kind", [case_of(READERS[kind], kind) if kind in READERS else kind for kind in IN_SECONDS | IN_FRAMES]
)
def test_a_range_has_the_frames_that_are_shown(tmp_path, kind, seed):
    rng = np.random.default_rng([seed, *kind.encode()])
    folder = tmp_path / "data"
    rows = []
    expected = {}
    for name in ("monday", "tuesday"):
        times_s = play(path := record(folder, name, rng))
        for label in (f"{name}-{number}" for number in range(5)):
            if kind in IN_FRAMES:
                start = int(rng.integers(len(times_s) - 2))
                end = int(rng.integers(start + 2, len(times_s) + 1))
                expected[label] = [set(range(start, end))]
            else:
                start = round(rng.uniform(max(0, times_s[0] - 0.3), times_s[-1] - 0.3), 2)
                end = round(start + rng.uniform(0.6, 1.2), 2)
                expected[label] = list_shown(times_s, start, end)
            if all(row[:3] != (path.name, start, end) for row in rows):
                rows.append((path.name, start, end, label))
        rows.append((path.name, 900, 902, "impossible"))
    (IN_SECONDS | IN_FRAMES)[kind](folder, rows, rng)

    listing = read_folder(folder, CLIPS)
    assert [reason.count("but") for _, reason in listing.unused_rows] == [1, 1]
    assert len(listing.list_warnings()) == 1
    write_partition(partition_folder(folder, ["worker-0"], "iid", 0, alpha=1, classes=1), tmp_path / "parts", int)
    for place in (folder, tmp_path / "parts/worker-0"):
        examples = read_folder(place, CLIPS).examples
        assert {example.label for example in examples} == {row[3] for row in rows} - {"impossible"}
        for example in examples:
            numbers = read_numbers(place / example.path)
            assert numbers == sorted(numbers)
            assert numbers
            assert set(numbers) in expected[example.label], example.path
