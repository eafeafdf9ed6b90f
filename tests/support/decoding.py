"""Counts the frames that commands decode."""

from __future__ import annotations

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
from workloads.data.video_stream import VideoStream

_TAKES = 4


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
            write_grey(clips / label / f"{take}.mp4", draw_gesture(label, 40 + 20 * take))
    write_tiny_resnet(backbone := work / "tiny.safetensors")
    settings = {"workload.backbone": str(backbone), "workload.size": "32"}
    if preset == "fused":
        settings["workload.frozen_backbone"] = str(backbone)
    counts = {"frames": len(CLASSES) * _TAKES * FRAMES}
    if checks:
        changes = [f"--set={name}={value}" for name, value in settings.items()]
        with record_decoding() as stamps:
            _invoke(check, clips, "--workload=tclsta", f"--preset={preset}", *changes)
        counts["check"] = len(stamps)
    for seed, name in enumerate(("first_run", "second_run")):
        run = neurofed.run_spec("tclsta", preset=preset, workers=2, rounds=1, data="own", settings=settings)
        options = simulation.SimulationOptions(2, (run.chip,))
        with record_decoding() as stamps:
            _invoke(split, clips, work / f"parts-{seed}", "--workers=2", f"--seed={seed}")
            data = LocalData("own", work / f"parts-{seed}")
            simulation.train(simulation.begin(work / name, run, options, data), options, data=data)
        counts[name] = len(stamps)
    return counts


def _invoke(command: Any, *arguments: object) -> None:
    result = CliRunner().invoke(command, list(map(str, arguments)), catch_exceptions=False)
    assert result.exit_code == 0, result.output
