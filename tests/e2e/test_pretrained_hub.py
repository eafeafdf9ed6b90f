"""The README's commands with the real ResNet-18, which is downloaded."""

import json
import os
import subprocess
import sys

import numpy as np
import pytest
from PIL import Image

from neuro_engine.models.pretrained import DEFAULT_BACKBONE, find_source

pytestmark = [pytest.mark.e2e, pytest.mark.drill]


def write_patterns(folder, each, rng):
    """Colour, period and phase are random, so a linear function of the pixels cannot tell the classes apart."""
    rows, columns = np.mgrid[:96, :128]
    for name, waves in {"rows": [rows], "columns": [columns], "checks": [rows, columns]}.items():
        (folder / name).mkdir(parents=True)
        for number in range(each):
            period = rng.uniform(12, 30)
            bright = np.prod([np.sin(2 * np.pi * (wave / period + rng.random())) for wave in waves], axis=0) > 0
            pixels = np.where(bright[..., None], rng.uniform(150, 255, 3), rng.uniform(0, 100, 3))
            Image.fromarray(pixels.astype(np.uint8)).save(folder / name / f"{number}.jpg")


def test_a_few_photos_give_a_model_that_predicts_offline_and_knows_its_limits(tmp_path):
    try:
        find_source(DEFAULT_BACKBONE)
    except ValueError as error:
        pytest.skip(f"needs the Hugging Face hub: {error}")

    def command(line, **variables):
        arguments = [sys.executable, "-m", "neurofed", *line.split()]
        done = subprocess.run(
            arguments, check=False, cwd=tmp_path, env=os.environ | variables, capture_output=True, text=True
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    rng = np.random.default_rng(0)
    write_patterns(tmp_path / "photos", 20, rng)
    write_patterns(tmp_path / "new", 7, rng)
    Image.fromarray(rng.integers(256, size=(128, 128, 3), dtype=np.uint8)).save(tmp_path / "noise.png")
    command("data split photos parts --workers 3")
    command("run --workload image-classification --preset pretrained --data camera=parts --workers 3 --run-id r")
    command("export r --model patterns.safetensors")
    empty = dict.fromkeys(("HF_HUB_CACHE", "NEUROFED_FROZEN_CACHE"), str(tmp_path / "empty"))
    lines = command("predict new noise.png --model patterns.safetensors --json", HF_HUB_OFFLINE="1", **empty)
    *patterns, noise = map(json.loads, lines.splitlines())
    assert [one["classes"][0]["class"] for one in patterns] == [one["file"].split("/")[1] for one in patterns]
    assert sum(one["unknown"] for one in patterns) <= 5
    assert noise["unknown"]
