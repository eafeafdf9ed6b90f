"""Tiny generated stand-ins for the files that a page assumes, and for the pretrained networks on the hub."""

from __future__ import annotations

import json
import zlib
from collections.abc import Callable
from pathlib import Path

import numpy as np
from PIL import Image
from support import events
from support.backbones import write_tiny_resnet
from support.esrgan_source import write_tiny_esrgan
from support.folders import CLASSES, write_image
from support.grey_videos import write_grey
from support.tiny_clip import write_tiny_clip
from support.tiny_resnet18 import write_tiny_resnet18
from support.tiny_xclip import write_tiny_xclip

Writer = Callable[[Path], object]
_PER_CLASS = 15


def write_hub_cache(folder: Path) -> None:
    """Fill a cache of the Hugging Face hub, so that the presets find their backbones by name."""

    def add_model(name: str) -> Path:
        model = folder / f"models--{name.replace('/', '--')}"
        (model / "refs").mkdir(parents=True)
        (model / "refs/main").write_text("tiny")
        (files := model / "snapshots/tiny").mkdir(parents=True)
        config = {"architecture": "resnet18", "pretrained_cfg": {"mean": [0.5] * 3, "std": [0.25] * 3}}
        (files / "config.json").write_text(json.dumps(config))
        return files / "model.safetensors"

    write_tiny_resnet(add_model("timm/resnet18.a1_in1k"))
    write_tiny_resnet(add_model("timm/resnet50.a1_in1k"), bottleneck=True)
    weights = add_model("timm/resnet18.tv_in1k")
    write_tiny_resnet18(weights.parent).rename(weights)
    weights = add_model("microsoft/xclip-base-patch32")
    write_tiny_xclip(weights.parent).rename(weights)
    weights = add_model("timm/resnet50_clip.openai").with_name("open_clip_model.safetensors")
    write_tiny_clip(weights.parent).rename(weights)


def _seed(path: Path) -> np.random.Generator:
    """Each file gets its own content, because copies of training files are not scored."""
    path.parent.mkdir(parents=True, exist_ok=True)
    return np.random.default_rng(zlib.crc32(bytes(path)))


def _write_video(path: Path, frames: int = 16) -> None:
    """A square that moves to the side that the folder or the file is named after."""
    rng = _seed(path)
    pixels, top = rng.uniform(0, 40, (frames, 48, 48)), rng.integers(36)
    for number, frame in enumerate(pixels):
        frame[top : top + 12, number % 16 * 2 :][:, :12] = 220
    write_grey(path, pixels[:, :, ::-1] if "left" in str(path) else pixels)


def _write_videos(folder: Path) -> None:
    for label in CLASSES:
        for number in range(_PER_CLASS):
            _write_video(folder / label / f"{number}.mp4")


def _write_captioned_videos(folder: Path) -> None:
    captions = {f"{label}{n}.mp4": f"a square moves {label}" for label in CLASSES for n in range(_PER_CLASS)}
    for name in captions:
        _write_video(folder / name)
    (folder / "captions.csv").write_text("".join(f"{name},{caption}\n" for name, caption in captions.items()))


def _write_images(folder: Path, names: tuple[str, ...] = CLASSES, per_class: int = 2 * _PER_CLASS) -> None:
    for index, name in enumerate(names):
        for number in range(per_class):
            path = folder / name / str(number)
            write_image(path, CLASSES[index % 2], _seed(path), side=32)


def _write_photo(path: Path) -> None:
    pixels = _seed(path).integers(0, 256, (12, 12, 3), np.uint8)
    Image.fromarray(pixels).resize((128, 128), Image.Resampling.BICUBIC).save(path)


def _write_photos(folder: Path) -> None:
    for number in range(12):
        _write_photo(folder / f"{number}.png")


def _write_cifar10(folder: Path) -> None:
    for split, per_class in (("train", 4), ("test", 1)):
        _write_images(folder / split, tuple("abcdefghij"), per_class)


def _write_nmnist(folder: Path) -> None:
    """An event has five bytes: column, row, and its polarity with its time."""
    for split in ("Train", "Test"):
        for number in range(20):
            path = folder / split / str(number % 10) / f"{number:05}.bin"
            places = _seed(path).integers(34, size=(50, 2))
            path.write_bytes(b"".join(bytes((x, y, 0, time, 0)) for time, (x, y) in enumerate(places)))


def _write_dvs_gesture(folder: Path) -> None:
    for split in ("train", "test"):
        path = folder / f"user_{split}.aedat"
        places = _seed(path).integers(128, size=(2200, 2)).tolist()
        path.write_bytes(events.aedat3([(time, x, y, time % 2) for time, (x, y) in enumerate(places)]))
        rows = "".join(f"{n % 11 + 1},{100 * n},{100 * n + 100}\n" for n in range(22))
        (folder / f"user_{split}_labels.csv").write_text(f"class,startTime_usec,endTime_usec\n{rows}")
        (folder / f"trials_to_{split}.txt").write_text(f"{path.name}\n")


WRITERS: dict[str, Writer] = {
    "video": _write_video,
    "long video": lambda path: _write_video(path, frames=80),
    "videos": _write_videos,
    "captioned videos": _write_captioned_videos,
    "images": _write_images,
    "glass and paper": lambda folder: _write_images(folder, ("glass", "paper")),
    "photo": _write_photo,
    "photos": _write_photos,
    "CIFAR-10": _write_cifar10,
    "N-MNIST": _write_nmnist,
    "DVS Gesture": _write_dvs_gesture,
    "Real-ESRGAN": write_tiny_esrgan,
}
