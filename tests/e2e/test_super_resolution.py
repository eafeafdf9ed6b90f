"""Super-resolution federated, with real processes over real gRPC, and an image enlarged by what was trained."""

from __future__ import annotations

import base64
import json
import urllib.request
from typing import Any

import numpy as np
import pytest
from support.folders import write_folder, write_image_pair
from support.imdn_source import write_tiny_imdn
from support.pictures import read_pixels
from support.testbed.processes import free_port

import neurofed
from neurofed.report.tables import build_round_table

Pillow = pytest.importorskip("PIL.Image", reason="needs the package pillow")
pytestmark = pytest.mark.e2e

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


@pytest.mark.slow
def test_a_board_fine_tunes_imdn_on_pairs_and_serves_the_gain(federation, monkeypatch):
    folder = federation.folder
    write_folder(folder / "pairs", write_image_pair, 8, 8)
    weights = write_tiny_imdn(folder / "imdn.safetensors")
    federation.start_server("--out", "runs")
    port = free_port()
    with monkeypatch.context() as board:
        board.setenv("NEUROFED_FROZEN_CACHE", str(folder / "board-cache"))
        options = ("--data", "camera=pairs", "--serve", str(port), "--state-dir", "board")
        federation.start("worker", "join", federation.address, *options)
    run = "--workload super-resolution --preset pretrained --data camera --workers 1 --rounds 2 --run-id r"
    settings = (f"--set=workload.{setting}" for setting in (f"backbone={weights}", "size=48", "lr=0.03"))
    done = federation.command("submit", "--address", federation.address, *run.split(), *settings)
    assert done.returncode == 0, done.stderr
    report = federation.report("r")
    gain_db = report["final"]["metrics"]["psnr-db"] - report["initial"]["metrics"]["psnr-db"]
    assert gain_db > 0.3
    assert f"{gain_db:+.2f} dB" in build_round_table(report).total

    weights.unlink()
    small = folder / "pairs/test/left/0_LR.png"

    def ask_board():
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/predict", small.read_bytes()) as response:
            return json.load(response)

    federation.wait_until((folder / "board/model.safetensors").exists, "a model on the board")
    federation.wait_until(lambda: ask_board()["model"]["round"] == 2, "the trained model on the board")
    answer = ask_board()
    assert answer["modelled"]["energy_j"] > 0
    neurofed.upscale(small, run=folder / "runs/r", output=folder / "large.png")
    assert read_pixels(base64.b64decode(answer["png"])) == read_pixels((folder / "large.png").read_bytes())
