"""The study of TAD-SR: its intervals, its penalty on a grid, and a short run that is stopped and continued."""

import json
import sys

import numpy as np
import pytest
import torch
from PIL import Image
from scipy import stats

from benchmarks.tad_sr.__main__ import COMPARISONS, CONTROL, FULL, main
from benchmarks.tad_sr.judge import estimate_interval
from benchmarks.tad_sr.teacher import measure_grid
from neurofed.errors import ConfigError
from tests.support.backbones import write_tiny_resnet
from workloads.super_resolution.photos.images import generate_leaves


def test_with_one_seed_the_interval_is_that_of_a_paired_t_test():
    differences = np.random.default_rng(0).normal(size=(1, 20))
    assert estimate_interval(differences)[1:] == pytest.approx(
        stats.ttest_1samp(differences[0], 0).confidence_interval()
    )


def test_a_gain_of_one_seed_alone_is_no_gain_however_many_images_show_it():
    mean, _, high = estimate_interval(np.array([[-1.0], [0.0], [0.0]]).repeat(1000, axis=1))
    assert mean < 0 < high


def test_a_grid_is_penalised_far_more_than_grain_or_a_change_of_colour():
    generator = torch.Generator().manual_seed(0)
    grid = torch.randn(1, 48, 1, 1, generator=generator).expand(1, 48, 24, 24)
    assert measure_grid(grid) > 5 * measure_grid(torch.randn(grid.shape, generator=generator))
    assert measure_grid(torch.ones(grid.shape)) < 1e-4


@pytest.mark.slow
def test_a_quick_study_continues_with_the_same_results_and_only_with_the_same_options(tmp_path, monkeypatch):
    photos, result, rows = tmp_path / "photos", tmp_path / "result.json", tmp_path / "study" / "rows.json"
    photos.mkdir()
    for index in range(8):
        Image.fromarray(generate_leaves(0, index, 40)).save(photos / f"{index}.jpg")
    resnet = write_tiny_resnet(tmp_path / "tiny.safetensors")

    def run(*options):
        folders = [str(rows.parent), f"--photos={photos}", f"--json={result}"]
        networks = [f"--loss-network={resnet}", f"--judge-network={resnet}"]
        monkeypatch.setattr(sys, "argv", ["tad_sr", *folders, *networks, *options])
        main()
        return json.loads(result.read_text())

    whole = run("--quick")
    methods = {row["variant"]: row for row in whole["rows"] if "variant" in row}
    names = {name for pair in COMPARISONS for name in pair}
    assert len({methods[name]["distance"] for name in names}) == len(names), "two methods are the same"
    assert methods[CONTROL]["weights"]["adversarial"] == methods[FULL]["weights"]["adversarial"] > 0

    rows.write_text(json.dumps([row for row in json.loads(rows.read_text()) if row["variant"] != FULL]))
    assert run("--quick")["must"][: len(COMPARISONS)] == whole["must"][: len(COMPARISONS)]
    with pytest.raises(ConfigError, match="use another folder"):
        run()
