"""The sets of labelled clips. Each is a folder `{train,test}/CLASS/[PERSON/]FILE`."""

from __future__ import annotations

import csv
import shutil
import zlib
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

import av
import cv2
import numpy as np
from support.archives import extract_archive
from support.places import data_folder

from workloads.data.synthetic.moving_actions import CLASSES, MovingActions, labels
from workloads.readers.videos import Bytes, read_frames, read_video

ACTIONS, TOPICS, DISTANT, DIGITS = "weizmann9", "topics8", "weizmann9 from afar", "digits"
FILMS, FILMS_2, FILMS_3 = "jhmdb", "jhmdb, split 2", "jhmdb, split 3"
FEW, TWO_CLASSES = "jhmdb, three clips a class", "weizmann9, run and walk"
SAMPLE = "jhmdb, sample"
"""The training clips of `FEW`, and one test clip of each class."""
CAPTIONED = "captioned"
"""The clips of msvd514 with their captions. It has no classes."""
SIGNS = "dvs-sign-v2e"
"""Event recordings, which were simulated from videos."""
GESTURES, EXERCISES = "msr-action3d", "ucf-exercises"
_ARCHIVES = {
    EXERCISES: "ucf-exercises.tar.gz",
    GESTURES: "msr-action3d.tar.gz",
    FILMS: "jhmdb.tar.gz",
    SIGNS: "dvs-sign-v2e.tar.gz",
    ACTIONS: "weizmann9.tar",
    TOPICS: "msvd514.tar.gz",
    CAPTIONED: "msvd514.tar.gz",
}
_SOURCES = {DISTANT: (ACTIONS, TOPICS), TWO_CLASSES: (ACTIONS,)} | dict.fromkeys(
    (FILMS_2, FILMS_3, FEW, SAMPLE), (FILMS,)
)
_SPLITS_FILE, _FEW_CLIPS = "jhmdb-splits.csv", 3
_SCENE_ROWS, _SCENE_COLUMNS, _SCENES_A_PERSON = 240, 320, 3


def unpack(name: str, work: Path) -> Path:
    """Make a set in `work`, unless it is there."""
    folder, partial = work / name, work / "partial"
    if not folder.exists():
        sources = [unpack(source, work) for source in _SOURCES.get(name, ())]
        shutil.rmtree(partial, ignore_errors=True)
        if name == DISTANT:
            _place_in_scenes(sources[0], sources[1], partial / name)
        elif sources:
            for part, file in _select_clips(name, sources[0]):
                link = partial.joinpath(name, part, *file.relative_to(sources[0]).parts[1:])
                link.parent.mkdir(parents=True, exist_ok=True)
                link.symlink_to(file)  # so all sets share the cached features
        elif name == DIGITS:
            _write_digits(partial / name)
        elif (archive := data_folder() / "video" / _ARCHIVES[name]).is_file():
            extract_archive(archive, partial)
            if name == FILMS:
                (partial / _SPLITS_FILE).replace(work / _SPLITS_FILE)
        else:
            raise SystemExit(f"there is no {archive}: set NEUROFED_DATA, or use --quick")
        (partial / name).rename(folder)
    return folder


def give_each_person_a_worker(source: Path, target: Path, validators: Sequence[str] = ()) -> Path:
    """Make the parts of a run, unless they are there. Training people who are `validators` replace the test clips."""
    if target.exists():
        return target
    files = sorted((source / "train").rglob("*.mp4"))
    people = sorted({file.parent.name for file in files} - set(validators))
    owners = {person: f"worker-{number}" for number, person in enumerate(people)}
    if not validators:
        files += (source / "test").rglob("*.mp4")
    partial = target.with_name("partial")
    shutil.rmtree(partial, ignore_errors=True)
    for file in files:
        link = partial.joinpath(owners.get(file.parent.name, "test"), *file.parts[-3:])
        link.parent.mkdir(parents=True, exist_ok=True)
        link.symlink_to(file)
    return partial.rename(target)


def _select_clips(name: str, source: Path) -> Iterator[tuple[str, Path]]:
    """The clips of a set that is made of another one, each after its part."""
    if name in (FILMS_2, FILMS_3):
        for row in csv.DictReader(source.with_name(_SPLITS_FILE).read_text().splitlines()):
            yield row[f"split{name[-1]}"], source / row["file"]
        return
    for folder in sorted(source.glob("t*/*/")):
        part, files = folder.parent.name, sorted(folder.rglob("*.mp4"))
        if name == TWO_CLASSES:
            files = files if folder.name in ("run", "walk") else []
        elif part == "train":
            files = list({file.parent: file for file in files}.values())[:_FEW_CLIPS]
        elif name == SAMPLE:
            files = files[:1]
        yield from ((part, file) for file in files)


def _place_in_scenes(actions: Path, topics: Path, target: Path) -> None:
    """A fixed camera far away: each clip is 48 to 80 pixels wide, anywhere in one of its person's still scenes."""
    scenes = sorted((topics / "train").rglob("*.mp4"))[::4]
    for file in sorted(actions.rglob("*.mp4")):
        path = file.relative_to(actions)
        rng = np.random.default_rng(zlib.crc32(path.as_posix().encode()))
        still = scenes[int(file.parent.name[1:]) * _SCENES_A_PERSON + rng.integers(_SCENES_A_PERSON)]
        scene = cv2.resize(read_frames(still, 1, _SCENE_ROWS, colour=True)[0], (_SCENE_COLUMNS, _SCENE_ROWS))
        side = int(rng.integers(48, 81))
        top, left = rng.integers((_SCENE_ROWS - side, _SCENE_COLUMNS - side))
        clip = read_video(file, side, colour=True).frames
        frames = np.repeat(scene[None], len(clip), 0)
        frames[:, top : top + side, left : left + side] = clip
        _write_video(target / path, frames)


def _write_digits(target: Path) -> None:
    generator = MovingActions(0, 8, 32)
    for part, count in (("train", 120), ("test", 36)):
        for index, label in enumerate(labels(range(count))):
            if label < 4:
                clip = (255 * generator.clips(part, [index], 0)[0]).astype(np.uint8)  # type: ignore[arg-type]
                _write_video(target / part / CLASSES[label] / f"{index}.mp4", clip[..., None].repeat(3, 3))


def _write_video(path: Path, frames: Iterable[Bytes]) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    images = [av.VideoFrame.from_ndarray(frame, format="rgb24") for frame in frames]
    with av.open(str(path), "w") as container:
        stream = container.add_stream("libx264", 25, options={"preset": "ultrafast", "crf": "21", "threads": "1"})
        stream.width, stream.height = images[0].width, images[0].height
        for image in (*images, None):
            container.mux(stream.encode(image))
