"""Dictionaries of patches, summed over five workers with private images, with real processes over real gRPC."""

from __future__ import annotations

from typing import Any

import pytest

pytestmark = pytest.mark.e2e


def test_five_workers_make_dictionaries_of_their_images(federation: Any) -> None:
    (only,) = federation.train("--workload", "interpolation", "--preset", "tiny", run_id="sums", workers=5)["rounds"]
    assert [event.round_aggregated.updates for event in federation.events("sums", "round_aggregated")] == [5]
    assert only["metrics"]["psnr-db"] > only["metrics"]["psnr-db/bicubic"] - 0.05
    assert only["metrics"]["psnr-db/private"] > 0
    (sample,) = federation.events("sums", "samples_published")[-1].samples_published.samples
    assert "bicubic" in sample.caption
