"""Super-resolution federated, with real processes over real gRPC, and an image enlarged by what was trained."""

from __future__ import annotations

from typing import Any

import numpy as np
import pytest

Pillow = pytest.importorskip("PIL.Image", reason="needs the package pillow")
pytestmark = [pytest.mark.e2e, pytest.mark.timeout(300)]

TINY = ("--workload", "super-resolution", "--preset", "tiny", "--seed", "3", "--local-steps", "2")
ALL_TERMS = ("--set", "workload.distillation=0.2", "--set", "workload.adversarial=0.02")


def test_students_and_discriminators_are_trained_and_enlarge_images(federation: Any) -> None:
    reports = [federation.train(*TINY, *ALL_TERMS, run_id=run_id) for run_id in ("first", "second")]
    first, second = ([view["model_sha256"] for view in report["rounds"]] for report in reports)
    assert first == second
    assert len(set(first)) == 2
    report = reports[0]
    metrics = report["rounds"][-1]["metrics"]
    assert metrics["psnr-db/gain"] == pytest.approx(metrics["psnr-db"] - metrics["psnr-db/bicubic"])
    assert len(federation.events("first", "samples_published")[-1].samples_published.samples) == 4

    pixels = np.random.default_rng(0).integers(0, 256, (9, 7, 4), dtype=np.uint8)
    Pillow.fromarray(pixels).save(federation.folder / "in.png")
    done = federation.command("upscale", "in.png", "--run", "first", "-o", "out.png")
    assert done.returncode == 0, done.stderr
    assert done.stdout == "out.png: 28x36\n"
    with Pillow.open(federation.folder / "out.png") as result:
        assert (result.mode, result.size) == ("RGBA", (28, 36))

    (federation.folder / "text.png").write_text("no image")
    for arguments, code, text in (
        (("text.png", "--run", "first", "-o", "other.png"), 40, "cannot be read as an image"),
        (("in.png", "--run", "absent", "-o", "other.png"), 32, "no run named"),
        (("in.png", "--run", "first", "-o", "in.png"), 10, "original image, which is not overwritten"),
    ):
        done = federation.command("upscale", *arguments)
        assert done.returncode == code, done.stderr
        assert text in done.stderr
        assert len(done.stderr.splitlines()) == 1
    assert not (federation.folder / "other.png").exists()
