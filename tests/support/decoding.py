"""Counts the frames that commands decode."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from unittest import mock

from click.testing import CliRunner

import neurofed
from neurofed.cli.data.commands import check, split
from neurofed.local_fleet import LocalData
from neurofed.simulation import run as simulation
from support.backbones import write_tiny_resnet
from support.gestures import CLASSES, FRAMES, draw_gesture
from workloads.readers.video_stream import VideoStream

_TAKES = 5


@contextmanager
def record_decoding() -> Iterator[list[int]]:
    """Context manager: a list with the time stamp of each frame that this process decodes."""
    stamps: list[int] = []

    def watch(decode: Callable[..., Iterator[Any]]) -> Callable[..., Iterator[Any]]:
        def watched(*arguments: Any) -> Iterator[Any]:
            for frame in decode(*arguments):
                stamps.append(frame.pts)
                yield frame

        return watched

    methods: dict[str, Any] = {
        name: watch(getattr(VideoStream, name)) for name in ("_decode_strictly", "_decode_packets")
    }
    with mock.patch.multiple(VideoStream, **methods):
        yield stamps


def count_decoded_frames(work: Path, preset: str, *, checks: bool) -> dict[str, int]:
    """The frames of some drawn clips, and those that a check and two runs decode. Each run has its own split."""
    from support.grey_videos import write_grey  # needs the extra video

    clips = work / "clips"
    for label in CLASSES:
        for take in range(_TAKES):
            write_grey(clips / "train" / label / f"{take}.mp4", draw_gesture(label, 40 + 20 * take))
    settings = write_tiny_settings(work, preset)
    counts = {"frames": len(CLASSES) * _TAKES * FRAMES}
    if checks:
        changes = [f"--set={name}={value}" for name, value in settings.items()]
        with record_decoding() as stamps:
            _invoke(check, clips, "--workload=tclsta", f"--preset={preset}", *changes)
        counts["check"] = len(stamps)
    for seed, name in enumerate(("first_run", "second_run")):
        for label in CLASSES:  # each run has new test clips
            os.renames(clips / "train" / label / f"{seed}.mp4", clips / "test" / label / f"{seed}.mp4")
        with record_decoding() as stamps:
            _invoke(split, clips, work / f"parts-{seed}", "--workers=2", f"--seed={seed}")
            simulate_round(work / name, work / f"parts-{seed}", preset, settings)
        counts[name] = len(stamps)
    return counts


def write_tiny_settings(work: Path, preset: str) -> dict[str, str]:
    """Write a tiny backbone, and return the settings with which a video preset uses it."""
    write_tiny_resnet(backbone := work / "tiny.safetensors")
    settings = {"workload.backbone": str(backbone), "workload.size": "32"}
    if preset == "fused":
        settings["workload.frozen_backbone"] = str(backbone)
    return settings


def simulate_round(folder: Path, parts: Path, preset: str, settings: dict[str, str]) -> None:
    """Train two workers in this process."""
    run = neurofed.run_spec("tclsta", preset=preset, workers=2, rounds=1, data="own", settings=settings)
    data, options = LocalData("own", parts), simulation.SimulationOptions(2, (run.chip,))
    simulation.train(simulation.begin(folder, run, options, data), options, data=data)


def _invoke(command: Any, *arguments: object) -> None:
    result = CliRunner().invoke(command, list(map(str, arguments)), catch_exceptions=False)
    assert result.exit_code == 0, result.output
