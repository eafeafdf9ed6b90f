import importlib.util
import sys

import numpy as np
import pytest

from neurofed.errors import ConfigError
from workloads.super_resolution.__main__ import main
from workloads.super_resolution.photos import quality
from workloads.super_resolution.training import perceptual

ABSENT = importlib.util.find_spec("pyiqa") is None


def test_without_names_nothing_is_needed():
    image = np.zeros((8, 8, 3))
    assert perceptual.load_pyiqa_scorer([])(image, image) == {}


def test_without_the_package_the_command_says_what_to_install(monkeypatch, capsys, tmp_path):
    monkeypatch.setitem(sys.modules, "pyiqa", None)  # as if it were not installed
    assert main(["measure", str(tmp_path), "--pyiqa", "lpips"]) == ConfigError.exit_code
    assert "pip install pyiqa" in capsys.readouterr().err


@pytest.mark.skipif(ABSENT, reason="pyiqa is not installed; it is in no extra")
class TestWithThePackage:
    def test_its_gmsd_is_ours_and_it_gets_what_it_expects(self):
        rng = np.random.default_rng(0)
        grey = np.repeat(rng.integers(0, 256, (64, 64, 1)), 3, axis=2).astype(np.float64)
        noisy = np.clip(grey + rng.normal(0, 20, (64, 64, 1)), 0, 255).round()
        ours = quality.gmsd(noisy[..., 0], grey[..., 0])
        assert perceptual.load_pyiqa_scorer(["gmsd"])(noisy, grey)["pyiqa/gmsd"] == pytest.approx(ours, rel=0.05)

    def test_an_unknown_measure_is_refused(self):
        with pytest.raises(ConfigError, match="no measure 'beauty'"):
            perceptual.load_pyiqa_scorer(["beauty"])

    def test_missing_weights_are_named(self, monkeypatch):
        def offline(*_args, **_settings):
            raise OSError("no network")

        monkeypatch.setattr("pyiqa.create_metric", offline)
        with pytest.raises(ConfigError, match="musiq or its weights: no network"):
            perceptual.load_pyiqa_scorer(["musiq"])
