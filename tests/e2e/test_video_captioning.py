"""Video captioning federated with real processes over real gRPC, and captions from the run that was trained."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from workloads.video_captioning.text.vocabulary import Vocabulary

pytestmark = pytest.mark.e2e

TINY = ("--workload", "video-captioning", "--preset", "tiny", "--seed", "3", "--local-steps", "2")


def test_a_run_is_trained_reported_and_captions_clips(federation: Any, tmp_path: Path) -> None:
    report = federation.train(*TINY, run_id="told")
    assert report["headline"] == "cider"
    for view in report["rounds"]:
        assert {"bleu-4", "cider", "meteor", "rouge-l"} <= set(view["metrics"])
        assert all(part["energy_j"] > 0 for part in view["workers"])
    published = federation.events("told", "samples_published")
    assert len(published[-1].samples_published.samples) == 6

    picture = tmp_path / "clip.png"
    told = federation.command("caption", "test:2", "--run", "told", "--picture", str(picture), "--json")
    assert told.returncode == 0, told.stderr
    answer = json.loads(told.stdout)
    assert answer["round"] == 2
    assert len(answer["references"]) == 5
    assert picture.read_bytes().startswith(b"\x89PNG")
    # The caption is the one that the run itself has published of this clip.
    shown = published[-1].samples_published.samples[2].caption
    assert shown.startswith(answer["caption"][:80])

    for video in ("test:99", "absent.mp4"):
        refused = federation.command("caption", video, "--run", "told")
        assert refused.returncode == 10
        assert repr(video) in refused.stderr


@pytest.mark.slow
def test_another_vocabulary_is_refused_with_the_reason(federation: Any, tmp_path: Path) -> None:
    Vocabulary(("a", "cat")).save(tmp_path / "other.json")
    refused = federation.command(
        "run", *TINY, "--workers", "2", "--run-id", "refused",
        "--set", f"workload.vocabulary={tmp_path / 'other.json'}", "--set", "workload.vocabulary_sha256=00ff",
    )  # fmt: skip
    assert refused.returncode == 10
    assert "the federation's vocabulary is 00ff, the one here is" in refused.stderr
