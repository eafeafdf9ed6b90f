"""The captioners for real videos, on clips in which one of two photos moves. A caption says which, and where to.

Each clip also occurs reversed, so a model that ignores the order of frames names at most half of the directions.
"""

from __future__ import annotations

import shutil
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import cast

import numpy as np
from PIL import Image

from benchmarks.paper_parts.central import train_task
from benchmarks.pretrained.federation import write_tiny_backbone
from workloads.own_data import CAPTIONS, OwnData, list_examples
from workloads.readers.videos import Bytes
from workloads.super_resolution.photos.images import iter_package_photos
from workloads.video_captioning import WORKLOAD
from workloads.video_captioning.pretrained.task import PretrainedCaptioning

_NAMES = {"chelsea": "cat", "coffee": "cup", "astronaut": "woman", "rocket": "rocket"}
_DIRECTIONS = ("right", "left"), ("down", "up")
_FRAMES, _SIDE, _PHOTO_SIDE, _MARGIN = 8, 160, 64, 16
_PAIRS = {"train": 90, "validation": 20, "test": 40}


def write_clips(folder: Path, pairs: Mapping[str, int]) -> None:
    """Write the folders `validation` and `test`. Each has the training clips, and its own as the held-out ones."""
    found = dict([*iter_package_photos("train"), *iter_package_photos("test")])
    photos = {
        word: np.asarray(Image.fromarray(found[name]).resize((_PHOTO_SIDE,) * 2)) for name, word in _NAMES.items()
    }
    rng, captions = np.random.default_rng(1), dict[str, dict[str, str]]()
    for part, count in pairs.items():
        (folder / "clips" / part).mkdir(parents=True)
        for number in range(count):
            actor, bystander = rng.permutation(list(photos))[:2]
            frames = _draw_clip(photos[actor], photos[bystander], rng)
            frames = frames.swapaxes(1, 2) if number % 2 else frames
            for direction, clip in zip(_DIRECTIONS[number % 2], (frames, frames[::-1]), strict=True):
                _write_video(folder / "clips" / part / f"{number}-{direction}.avi", clip)
                captions.setdefault(part, {})[f"{number}-{direction}.avi"] = f"the {actor} moves {direction}"
    for held_out in ("validation", "test"):
        sources = {"train": "train", "test": held_out}
        for name, part in sources.items():
            shutil.copytree(folder / "clips" / part, folder / held_out / name, copy_function=_link)
        rows = [f"{name}/{file},{text}\n" for name, part in sources.items() for file, text in captions[part].items()]
        (folder / held_out / CAPTIONS).write_text("".join(rows))


def _link(source: str, target: str) -> None:
    """With links, both folders share the cached features."""
    Path(target).symlink_to(source)


def _draw_clip(actor: Bytes, bystander: Bytes, rng: np.random.Generator) -> Bytes:
    """The actor moves to the right in one half of the frame. The bystander rests in the other."""
    room = _SIDE - _PHOTO_SIDE
    lane, other_lane = rng.permutation([rng.integers(_MARGIN), room - rng.integers(_MARGIN)])
    frames = np.full((_FRAMES, _SIDE, _SIDE, 3), rng.integers(90, 160), np.uint8)
    frames[:, other_lane:, rng.integers(room) :][:, :_PHOTO_SIDE, :_PHOTO_SIDE] = bystander
    path = np.linspace(rng.integers(_MARGIN), room - rng.integers(_MARGIN), _FRAMES).astype(int)
    for frame, left in zip(frames, path, strict=True):
        frame[lane:, left:][:_PHOTO_SIDE, :_PHOTO_SIDE] = actor
    return frames


def _write_video(path: Path, frames: Bytes) -> None:
    import av  # an extra, which the other controls do not need

    with av.open(str(path), "w") as file:
        stream = file.add_stream("ffv1", rate=_FRAMES)
        stream.width = stream.height = _SIDE
        for frame in frames:
            file.mux(stream.encode(av.VideoFrame.from_ndarray(np.ascontiguousarray(frame), "rgb24")))
        file.mux(stream.encode())


def measure_direction(
    work: Path, preset: str, changes: Mapping[str, str], seed: int, *, quick: bool, held_out: str = "test"
) -> float:
    """Train a preset with some changed settings. Returns the share of the captions that have the right direction."""
    folder = work / "moving photos"
    if not (folder / "test" / CAPTIONS).is_file():
        shutil.rmtree(folder, ignore_errors=True)
        write_clips(folder, dict.fromkeys(_PAIRS, 4) if quick else _PAIRS)
    if quick:
        preset, changes = "pretrained", {**changes, "backbone": write_tiny_backbone(work), "size": "32", "rounds": "1"}
    # A clip has only one caption
    settings = replace(WORKLOAD.settings(preset, changes), captions=1, vocabulary_size=20)
    task = cast(PretrainedCaptioning, WORKLOAD.prepare(settings, seed))
    task.use_own_data(OwnData(folder / held_out, list_examples(folder / held_out, settings.takes)))
    model = task.build_model()
    for step in range(len(task.sum_sizes(model))):
        task.apply_totals(model, step, task.compute_sums(model, step, 0, 1, lambda *_: None))
    train_task(task, model, range(1, settings.rounds + 1))
    pairs = zip(task.write_captions(model, task.data.test), task.data.test.references(), strict=True)
    return float(np.mean([written[-1:] == references[0][-1:] for written, references in pairs]))
